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
            Sweep::Rewrite => self.page_len(),
            _ => SWEEP_PAGE,
        };
        // What is left follows in later steps, between requests.
        for left in (0..page).rev() {
            let acted = match sweep {
                Sweep::Timeouts => self.sweep_timeout(),
                Sweep::Expiry => self.enter(|book| book.expire_next() || book.expire_next_act()),
                Sweep::Gc => self.enter(|book| book.evict_next()),
                Sweep::IdleClients => self.enter(|book| book.shrink_next()),
                Sweep::Rewrite => self.enter(|book| book.rewrite_next()),
                Sweep::Calls => return self.sweep_calls(),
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
        if let Some(due) = self.book().first_due() {
            let (_, name, id) = &due;
            if !self.settle(name, *id) {
                // One bad entry must never stop the rest.
                self.enter(|book| book.drop_stray_deadline(&due));
            }
            return true;
        }
        if let Some((ticket, what)) = self.take_parked(self.now().uptime) {
            self.answer_parked(ticket, &what);
            return true;
        }
        false
    }
}
