//! What must hold in every run.
//!
//! - A consumer receives each committed transaction once, complete and in order, and receives nothing else.
//! - A consumer in log order never passes a message of an ongoing transaction.
//! - A transaction is committed at most once, and a committed one is never reported as lost.
//! - At the end the log is well-formed, and no transaction is ongoing.

use ratified_protocol::TxnId;
use ratified_topic::{Delivered, Frame, Order, Refusal, Settled, frame::Item, invariants::Invariants};

use crate::model::{
    CLIENTS, World,
    consumer::Reading,
    coordinator::{State, Truth},
    log::Log,
    owner::lane,
};

impl World {
    pub(crate) fn judge(&self) -> Result<(), String> {
        let mut invariants = Invariants::default();
        for frame in &self.log.frames {
            invariants.take(frame.at, &frame.lane, &Frame::decode(&frame.bytes).unwrap())?;
        }
        for reading in &self.readings {
            reading.judge(&self.log, &self.truth)?;
        }
        for client in 0..CLIENTS {
            let hanging = invariants.state(&lane(client)).map(|state| state.ongoing().clone()).unwrap_or_default();
            if !hanging.is_empty() {
                return Err(format!("nobody will ever end {:?}", hanging.keys()));
            }
        }
        Ok(())
    }
}

impl Reading {
    /// Whether what was told is what was committed, in this order.
    pub(crate) fn judge(&self, log: &Log, truth: &Truth) -> Result<(), String> {
        match self.order {
            Order::Commit => truth.compare(&self.told),
            Order::Position => truth.compare_by_position(&self.told, log),
        }
    }

    pub(crate) fn passes_only_what_is_decided(&mut self, log: &Log, truth: &Truth) -> Result<(), String> {
        let told = self.reader.cursor().at;
        for frame in log.frames.iter().filter(|frame| frame.at >= self.decided && frame.at < told) {
            for item in Frame::decode(&frame.bytes).unwrap().items {
                if let Item::Data(data) = item
                    && !truth.is_decided(&data.txn_id)
                {
                    return Err(format!("{} has no outcome, and was passed at {}", data.txn_id, frame.at));
                }
            }
        }
        self.decided = self.decided.max(told);
        Ok(())
    }
}

impl Truth {
    /// Whether this may be told now.
    pub(crate) fn may_be_told(&self, told: &Delivered) -> Result<(), String> {
        let txn_id = told.txn_id.ok_or("a message without transaction")?;
        match self.txns[&txn_id].state {
            State::Committed(_) => Ok(()),
            state => Err(format!("phantom: {txn_id} is told and is {state:?}")),
        }
    }

    /// Whether what was told is what was committed: each transaction once, whole and in order.
    pub(crate) fn compare(&self, told: &[(TxnId, u64)]) -> Result<(), String> {
        let mut by_txn: Vec<(TxnId, Vec<u64>)> = Vec::new();
        for (txn_id, number) in told {
            match by_txn.last_mut() {
                Some((last, numbers)) if last == txn_id => numbers.push(*number),
                _ => by_txn.push((*txn_id, vec![*number])),
            }
        }
        by_txn.sort();
        let committed = self.txns.iter().filter(|(_, txn)| matches!(txn.state, State::Committed(_)));
        let committed: Vec<_> = committed.map(|(txn_id, txn)| (*txn_id, txn.messages.clone())).collect();
        if by_txn == committed {
            return Ok(());
        }
        let lost = committed.iter().find(|txn| !by_txn.contains(txn));
        let doubled = by_txn.iter().find(|txn| by_txn.iter().filter(|other| other.0 == txn.0).count() > 1);
        Err(format!("lost or changed: {lost:?}, doubled: {doubled:?}"))
    }

    /// Whether what was told is what was committed, each message where it stands in the log.
    pub(crate) fn compare_by_position(&self, told: &[(TxnId, u64)], log: &Log) -> Result<(), String> {
        let mut committed = Vec::new();
        for item in log.frames.iter().flat_map(|frame| Frame::decode(&frame.bytes).unwrap().items) {
            if let Item::Data(data) = item
                && matches!(self.txns[&data.txn_id].state, State::Committed(_))
            {
                let number = |payload: &[u8]| u64::from_be_bytes(payload.try_into().unwrap());
                committed.extend(data.messages.iter().map(|message| (data.txn_id, number(&message.payload))));
            }
        }
        let differs = (0..committed.len().max(told.len())).find(|place| committed.get(*place) != told.get(*place));
        differs.map_or(Ok(()), |place| {
            let (expected, found) = (committed.get(place), told.get(place));
            Err(format!("by position, message {place} is {expected:?}, and {found:?} was told"))
        })
    }
}

pub(crate) fn applied(txn_id: TxnId, settled: &Settled, truth: &mut Truth) -> Result<(), String> {
    let txn = truth.txns.get_mut(&txn_id).unwrap();
    match (txn.state, settled) {
        (_, Settled::NotWritten) => {}
        (State::Committed(_), Settled::CommittedNow) => {
            txn.committed_now += 1;
            txn.is_applied = true;
            if txn.committed_now > 1 {
                return Err(format!("{txn_id} was committed twice"));
            }
        }
        (State::Committed(_), Settled::CommittedBefore) | (State::Aborted, Settled::Done) => txn.is_applied = true,
        (State::Committed(_), Settled::Refused(refusal @ (Refusal::Lost | Refusal::Aborted))) => {
            return Err(format!("{txn_id} was committed, and is said to be lost: {refusal}"));
        }
        (state, settled) => return Err(format!("{state:?} {txn_id} has become {settled:?}")),
    }
    Ok(())
}
