//! The invariants of every run of the topic simulation. The simulated coordinator's records are the reference model.
//!
//! The log consists of *frames*, which are batches of items. A transaction's messages are in `Item::Data` items, and
//! each payload is a unique number. The transaction is *ongoing* until its commit or abort *marker* is written.
//!
//! - A consumer in commit order receives each committed transaction once, whole and in order, and nothing else.
//! - A consumer in log order (`Order::Position`) receives exactly the committed messages, in the order of the log. Like
//!   a `read_committed` Kafka consumer, it never passes a message of an ongoing transaction.
//! - A transaction is committed at most once, and a committed one is never reported as lost.
//! - At the end the log is well-formed, and no transaction is ongoing.

use ratified_protocol::TxnId;
use ratified_topic_core::{Delivered, Frame, Invariants, Item, LaneResponse, Order, Rejection};

use crate::model::{
    CLIENTS, Simulation,
    consumer::Consumer,
    coordinator::{Coordinator, TxnState},
    log::Log,
    owner::client_lane,
};

impl Simulation {
    /// Checks the log and the delivered messages at the end of a run.
    pub(crate) fn check_final_state(&self) -> Result<(), String> {
        // `Invariants` is the library's check that a log is well-formed. It also computes each client's final state.
        let mut invariants = Invariants::default();
        for frame in &self.log.frames {
            invariants.check_frame(frame.at, &frame.lane, &Frame::decode(&frame.bytes).unwrap())?;
        }
        for consumer in &self.consumers {
            consumer.check_delivered(&self.log, &self.coordinator)?;
        }
        for client in 0..CLIENTS {
            if let Some(state) = invariants.state(&client_lane(client))
                && !state.ongoing().is_empty()
            {
                return Err(format!("these transactions will never get a marker: {:?}", state.ongoing().keys()));
            }
        }
        Ok(())
    }
}

impl Consumer {
    /// Checks that the consumer has received exactly the committed messages, in its order.
    pub(crate) fn check_delivered(&self, log: &Log, coordinator: &Coordinator) -> Result<(), String> {
        match self.order {
            Order::Commit => coordinator.check_commit_order(&self.delivered),
            Order::Position => coordinator.check_log_order(&self.delivered, log),
        }
    }

    /// Checks that the cursor has passed no message of an undecided transaction since the last check.
    pub(crate) fn check_max_read_position(&mut self, log: &Log, coordinator: &Coordinator) -> Result<(), String> {
        let cursor_at = self.reader.cursor().at;
        for frame in log.frames.iter().filter(|frame| frame.at >= self.checked_to && frame.at < cursor_at) {
            for item in Frame::decode(&frame.bytes).unwrap().items {
                if let Item::Data(data) = item
                    && !coordinator.is_decided(&data.txn_id)
                {
                    return Err(format!("the reader passed the undecided {} at {}", data.txn_id, frame.at));
                }
            }
        }
        self.checked_to = self.checked_to.max(cursor_at);
        Ok(())
    }
}

impl Coordinator {
    /// Checks that a delivered message belongs to a committed transaction.
    pub(crate) fn check_committed(&self, delivered: &Delivered) -> Result<(), String> {
        let txn_id = delivered.txn_id.ok_or("a message without a transaction was delivered")?;
        match self.txns[&txn_id].state {
            TxnState::Committed(_) => Ok(()),
            state => Err(format!("{txn_id} was delivered, but is {state:?}")),
        }
    }

    /// Checks that each committed transaction was delivered once, with all its messages together and in order, and that
    /// nothing else was delivered.
    pub(crate) fn check_commit_order(&self, delivered: &[(TxnId, u64)]) -> Result<(), String> {
        // Group consecutive messages. A transaction that was interleaved or repeated forms more than one group.
        let mut by_txn: Vec<(TxnId, Vec<u64>)> = Vec::new();
        for (txn_id, payload) in delivered {
            match by_txn.last_mut() {
                Some((last_txn_id, payloads)) if last_txn_id == txn_id => payloads.push(*payload),
                _ => by_txn.push((*txn_id, vec![*payload])),
            }
        }
        // The order between transactions is not checked, so compare them in the order of their ids.
        by_txn.sort();
        let committed = self.txns.iter().filter(|(_, txn)| matches!(txn.state, TxnState::Committed(_)));
        let committed: Vec<_> = committed.map(|(txn_id, txn)| (*txn_id, txn.messages.clone())).collect();
        if by_txn == committed {
            return Ok(());
        }
        // The check has failed. Find examples for the error message.
        let lost = committed.iter().find(|txn| !by_txn.contains(txn));
        let group_count = |txn_id: &TxnId| by_txn.iter().filter(|(other, _)| other == txn_id).count();
        let duplicated = by_txn.iter().find(|(txn_id, _)| group_count(txn_id) > 1);
        Err(format!("lost or changed: {lost:?}, duplicated: {duplicated:?}"))
    }

    /// Checks that exactly the committed messages were delivered, in the order in which the log holds them.
    pub(crate) fn check_log_order(&self, delivered: &[(TxnId, u64)], log: &Log) -> Result<(), String> {
        let mut committed = Vec::new();
        for item in log.frames.iter().flat_map(|frame| Frame::decode(&frame.bytes).unwrap().items) {
            if let Item::Data(data) = item
                && matches!(self.txns[&data.txn_id].state, TxnState::Committed(_))
            {
                let decode = |bytes: &[u8]| u64::from_be_bytes(bytes.try_into().unwrap());
                committed.extend(data.messages.iter().map(|message| (data.txn_id, decode(&message.payload))));
            }
        }
        for index in 0..committed.len().max(delivered.len()) {
            let expected = committed.get(index);
            let found = delivered.get(index);
            if expected != found {
                return Err(format!("in log order, message {index} should be {expected:?}, but is {found:?}"));
            }
        }
        Ok(())
    }
}

/// Checks the response to a commit or abort against the coordinator's decision, and records that the marker is written.
pub(crate) fn check_and_record_applied(
    txn_id: TxnId,
    response: &LaneResponse,
    coordinator: &mut Coordinator,
) -> Result<(), String> {
    let txn = coordinator.txns.get_mut(&txn_id).unwrap();
    match (txn.state, response) {
        // The log rejected the marker. `is_applied` stays false, so a later event retries.
        (_, LaneResponse::NotWritten) => {}
        // This request appended the commit marker. Only one request may report that.
        (TxnState::Committed(_), LaneResponse::CommittedNow) => {
            txn.commit_count += 1;
            txn.is_applied = true;
            if txn.commit_count > 1 {
                return Err(format!("{txn_id} was committed twice"));
            }
        }
        // A repeated commit found the existing marker, or an abort succeeded.
        (TxnState::Committed(_), LaneResponse::CommittedBefore) | (TxnState::Aborted, LaneResponse::Done) => {
            txn.is_applied = true
        }
        (TxnState::Committed(_), LaneResponse::Rejected(rejection @ (Rejection::Lost | Rejection::Aborted))) => {
            return Err(format!("{txn_id} was committed, but is reported as lost: {rejection}"));
        }
        (state, response) => return Err(format!("unexpected response for {txn_id}, which is {state:?}: {response:?}")),
    }
    Ok(())
}
