//! Sweeps: they walk an index, so that their cost follows what is due, and act through the same step as a client.

use super::context::Step;
use crate::types::Sweep;

/// Most entries that one step of a sweep acts on.
const SWEEP_PAGE: usize = 256;

impl Step<'_> {
    /// One bounded step of a sweep.
    pub(crate) fn sweep(&mut self, sweep: Sweep) {
        let mut more = false;
        let page = match sweep {
            Sweep::Rewrite => self.entries_per_step(),
            _ => SWEEP_PAGE,
        };
        // What is left follows in later steps, between requests.
        for left in (0..page).rev() {
            let acted = match sweep {
                Sweep::Timeouts => self.sweep_timeout(),
                Sweep::Expiry => self.update(|book| book.expire_next_outcome() || book.expire_next_audit_record()),
                Sweep::Gc => self.update(|book| book.evict_next_outcome()),
                Sweep::IdleClients => self.update(|book| book.forget_next_idle_client()),
                Sweep::Rewrite => self.update(|book| book.compact_next()),
                Sweep::Calls => return self.run_next_paged(),
            };
            if !acted {
                break;
            }
            more = left == 0;
        }
        if more {
            self.sweep_again(sweep);
        }
    }

    fn sweep_timeout(&mut self) -> bool {
        if let Some(due) = self.state().first_passed_deadline() {
            let (_, name, id) = &due;
            if !self.abort_if_stale(name, *id) {
                // One bad entry must never stop the rest.
                self.update(|book| book.drop_stray_deadline(&due));
            }
            return true;
        }
        if let Some((ticket, what)) = self.take_expired_parked(self.now().uptime) {
            self.wake_parked(ticket, &what);
            return true;
        }
        false
    }
}
