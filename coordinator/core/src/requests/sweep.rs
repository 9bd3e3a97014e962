//! Runs sweeps: background tasks such as aborting timed-out transactions and expiring old outcomes.
//!
//! The coordinator submits a sweep to the state machine like a request, so the two never run concurrently. The cleanups
//! read indexes that are ordered by time, so their cost depends on how much is due and not on the size of the state.

use super::context::Step;
use crate::types::Sweep;

/// The maximum number of entries that a cleanup processes in one step.
const MAX_ENTRIES_PER_SWEEP: usize = 256;

impl Step<'_> {
    pub(crate) fn sweep(&mut self, sweep: Sweep) {
        let max_entries = match sweep {
            Sweep::Compaction => self.entries_per_step(),
            _ => MAX_ENTRIES_PER_SWEEP,
        };
        for _ in 0..max_entries {
            let found_work = match sweep {
                Sweep::Timeouts => self.sweep_timeout(),
                // Removes outcomes and audit records by age.
                Sweep::Expiry => self.update(|state| state.expire_next_outcome() || state.expire_next_audit_record()),
                // Removes outcomes by count, when their client has enough newer ones.
                Sweep::Gc => self.update(|state| state.evict_next_outcome()),
                // Reduces a client that has long been unused to a tombstone.
                Sweep::IdleClients => self.update(|state| state.forget_next_idle_client()),
                // Log compaction: writes the records again, so that the store can delete its older files.
                Sweep::Compaction => self.update(|state| state.compact_next()),
                // Not a cleanup: this continues a request that needs several steps, such as an `open` that aborts many
                // transactions. Such a request limits its own work and schedules its next step.
                Sweep::Calls => return self.run_next_paged(),
            };
            if !found_work {
                return;
            }
        }
        // Queued requests run before the sweep continues.
        self.sweep_again(sweep);
    }

    /// Aborts one timed-out transaction, or else wakes one timed-out long poll. Returns `false` if neither exists.
    fn sweep_timeout(&mut self) -> bool {
        if let Some(deadline) = self.state().first_passed_deadline() {
            let (_, name, id) = &deadline;
            if !self.abort_if_stale(name, *id) {
                // Only a bug leaves such an index entry. Drop it, so that it cannot block the entries after it.
                self.update(|state| state.drop_stray_deadline(&deadline));
            }
            return true;
        }
        if let Some((ticket, wait_for)) = self.take_expired_parked(self.now().uptime) {
            self.wake_parked(ticket, &wait_for);
            return true;
        }
        false
    }
}
