//! Schedules the *sweeps*: the state machine's periodic scans for timeouts, expired outcomes and idle clients.
//!
//! The writer, which runs the state machine, works in *turns*. In each turn it runs the due sweeps, and then applies
//! the queued requests. All times are an `Uptime`: the milliseconds for which coordinators have run on this store.

use std::collections::BTreeSet;

use ratified_core::{Sweep, Uptime};

use crate::config::Periods;

/// The timetable of the sweeps. A sweep does bounded work per step. If it has more to do, it continues in the writer's
/// next turn, so that requests run in between.
#[derive(Debug)]
pub struct Sweeps {
    periods: Periods,
    due_at: [(Sweep, Uptime); Sweep::ALL.len()],
    unfinished: BTreeSet<Sweep>,
}

impl Sweeps {
    /// Creates a timetable in which each sweep first runs one period after `now`.
    pub fn new(periods: Periods, now: Uptime) -> Self {
        let due_at = Sweep::ALL.map(|sweep| (sweep, now.plus_millis(period_ms(&periods, sweep))));
        Self { periods, due_at, unfinished: BTreeSet::new() }
    }

    /// Returns the sweeps to run in this turn, and schedules their next run. The timeout sweep is also due at
    /// `next_deadline`, the state machine's earliest deadline.
    ///
    /// Pass the arrival time of the oldest queued request as `now`. A request that arrived before its transaction's
    /// deadline is then applied before the sweep that would abort the transaction.
    pub fn take_due(&mut self, now: Uptime, next_deadline: Option<Uptime>) -> BTreeSet<Sweep> {
        let mut due = std::mem::take(&mut self.unfinished);
        for (sweep, due_at) in &mut self.due_at {
            let deadline_passed = *sweep == Sweep::Timeouts && next_deadline.is_some_and(|deadline| deadline <= now);
            if *due_at <= now || deadline_passed {
                *due_at = now.plus_millis(period_ms(&self.periods, *sweep));
                due.insert(*sweep);
            }
        }
        due
    }

    /// Makes a sweep that has more to do due in the next turn.
    pub fn continue_next_turn(&mut self, sweep: Sweep) {
        self.unfinished.insert(sweep);
    }

    /// Returns when the next sweep is due, so that an idle writer wakes for it. Uptime 0 means at once.
    pub fn wake_at(&self, next_deadline: Option<Uptime>) -> Uptime {
        if !self.unfinished.is_empty() {
            return Uptime::default();
        }
        let earliest = self.due_at.iter().map(|(_, due_at)| *due_at).chain(next_deadline).min();
        earliest.unwrap_or_default()
    }
}

fn period_ms(periods: &Periods, sweep: Sweep) -> u64 {
    match sweep {
        // `Calls` continues long requests, such as an `open` that aborts many transactions. Such a request normally
        // schedules its own next step, so the period matters only if a restart has interrupted it.
        Sweep::Timeouts | Sweep::Calls => periods.timeouts_ms,
        // `Expiry` removes retained outcomes by their age.
        Sweep::Expiry => periods.expiry_ms,
        // `Gc` removes a client's outcomes beyond a maximum count. `Compaction` is the log compaction. It is listed
        // only to complete the match: writes drive it, so it is not in `Sweep::ALL`.
        Sweep::Gc | Sweep::IdleClients | Sweep::Compaction => periods.gc_ms,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PERIODS: Periods = Periods { timeouts_ms: 60, expiry_ms: 300, gc_ms: 300 };

    fn at(millis: u64) -> Uptime {
        Uptime::from_millis(millis)
    }

    #[test]
    fn sweeps_run_each_period_and_at_the_next_deadline() {
        let mut sweeps = Sweeps::new(PERIODS, at(1000));
        assert_eq!(sweeps.wake_at(None), at(1060));
        // A transaction's deadline at 1007 makes the timeout sweep due early.
        assert_eq!(sweeps.wake_at(Some(at(1007))), at(1007));
        assert_eq!(sweeps.take_due(at(1006), Some(at(1007))), BTreeSet::new());
        assert_eq!(sweeps.take_due(at(1007), Some(at(1007))), BTreeSet::from([Sweep::Timeouts]));
        // That moved the timeout sweep to 1067, but `Calls` is still due at 1060.
        assert_eq!(sweeps.wake_at(None), at(1060));
        assert_eq!(sweeps.take_due(at(1300), None), BTreeSet::from(Sweep::ALL));
        assert_eq!(sweeps.take_due(at(1300), None), BTreeSet::new());
    }

    #[test]
    fn unfinished_sweep_continues_in_the_next_turn() {
        let mut sweeps = Sweeps::new(PERIODS, at(0));
        sweeps.continue_next_turn(Sweep::Gc);
        assert_eq!(sweeps.wake_at(None), at(0));
        assert_eq!(sweeps.take_due(at(0), None), BTreeSet::from([Sweep::Gc]));
        assert_eq!(sweeps.take_due(at(0), None), BTreeSet::new());
    }
}
