//! Finds clients that have been idle for `client_retention_hours`, and *forgets* them.
//!
//! A forgotten client remains as a tombstone. It keeps only enough to prevent the reuse of an epoch or transaction id.

use ratified_protocol::ClientName;

use super::State;

impl State {
    /// Forgets the longest idle client if its retention has passed. Returns false if no client is due.
    pub(crate) fn forget_next_idle_client(&mut self) -> bool {
        let Some(retention_ms) = self.limits.client_retention_ms else { return false };
        let Some((since, name)) = self.timers.first_idle() else { return false };
        if self.now.uptime.millis_since(since) < retention_ms {
            return false;
        }
        if self.is_idle(&name) {
            self.forget_client(&name);
        } else {
            // Only a bug leaves such an index entry. Remove it, so that it cannot block the entries after it.
            self.stats.stray_index_entries += 1;
            self.timers.set_idle(Some(since), None, &name);
        }
        true
    }

    /// Returns whether a client has no transactions, outcomes or last commit, so that forgetting it loses none of them.
    ///
    /// A tombstone is not idle. Neither is a client that was restored from a backup and awaits an operator's `accept`.
    pub(super) fn is_idle(&self, name: &ClientName) -> bool {
        self.clients.get(name).is_some_and(|client| {
            !client.record.forgotten
                && !client.is_awaiting_accept()
                && client.unfinished.is_empty()
                && client.record.last_committed.is_none()
                && self.preserver.has_no_outcomes(name)
        })
    }

    pub(super) fn reindex_all_idle(&mut self) {
        // A client with a last commit is never idle, so skip those early.
        let candidates = self.clients.iter().filter(|(_, client)| client.last_committed_id().is_none());
        let names: Vec<_> = candidates.map(|(name, _)| name.clone()).collect();
        for name in &names {
            self.reindex_idle(name);
        }
    }

    /// Updates a client's entry in the index of idle clients. Without a retention period, the index stays empty.
    pub(super) fn reindex_idle(&mut self, name: &ClientName) {
        if self.limits.client_retention_ms.is_none() {
            return;
        }
        let is_idle = self.is_idle(name);
        let Some(client) = self.clients.get_mut(name) else { return };
        let since = is_idle.then_some(client.last_changed);
        let previous = std::mem::replace(&mut client.idle_since, since);
        if previous != since {
            self.timers.set_idle(previous, since, name);
        }
    }
}
