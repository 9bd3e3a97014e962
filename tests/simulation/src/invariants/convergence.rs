//! Liveness and memory bounds, checked after the faults of a simulation run have stopped.
//!
//! Every job and transaction must end, and every request must get a response. There is one exception. A transaction
//! ends only when its *participants* have acknowledged its outcome, and some runs have a *stuck* participant that never
//! does.
//!
//! The coordinator keeps the outcome of each ended transaction, so that a retried commit gets the same result. Its
//! periodic *sweeps* must have removed the outcomes and idle clients that exceed the retention limits.
//!
//! The checks read the `Oracle`, the simulation's reference model, whose `memory` mirrors the coordinator's records.

use std::cmp::Reverse;

use ratified_coordinator::spi::Periods;
use ratified_core::{ClientRecord, Key, OutcomeRecord, Record, Uptime};
use ratified_protocol::{ClientName, Outcome, ParticipantName, TxnId, TxnState};

use super::{CheckResult, Oracle, ensure, exactly_once};
use crate::{actors::participant_name, model::world::World};

/// No simulated caller long-polls for this long, so a request that has waited longer will never get a response.
const MAX_REQUEST_WAIT_MS: u64 = 1000;
/// How late a periodic sweep may run.
const SWEEP_SLACK_MS: u64 = 100;

impl World {
    /// Returns whether the run can stop early: no request is overdue, and all jobs and transactions have ended.
    pub fn has_converged(&self) -> bool {
        let stuck = self.stuck_participant_name();
        let host = self.coordinator.borrow();
        let is_responsive =
            host.process.as_ref().is_some_and(|process| process.overdue_request(MAX_REQUEST_WAIT_MS).is_none());
        is_responsive && self.have_jobs_ended() && self.oracle.borrow().has_converged(stuck.as_ref())
    }

    /// Checks that each finished job under a checkpointing engine has applied all its outcomes in its sink.
    pub fn check_outcomes_applied(&self) -> CheckResult {
        self.actors.borrow().engine_jobs.iter().try_for_each(|job| exactly_once::check_outcomes_applied(self, job))
    }

    /// Checks the jobs' output and the coordinator's state at the end of the run.
    ///
    /// # Errors
    /// Describes the first violation.
    pub fn check_final_state(&self) -> CheckResult {
        let actors = self.actors.borrow();
        for job in &actors.engine_jobs {
            exactly_once::check_engine_job(self, job)?;
        }
        for job in &actors.self_checkpointing_jobs {
            exactly_once::check_self_checkpointing_job(self, job)?;
        }
        let host = self.coordinator.borrow();
        let process = host.process.as_ref().ok_or("the coordinator is not running at the end of the run")?;
        if let Some(request) = process.overdue_request(MAX_REQUEST_WAIT_MS) {
            return Err(format!("every request gets a response: {request:?} is still pending"));
        }
        let stuck = self.stuck_participant_name();
        self.oracle.borrow().check_final_state(process.sweep_time(), &self.mix.periods, stuck.as_ref())
    }

    /// Returns the participant that never acknowledges, if this run has one.
    fn stuck_participant_name(&self) -> Option<ParticipantName> {
        self.mix.stuck_participant.then(|| participant_name("p1"))
    }
}

impl Oracle {
    /// Returns whether every transaction has ended, except those that wait for the `stuck` participant.
    pub fn has_converged(&self, stuck: Option<&ParticipantName>) -> bool {
        self.check_all_txns_ended(stuck).is_ok()
    }

    /// Checks that the transactions have ended, and that the coordinator respects its retention limits.
    ///
    /// # Errors
    /// Names an unfinished transaction, or a record that is kept too long.
    pub fn check_final_state(&self, now: Uptime, periods: &Periods, stuck: Option<&ParticipantName>) -> CheckResult {
        self.check_all_txns_ended(stuck)?;
        for record in self.memory.values() {
            if let Record::Client(name, client) = record {
                self.check_outcome_retention(name, now, periods)?;
                self.check_client_retention(name, client, now, periods)?;
            }
        }
        Ok(())
    }

    /// Checks that no transaction is unfinished, even if its client has disappeared. The only exception is a decided
    /// transaction that waits for the acknowledgement of the `stuck` participant.
    fn check_all_txns_ended(&self, stuck: Option<&ParticipantName>) -> CheckResult {
        for (client, id, txn) in self.unfinished_txns() {
            // The transaction waits for the stuck participant if it names it, has no acknowledgement from it, and no
            // operator has declared it gone (`retired`).
            let waits_for_stuck = txn.participants.iter().any(|participant| {
                let has_acked = self.memory.contains_key(&Key::Ack(client.clone(), id, participant.name.clone()));
                Some(&participant.name) == stuck && !participant.retired && !has_acked
            });
            let is_blocked = txn.state.outcome().is_some() && waits_for_stuck;
            // Every transaction in this loop is unfinished, which only the stuck participant can excuse.
            ensure(is_blocked, || format!("every transaction ends: {client}/{id} is still {} {txn:?}", txn.state))?;
        }
        Ok(())
    }

