//! `GET /v1/groups/{group}/checks`: returns the check-backs that are due (PIP-31).
//!
//! A check-back asks a group of producers for the outcome of a transaction that one of them prepared. Any member may
//! respond, through `txn/check.rs`.

use ratified_protocol::{Check, ChecksAnswer, ClientName, ParticipantName, TxnId};

use super::context::{MAX_SCANNED, Step};
use crate::{
    state::Client,
    types::{Answer, Ticket},
    waiting::{CheckPoll, WaitFor},
};

/// Checks of one answer when nothing else is asked for.
const USUAL_CHECKS: u64 = 100;
/// Most checks of one answer.
const MAX_TOLD: u64 = 1000;

impl Step<'_> {
    /// The checks of a group that are due, the longest first; waits when there is none.
    pub(crate) fn poll_checks(&mut self, ticket: Ticket, group: ParticipantName, most: Option<u64>, wait_ms: u64) {
        self.update(|book| book.record_poll(&group));
        let most = most.unwrap_or(USUAL_CHECKS).clamp(1, MAX_TOLD);
        let until = self.now().uptime.plus_millis(wait_ms.min(ratified_protocol::MAX_WAIT_MS));
        self.reply_or_park_checks(
            ticket,
            CheckPoll { group, max_checks: usize::try_from(most).unwrap_or(1), deadline: until },
        );
    }

    /// Tells what is due by now, or waits for it. A check that nobody waits for wakes nobody.
    pub(crate) fn reply_or_park_checks(&mut self, ticket: Ticket, poll: CheckPoll) {
        let checks = self.due_checks(&poll);
        if checks.is_empty() && self.now().uptime < poll.deadline && self.can_park() {
            let next = self.state().next_check_time(&poll.group);
            let at = next.map_or(poll.deadline, |next| next.min(poll.deadline));
            self.park_until(ticket, at, WaitFor::Check(poll));
            return;
        }
        self.reply_at_latest_revision(ticket, Answer::Checks(ChecksAnswer::new(checks)));
    }

    fn due_checks(&mut self, poll: &CheckPoll) -> Vec<Check> {
        let mut checks = Vec::new();
        for _ in 0..MAX_SCANNED {
            let next = if checks.len() < poll.max_checks { self.state().first_due_check(&poll.group) } else { None };
            let Some((at, name, id)) = next else { break };
            // One that is over by itself is decided, and asked for no more.
            if self.abort_if_stale(&name, id) {
                continue;
            }
            if !self.put_off(&name, id) {
                // One bad entry must never stop the rest.
                self.update(|book| book.drop_stray_check(&poll.group, &(at, name, id)));
                continue;
            }
            // What nobody has accepted could not be answered.
            if !self.client(&name).is_some_and(Client::is_awaiting_accept) {
                checks.extend(self.check_of(&name, id));
            }
        }
        self.stats_mut().checks_told += checks.len() as u64;
        checks
    }

    /// The next check comes one period from now, in memory only: an answer that is lost is asked for again.
    fn put_off(&mut self, name: &ClientName, id: TxnId) -> bool {
        let now = self.now().uptime;
        self.update(|book| book.update_txn(name, id, |txn| txn.postpone_check(now))).is_some()
    }

    fn check_of(&self, name: &ClientName, id: TxnId) -> Option<Check> {
        let record = self.unfinished_txn(name, id)?.record();
        let mut check = Check::new(name.clone(), id, record.check_back.as_ref()?.unknown_answers + 1);
        check.labels = record.labels.clone();
        check.checkpoint_id = record.checkpoint_id;
        check.prepared_for_ms = self.now().uptime.millis_since(record.prepared.unwrap_or(record.begun));
        Some(check)
    }
}
