//! decisions: what a participant still has to apply, pulled by it.

use ratified_protocol::{
    Code, Decision, DecisionsAnswer, MAX_RESPONSE_PAYLOAD_BYTES, ParticipantName, Payload, Problem,
};

use super::context::Step;
use crate::{
    types::{Answer, Ticket},
    waiting::WaitFor,
};

/// Most decisions of one answer; the cursor leads on.
const MAX_DECISIONS: usize = 1000;

impl Step<'_> {
    /// Decided and not acknowledged, oldest first; waits when there is nothing newer than the cursor.
    pub(crate) fn poll_decisions(
        &mut self,
        ticket: Ticket,
        participant: ParticipantName,
        cursor: Option<&str>,
        wait_ms: u64,
    ) {
        let Some(after) = self.parse_cursor(cursor) else {
            let problem = Problem::new(Code::InvalidArgument, "after: must be the cursor of an earlier response");
            self.reply_at_latest_revision(ticket, Answer::Problem(Box::new(problem)));
            return;
        };
        self.update(|book| book.record_poll(&participant));
        let nothing = self.state().unacked_decisions(&participant, after).next().is_none();
        if nothing && wait_ms > 0 && self.can_park() {
            self.park(ticket, wait_ms, WaitFor::Decision { participant, after });
            return;
        }
        let answer = self.pending_decisions(&participant, after);
        self.reply_at_latest_revision(ticket, Answer::Decisions(answer));
    }

    /// The decision number in a cursor. One of an earlier load counts as absent: numbers begin anew with each load.
    fn parse_cursor(&self, cursor: Option<&str>) -> Option<u64> {
        let Some(cursor) = cursor else { return Some(0) };
        let (loads, number) = cursor.split_once('.')?;
        let (loads, number): (u64, u64) = (loads.parse().ok()?, number.parse().ok()?);
        Some(if loads == self.state().load_number() { number } else { 0 })
    }

    pub(crate) fn pending_decisions(&self, participant: &ParticipantName, after: u64) -> DecisionsAnswer {
        let mut decisions = Vec::new();
        let mut last = after;
        let mut room = MAX_RESPONSE_PAYLOAD_BYTES;
        for (number, (client, id)) in self.state().unacked_decisions(participant, after).take(MAX_DECISIONS) {
            let Some(txn) = self.unfinished_txn(client, *id) else { continue };
            let Some(outcome) = txn.state().outcome() else { continue };
            let bytes = txn.payload().map_or(0, bytes::Bytes::len);
            let Some(left) = room.checked_sub(bytes) else { break };
            room = left;
            last = number;
            let payload = txn.payload().cloned().map(Payload::new);
            decisions.push(Decision::new(client.clone(), *id, outcome, payload));
        }
        DecisionsAnswer::new(decisions, format!("{}.{last}", self.state().load_number()))
    }
}
