//! Finds clients that have been idle for `client_retention_hours`, and reduces them to tombstones.
//!
//! A tombstone keeps the epoch and the `evictedThrough` watermark, so that no epoch or transaction id is used twice.

use ratified_protocol::ClientName;

use super::State;

impl State {
    /// Shrinks one client that has been idle for `client_retention_hours`; `false` when there is none.
    pub(crate) fn forget_next_idle_client(&mut self) -> bool {
        let Some(retention_ms) = self.limits.client_retention_ms else { return false };
        let Some((since, name)) = self.timers.first_idle() else { return false };
        if self.now.uptime.millis_since(since) < retention_ms {
            return false;
        }
        if self.is_idle(&name) {
            self.forget_client(&name);
        } else {
            self.stats.stray_index_entries += 1;
            self.timers.set_idle(Some(since), None, &name);
        }
        true
    }

    /// Whether a client has nothing left but its epoch and watermark, so that it may shrink to a tombstone.
    pub(super) fn is_idle(&self, name: &ClientName) -> bool {
        self.clients.get(name).is_some_and(|client| {
            !client.record.forgotten
                && !client.is_awaiting_accept()
                && client.unfinished.is_empty()
                && client.record.last_committed.is_none()
                && self.preserver.has_no_outcomes(name)
        })
    }

    /// Puts every idle client into the index.
    pub(super) fn reindex_all_idle(&mut self) {
        // Whoever has committed is not idle.
        let uncommitted = self.clients.iter().filter(|(_, client)| client.last_committed_id().is_none());
        let names: Vec<_> = uncommitted.map(|(name, _)| name.clone()).collect();
        names.iter().for_each(|name| self.reindex_idle(name));
    }

    /// Brings the index of idle clients up to date after a change.
    pub(super) fn reindex_idle(&mut self, name: &ClientName) {
        if self.limits.client_retention_ms.is_none() {
            return;
        }
        let is_idle = self.is_idle(name);
        let Some(client) = self.clients.get_mut(name) else { return };
        let since = is_idle.then_some(client.last_changed);
        let before = std::mem::replace(&mut client.idle_since, since);
        if before != since {
            self.timers.set_idle(before, since, name);
        }
    }
}