    /// Checks that a client keeps no outcome that a sweep should have removed. One sweep removes (*evicts*) outcomes by
    /// count, and another expires them by age. Commits and aborts are counted separately.
    fn check_outcome_retention(&self, client: &ClientName, now: Uptime, periods: &Periods) -> CheckResult {
        let limits = self.limits;
        for outcome in Outcome::ALL {
            let mut newest_first: Vec<_> = self.outcomes(client).filter(|(_, kept)| kept.outcome == outcome).collect();
            // `termination` numbers a client's outcomes in the order in which their transactions ended.
            newest_first.sort_by_key(|(_, kept)| Reverse(kept.termination));

            // By count: all but the newest `persist_count` outcomes must go, once they are `gc_retention_ms` old.
            let by_count = RetentionRule {
                keep_newest: limits.persist_count,
                min_age_ms: limits.gc_retention_ms,
                sweep_period_ms: periods.gc_ms,
            };
            if let Some(overdue) = self.find_overdue_outcome(&newest_first, &by_count, now) {
                return Err(format!("outcomes beyond persist_count are evicted: {client} still has {overdue:?}"));
            }

            // By age: an outcome must go after `persist_time_ms`. The newest commits stay. A job that restores a
            // checkpoint repeats the commits in it, however old they are, and must get the same result.
            let by_age = RetentionRule {
                keep_newest: if outcome == Outcome::Committed { limits.min_committed_per_client } else { 0 },
                min_age_ms: limits.persist_time_ms,
                sweep_period_ms: periods.expiry_ms,
            };
            if let Some(overdue) = self.find_overdue_outcome(&newest_first, &by_age, now) {
                return Err(format!("old outcomes expire: {client} still has {overdue:?}"));
            }
        }
        Ok(())
    }

    /// Returns an outcome that a sweep should already have removed under `rule`.
    fn find_overdue_outcome<'a>(
        &self,
        newest_first: &[(TxnId, &'a OutcomeRecord)],
        rule: &RetentionRule,
        now: Uptime,
    ) -> Option<(TxnId, &'a OutcomeRecord)> {
        for (index, &(id, outcome)) in newest_first.iter().enumerate().skip(rule.keep_newest) {
            // Compute since when the outcome has been removable. It must be old enough, and `keep_newest` newer
            // outcomes must exist. `displacing` is the outcome that completed that number. For example, with
            // `keep_newest` 2, the outcome at index 5 first got the newer one at index 4, and then `displacing` at
            // index 3.
            let (_, displacing) = newest_first[index - rule.keep_newest];
            let removable_at = displacing.ended.max(outcome.ended.plus_millis(rule.min_age_ms));
            if self.is_sweep_overdue(removable_at, rule.sweep_period_ms, now) {
                return Some((id, outcome));
            }
        }
        None
    }

    /// Checks that a client which has been idle for `client_retention_ms` is deleted (*forgotten*), which leaves only a
    /// tombstone. A client that has committed never counts as idle, because its record holds its last commit.
    fn check_client_retention(
        &self,
        name: &ClientName,
        client: &ClientRecord,
        now: Uptime,
        periods: &Periods,
    ) -> CheckResult {
        let has_txns = self.unfinished_txns().any(|(owner, ..)| owner == name) || self.outcomes(name).next().is_some();
        let is_idle = !has_txns && client.last_committed.is_none() && !client.forgotten;
        let last_active_at = self.last_active_at.get(name).copied().unwrap_or_default();
        let is_overdue = self.limits.client_retention_ms.is_some_and(|retention_ms| {
            self.is_sweep_overdue(last_active_at.plus_millis(retention_ms), periods.gc_ms, now)
        });
        ensure(!(is_idle && is_overdue), || format!("idle clients are forgotten: {name} is {client:?} at {now:?}"))
    }

    /// Returns whether a periodic sweep must have run since `removable_at`. A restart of the coordinator (`loaded_at`)
    /// also restarts the period, so the wait counts from the later of the two times.
    fn is_sweep_overdue(&self, removable_at: Uptime, period_ms: u64, now: Uptime) -> bool {
        now.millis_since(removable_at.max(self.loaded_at)) > period_ms + SWEEP_SLACK_MS
    }

    /// Returns the number of `OPEN` and `PREPARED` transactions in memory.
    pub fn undecided_count(&self) -> usize {
        self.unfinished_txns().filter(|(_, _, txn)| matches!(txn.state, TxnState::Open | TxnState::Prepared)).count()
    }
}

/// When a sweep has to remove the stored outcome of an ended transaction.
struct RetentionRule {
    /// This many of the newest outcomes stay, whatever their age.
    keep_newest: usize,
    /// Younger outcomes stay, whatever their number.
    min_age_ms: u64,
    sweep_period_ms: u64,
}
