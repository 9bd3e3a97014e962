//! The door to the clients.

use ratified_protocol::{CheckpointId, ClientName, EndReason, Epoch, Generation, OpenRequest, ShortText, TxnId};

use super::{Client, State};
use crate::types::{Key, LastCommittedRecord, Origin};

impl State {
    /// Changes a client's record and has it written; `None` when there is no such client. What is nowhere kept any longer
    /// is removed, and leaves the watermark behind.
    pub(super) fn update_client<R>(&mut self, name: &ClientName, change: impl FnOnce(&mut Client) -> R) -> Option<R> {
        let written = self.uptime;
        let client = self.clients.get_mut(name)?;
        let (was_forgotten, spare, last) =
            (client.record.forgotten, client.unshared_payload_bytes(), client.last_committed_id());
        let result = change(client);
        client.record.written = written;
        self.payload_bytes = self.payload_bytes - spare.unwrap_or(0) + client.unshared_payload_bytes().unwrap_or(0);
        self.tombstone_count = self.tombstone_count - usize::from(was_forgotten) + usize::from(client.record.forgotten);
        let gone =
            last.filter(|last| client.last_committed_id() != Some(*last) && !client.unfinished.contains_key(last));
        self.mark_dirty(Key::Client(name.clone()), true);
        self.mark_client_changed(name);
        if let Some(gone) = gone {
            if spare.is_some() {
                self.mark_dirty(Key::Payload(name.clone(), gone), true);
                // From here the old one is told without payload: that must not leave before this step is synced.
                self.preserver.set_revision(name, gone, self.revision);
            }
            self.advance_evicted_through(name, gone);
        }
        Some(result)
    }

    /// The epoch of a client. A call that carries it is its owner's, who is heard of by it.
    pub(crate) fn observe_epoch(&mut self, name: &ClientName, given: Option<Epoch>) -> Option<Epoch> {
        let now = self.now.uptime;
        let client = self.clients.get_mut(name)?;
        if given == Some(client.record.epoch) {
            client.last_seen = client.last_seen.max(Some(now));
        }
        Some(client.record.epoch)
    }

    /// Gives a client to a new incarnation with a greater epoch; makes it, and revives it, where that has to be.
    pub(crate) fn start_epoch(
        &mut self,
        name: &ClientName,
        epoch: Epoch,
        request: &OpenRequest,
        by: Option<ShortText>,
    ) {
        if self.clients.get(name).is_none() {
            self.mark_dirty(Key::Client(name.clone()), false);
            self.clients.insert(name.clone(), self.unopened_client());
        }
        self.update_client(name, |client| client.start_epoch(epoch, request, by));
        self.observe_epoch(name, Some(epoch));
    }

    /// Lets a client that was restored from a backup go on from what is known of it; one that is not known is made, with
    /// nothing.
    pub(crate) fn accept_client(&mut self, name: &ClientName) {
        if self.clients.get(name).is_none() {
            self.mark_dirty(Key::Client(name.clone()), false);
            self.clients.insert(name.clone(), self.unopened_client());
        }
        self.update_client(name, |client| client.record.origin = Origin::Accepted);
        self.preserver.set_expiry_paused(name, false);
    }

    /// Takes back a client that was forgotten, with the epoch it had: a retry of the very open that held it.
    pub(crate) fn revive_client(&mut self, name: &ClientName, request: &OpenRequest, by: Option<ShortText>) {
        self.update_client(name, |client| client.revive(request, by));
    }

    pub(crate) fn raise_generation(&mut self, name: &ClientName, generation: Option<Generation>) {
        if self.client(name).is_some_and(|client| client.record.generation < generation) {
            self.update_client(name, |client| client.record.generation = generation);
        }
    }

    /// Makes a tombstone of a client that has no live transaction. Returns how many outcomes it had.
    pub(crate) fn forget_client(&mut self, name: &ClientName) -> u64 {
        self.update_client(name, Client::make_tombstone);
        let dropped = self.preserver.remove_client(name);
        for one in &dropped {
            self.mark_dirty(Key::Outcome(name.clone(), one.txn_id), one.flushed);
        }
        self.mark_client_changed(name);
        dropped.len() as u64
    }

    /// `lastCommitted` is the committed transaction with the greatest id, whatever the order of arrival; the one
    /// before loses its payload, and its last trace, if nothing else keeps them.
    pub(super) fn advance_last_committed(
        &mut self,
        name: &ClientName,
        id: TxnId,
        checkpoint_id: Option<CheckpointId>,
        end_reason: EndReason,
    ) {
        if self.client(name).is_some_and(|client| client.last_committed_id() > Some(id)) {
            return;
        }
        let last = LastCommittedRecord { txn_id: id, checkpoint_id, end_time: self.now.wall, end_reason };
        self.update_client(name, |client| {
            client.last_payload = client.unfinished.get(&id).and_then(|txn| txn.payload.clone());
            client.record.last_committed = Some(last);
        });
    }

    /// The client's last commit is terminal.
    pub(super) fn set_last_committed_end_time(&mut self, name: &ClientName) {
        let wall = self.now.wall;
        self.update_client(name, |client| {
            if let Some(last) = &mut client.record.last_committed {
                last.end_time = wall;
            }
        });
    }

    /// Raises `evictedThrough` if nothing is left of an id: in the same batch as the removal, so that an absent id is
    /// never mistaken for one that never began.
    pub(super) fn advance_evicted_through(&mut self, name: &ClientName, id: TxnId) {
        let preserved = self.preserver.lookup(name, id).is_some();
        let Some(client) = self.client(name) else { return };
        if preserved || client.unfinished.contains_key(&id) || client.is_last_committed(id) {
            return;
        }
        if !client.may_have_evicted(id) {
            self.update_client(name, |client| client.record.evicted_through = Some(id));
        }
    }
}
