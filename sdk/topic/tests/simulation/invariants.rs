//! What must hold in every run.
//!
//! - A consumer receives each committed transaction once, complete and in order, and receives nothing else.
//! - A consumer in log order never passes a message of an ongoing transaction.
//! - A transaction is committed at most once, and a committed one is never reported as lost.
//! - At the end the log is well-formed, and no transaction is ongoing.

use ratified_protocol::TxnId;
use ratified_topic::{Delivered, Frame, LaneResponse, Order, Rejection, frame::Item, invariants::Invariants};

use crate::model::{
    CLIENTS, Simulation,
    consumer::Consumer,
    coordinator::{Coordinator, TxnState},
    log::Log,
    owner::client_lane,
};

impl Simulation {
    pub(crate) fn check_final_state(&self) -> Result<(), String> {
        let mut invariants = Invariants::default();
        for frame in &self.log.frames {
            invariants.check_frame(frame.at, &frame.lane, &Frame::decode(&frame.bytes).unwrap())?;
        }
        for reading in &self.consumers {
            reading.check_delivered(&self.log, &self.coordinator)?;
        }
        for client in 0..CLIENTS {
            let hanging =
                invariants.state(&client_lane(client)).map(|state| state.ongoing().clone()).unwrap_or_default();
            if !hanging.is_empty() {
                return Err(format!("nobody will ever end {:?}", hanging.keys()));
            }
        }
        Ok(())
    }
}

impl Consumer {
    /// Whether what was told is what was committed, in this order.
    pub(crate) fn check_delivered(&self, log: &Log, truth: &Coordinator) -> Result<(), String> {
        match self.order {
            Order::Commit => truth.check_commit_order(&self.delivered),
            Order::Position => truth.check_log_order(&self.delivered, log),
        }
    }

    pub(crate) fn check_max_read_position(&mut self, log: &Log, truth: &Coordinator) -> Result<(), String> {
        let told = self.reader.cursor().at;
        for frame in log.frames.iter().filter(|frame| frame.at >= self.checked_to && frame.at < told) {
            for item in Frame::decode(&frame.bytes).unwrap().items {
                if let Item::Data(data) = item
                    && !truth.is_decided(&data.txn_id)
                {
                    return Err(format!("{} has no outcome, and was passed at {}", data.txn_id, frame.at));
                }
            }
        }
        self.checked_to = self.checked_to.max(told);
        Ok(())
    }
}

impl Coordinator {
    /// Whether this may be told now.
    pub(crate) fn check_committed(&self, told: &Delivered) -> Result<(), String> {
        let txn_id = told.txn_id.ok_or("a message without transaction")?;
        match self.txns[&txn_id].state {
            TxnState::Committed(_) => Ok(()),
            state => Err(format!("phantom: {txn_id} is told and is {state:?}")),
        }
    }

    /// Whether what was told is what was committed: each transaction once, whole and in order.
    pub(crate) fn check_commit_order(&self, told: &[(TxnId, u64)]) -> Result<(), String> {
        let mut by_txn: Vec<(TxnId, Vec<u64>)> = Vec::new();
        for (txn_id, number) in told {
            match by_txn.last_mut() {
                Some((last, numbers)) if last == txn_id => numbers.push(*number),
                _ => by_txn.push((*txn_id, vec![*number])),
            }
        }
        by_txn.sort();
        let committed = self.txns.iter().filter(|(_, txn)| matches!(txn.state, TxnState::Committed(_)));
        let committed: Vec<_> = committed.map(|(txn_id, txn)| (*txn_id, txn.messages.clone())).collect();
        if by_txn == committed {
            return Ok(());
        }
        let lost = committed.iter().find(|txn| !by_txn.contains(txn));
        let doubled = by_txn.iter().find(|txn| by_txn.iter().filter(|other| other.0 == txn.0).count() > 1);
        Err(format!("lost or changed: {lost:?}, doubled: {doubled:?}"))
    }

    /// Whether what was told is what was committed, each message where it stands in the log.
    pub(crate) fn check_log_order(&self, told: &[(TxnId, u64)], log: &Log) -> Result<(), String> {
        let mut committed = Vec::new();
        for item in log.frames.iter().flat_map(|frame| Frame::decode(&frame.bytes).unwrap().items) {
            if let Item::Data(data) = item
                && matches!(self.txns[&data.txn_id].state, TxnState::Committed(_))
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

pub(crate) fn check_and_record_applied(
    txn_id: TxnId,
    settled: &LaneResponse,
    truth: &mut Coordinator,
) -> Result<(), String> {
    let txn = truth.txns.get_mut(&txn_id).unwrap();
    match (txn.state, settled) {
        (_, LaneResponse::NotWritten) => {}
        (TxnState::Committed(_), LaneResponse::CommittedNow) => {
            txn.commit_count += 1;
            txn.is_applied = true;
            if txn.commit_count > 1 {
                return Err(format!("{txn_id} was committed twice"));
            }
        }
        (TxnState::Committed(_), LaneResponse::CommittedBefore) | (TxnState::Aborted, LaneResponse::Done) => {
            txn.is_applied = true
        }
        (TxnState::Committed(_), LaneResponse::Refused(refusal @ (Rejection::Lost | Rejection::Aborted))) => {
            return Err(format!("{txn_id} was committed, and is said to be lost: {refusal}"));
        }
        (state, settled) => return Err(format!("{state:?} {txn_id} has become {settled:?}")),
    }
    Ok(())
}
