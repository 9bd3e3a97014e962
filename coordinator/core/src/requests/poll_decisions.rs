//! `GET /v1/participants/{participant}/decisions`: a long poll for the decisions that a participant must apply.
//!
//! The coordinator never calls a participant, such as a sink. The participant polls here, applies each commit or abort,
//! and acknowledges it (`txn/ack.rs`). Until then, every poll without a cursor returns the decision again.
//!
//! Decisions have sequence numbers. A cursor is `<load number>.<decision number>`, where the load number counts the
//! coordinator's starts.

use ratified_protocol::{
    Code, Decision, DecisionsResponse, MAX_RESPONSE_PAYLOAD_BYTES, ParticipantName, Payload, Problem,
};

use super::context::Step;
use crate::{
    types::{MachineResponse, Ticket},
    waiting::WaitFor,
};

const MAX_DECISIONS_PER_RESPONSE: usize = 1000;

impl Step<'_> {
    /// Responds with the unacknowledged decisions after `cursor`, oldest first. Waits up to `wait_ms` for one.
    pub(crate) fn poll_decisions(
        &mut self,
        ticket: Ticket,
        participant: ParticipantName,
        cursor: Option<&str>,
        wait_ms: u64,
    ) {
        let Some(after) = self.parse_decision_cursor(cursor) else {
            let problem = Problem::new(Code::InvalidArgument, "after: must be the cursor of an earlier response");
            self.reply_at_latest_revision(ticket, MachineResponse::Problem(Box::new(problem)));
            return;
        };
        self.update(|state| state.record_poll(&participant));
        let has_decisions = self.state().unacked_decisions(&participant, after).next().is_some();
        if !has_decisions && wait_ms > 0 && self.can_park() {
            self.park(ticket, wait_ms, WaitFor::Decision { participant, after });
            return;
        }
        let response = self.pending_decisions(&participant, after);
        self.reply_at_latest_revision(ticket, MachineResponse::Decisions(response));
    }

    /// Returns the decision number in a cursor, 0 to start from the beginning, or `None` if the cursor is malformed.
    ///
    /// A cursor from before a restart is ignored, because a restart may reuse decision numbers.
    fn parse_decision_cursor(&self, cursor: Option<&str>) -> Option<u64> {
        let Some(cursor) = cursor else { return Some(0) };
        let (load_number, decision_number) = cursor.split_once('.')?;
        let load_number: u64 = load_number.parse().ok()?;
        let decision_number: u64 = decision_number.parse().ok()?;
        Some(if load_number == self.state().load_number() { decision_number } else { 0 })
    }

    pub(crate) fn pending_decisions(&self, participant: &ParticipantName, after: u64) -> DecisionsResponse {
        let mut decisions = Vec::new();
        let mut last = after;
        let mut remaining_bytes = MAX_RESPONSE_PAYLOAD_BYTES;
        let unacked = self.state().unacked_decisions(participant, after);
        for (number, (client, id)) in unacked.take(MAX_DECISIONS_PER_RESPONSE) {
            let Some(txn) = self.unfinished_txn(client, *id) else { continue };
            let Some(outcome) = txn.state().outcome() else { continue };
            // The participant needs the payload, so a decision that does not fit is left for the next poll.
            let payload_bytes = txn.payload().map_or(0, bytes::Bytes::len);
            if payload_bytes > remaining_bytes {
                break;
            }
            remaining_bytes -= payload_bytes;
            last = number;
            let payload = txn.payload().cloned().map(Payload::new);
            decisions.push(Decision::new(client.clone(), *id, outcome, payload));
        }
        DecisionsResponse::new(decisions, format!("{}.{last}", self.state().load_number()))
    }
}
