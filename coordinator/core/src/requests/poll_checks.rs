//! `GET /v1/groups/{group}/checks`: a long poll for the check-backs that are due (Pulsar's PIP-31).
//!
//! A check-back asks a group of producers for the outcome of a transaction that one of them prepared but has not
//! decided, for example because it crashed. Any member of the group may poll here, and respond through `txn/check.rs`.

use ratified_protocol::{Check, ChecksResponse, ClientName, ParticipantName, TxnId};

use super::context::{MAX_SCANNED, Step};
use crate::{
    state::Client,
    types::{MachineResponse, Ticket},
    waiting::{CheckPoll, WaitFor},
};

const DEFAULT_CHECKS_PER_RESPONSE: u64 = 100;
const MAX_CHECKS_PER_RESPONSE: u64 = 1000;

impl Step<'_> {
    pub(crate) fn poll_checks(
        &mut self,
        ticket: Ticket,
        group: ParticipantName,
        max_checks: Option<u64>,
        wait_ms: u64,
    ) {
        self.update(|state| state.record_poll(&group));
        let max_checks = max_checks.unwrap_or(DEFAULT_CHECKS_PER_RESPONSE).clamp(1, MAX_CHECKS_PER_RESPONSE);
        let max_checks = usize::try_from(max_checks).unwrap_or(1);
        let deadline = self.wait_deadline(wait_ms);
        self.reply_or_park_checks(ticket, CheckPoll { group, max_checks, deadline });
    }

    /// Responds with the check-backs that are due, or parks the poll until the next one is. A woken poll returns here.
    ///
    /// Only the parked poll has a timer, so the check-backs of a group that is not polling cause no work.
    pub(crate) fn reply_or_park_checks(&mut self, ticket: Ticket, poll: CheckPoll) {
        let checks = self.take_due_checks(&poll);
        if checks.is_empty() && self.now().uptime < poll.deadline && self.can_park() {
            let next_due = self.state().next_check_time(&poll.group);
            let wake_at = next_due.map_or(poll.deadline, |next_due| next_due.min(poll.deadline));
            self.park_until(ticket, wake_at, WaitFor::Check(poll));
            return;
        }
        self.reply_at_latest_revision(ticket, MachineResponse::Checks(ChecksResponse::new(checks)));
    }

    /// Returns the check-backs to deliver, and postpones each until its next interval.
    fn take_due_checks(&mut self, poll: &CheckPoll) -> Vec<Check> {
        let mut checks = Vec::new();
        for _ in 0..MAX_SCANNED {
            if checks.len() >= poll.max_checks {
                break;
            }
            let Some((due_at, name, id)) = self.state().first_due_check(&poll.group) else { break };
            // A transaction that has timed out is aborted, and then needs no check-back.
            if self.abort_if_stale(&name, id) {
                continue;
            }
            if !self.postpone_check(&name, id) {
                // Only a bug leaves such an index entry. Drop it, so that it cannot block the entries after it.
                self.update(|state| state.drop_stray_check(&poll.group, &(due_at, name, id)));
                continue;
            }
            // A client that was restored from a backup is read-only, so the group's response would be rejected.
            if self.client(&name).is_some_and(Client::is_awaiting_accept) {
                continue;
            }
            if let Some(check) = self.build_check(&name, id) {
                checks.push(check);
            }
        }
        self.stats_mut().checks_delivered += checks.len() as u64;
        checks
    }

    /// Makes the check-back due again after one interval, in case this delivery or its response is lost. The new time
    /// is kept in memory only. Returns `false` if the transaction does not exist.
    fn postpone_check(&mut self, name: &ClientName, id: TxnId) -> bool {
        let now = self.now().uptime;
        self.update(|state| state.update_txn(name, id, |txn| txn.postpone_check(now))).is_some()
    }

    fn build_check(&self, name: &ClientName, id: TxnId) -> Option<Check> {
        let record = self.unfinished_txn(name, id)?.record();
        // A transaction's check-backs are numbered from 1. The number advances only when a producer responds that the
        // outcome is still UNKNOWN, so a redelivered check-back keeps its number.
        let number = record.check_back.as_ref()?.unknown_verdicts + 1;
        let mut check = Check::new(name.clone(), id, number);
        check.labels = record.labels.clone();
        check.checkpoint_id = record.checkpoint_id;
        check.prepared_for_ms = self.now().uptime.millis_since(record.prepared.unwrap_or(record.begun));
        Some(check)
    }
}
