//! What holds once faults have stopped and everything had its time.

use ratified_coordinator::Periods;
use ratified_core::{Key, Record, Uptime};
use ratified_protocol::{Outcome, ParticipantName, TxnState};

use super::{CheckResult, Oracle, ensure, exactly_once};
use crate::{actors::participant_name, model::world::World};

impl World {
    /// Whether everything has ended that can.
    pub fn has_converged(&self) -> bool {
        let stuck = self.mix.stuck_participant.then(|| participant_name("p1"));
        let node = self.coordinator.borrow();
        let drained = node.process.as_ref().is_some_and(|up| up.overdue_request(1000).is_none());
        drained && self.have_jobs_ended() && self.oracle.borrow().has_converged(stuck.as_ref())
    }

    /// Nothing is left by the jobs that are done.
    ///
    /// # Errors
    /// What is.
    pub fn check_outcomes_applied(&self) -> CheckResult {
        self.actors.borrow().engine_jobs.iter().try_for_each(|job| exactly_once::check_outcomes_applied(self, job))
    }

    /// What must hold once everything had the time to converge.
    ///
    /// # Errors
    /// What does not.
    pub fn check_final_state(&self) -> CheckResult {
        let cast = self.actors.borrow();
        cast.engine_jobs.iter().try_for_each(|job| exactly_once::check_engine_job(self, job))?;
        cast.self_checkpointing_jobs
            .iter()
            .try_for_each(|job| exactly_once::check_self_checkpointing_job(self, job))?;
        let node = self.coordinator.borrow();
        let up = node.process.as_ref().ok_or("the coordinator is not up")?;
        if let Some(request) = up.overdue_request(1000) {
            return Err(format!("queues drain: {request:?} was never answered"));
        }
        let stuck = self.mix.stuck_participant.then(|| participant_name("p1"));
        self.oracle.borrow().check_final_state(up.uptime(), &self.mix.periods, stuck.as_ref())
    }
}

impl Oracle {
    /// Whether every transaction has ended that can.
    pub fn has_converged(&self, stuck: Option<&ParticipantName>) -> bool {
        self.everything_ends(stuck).is_ok()
    }

    /// Liveness and bounds.
    ///
    /// # Errors
    /// What did not converge, or is kept too long.
    pub fn check_final_state(&self, now: Uptime, periods: &Periods, stuck: Option<&ParticipantName>) -> CheckResult {
        self.everything_ends(stuck)?;
        // Sweeps run first one period after the load.
        self.bounds_hold(now, self.loaded_at, periods)
    }

    /// Expired and ending transactions terminate without a client; a stuck participant delays only its own.
    fn everything_ends(&self, stuck: Option<&ParticipantName>) -> CheckResult {
        for (client, id, header) in self.unfinished_txns() {
            let waits_for = header.participants.iter().filter(|p| !p.retired).map(|p| &p.name).find(|name| {
                let acked = self.memory.contains_key(&Key::Ack(client.clone(), id, (*name).clone()));
                Some(*name) == stuck && !acked
            });
            let held = header.state.outcome().is_some() && waits_for.is_some();
            ensure(held, || format!("every transaction ends: {client}/{id} is {} {header:?}", header.state))?;
        }
        Ok(())
    }

    /// At most N outcomes per client and outcome, but for the young; none older than the persist time.
    fn bounds_hold(&self, now: Uptime, loaded_at: Uptime, periods: &Periods) -> CheckResult {
        let slack = 100;
        let limits = self.limits;
        let clients: Vec<_> = self
            .memory
            .values()
            .filter_map(|record| match record {
                Record::Client(name, client) => Some((name, client)),
                _ => None,
            })
            .collect();
        for (name, record) in clients {
            for outcome in Outcome::ALL {
                let mut kept: Vec<_> = self.outcomes(name).filter(|(_, o)| o.outcome == outcome).collect();
                kept.sort_by_key(|(_, o)| std::cmp::Reverse(o.termination));
                // It is surplus from the end of the N-th newer one on.
                let surplus = kept.iter().enumerate().skip(limits.persist_count).find(|(i, (_, o))| {
                    let crowded = kept.get(i - limits.persist_count).map_or(o.ended, |(_, newer)| newer.ended);
                    let since = crowded.max(o.ended.plus_millis(limits.gc_retention_ms)).max(loaded_at);
                    now.millis_since(since) > periods.gc_ms + slack
                });
                ensure(surplus.is_none(), || format!("at most N outcomes are kept: {name} {surplus:?}"))?;
                let never = if outcome == Outcome::Committed { limits.min_committed_per_client } else { 0 };
                // It may expire from the end of that newer one on which leaves it out of the newest.
                let expired = kept.iter().enumerate().skip(never).find(|(i, (_, o))| {
                    let left_out = kept.get(i - never).map_or(o.ended, |(_, newer)| newer.ended);
                    let since = left_out.max(o.ended.plus_millis(limits.persist_time_ms)).max(loaded_at);
                    now.millis_since(since) > periods.expiry_ms + slack
                });
                ensure(expired.is_none(), || format!("outcomes expire: {name} {expired:?}"))?;
            }
            let busy =
                self.unfinished_txns().any(|(client, ..)| client == name) || self.outcomes(name).next().is_some();
            let idle = !busy && record.last_committed.is_none() && !record.forgotten;
            let active = self.last_active_at.get(name).copied().unwrap_or_default();
            let overdue = limits.client_retention_ms.is_some_and(|retention| {
                let since = active.plus_millis(retention).max(loaded_at);
                now.millis_since(since) > periods.gc_ms + slack
            });
            ensure(!(idle && overdue), || format!("idle clients shrink: {name} {record:?} at {now:?}"))?;
        }
        Ok(())
    }

    /// Transactions that are OPEN or PREPARED in memory.
    pub fn undecided_count(&self) -> usize {
        self.unfinished_txns().filter(|(_, _, h)| matches!(h.state, TxnState::Open | TxnState::Prepared)).count()
    }
}
