//! The door to the clients.

use ratified_protocol::{CheckpointId, ClientName, EndReason, Epoch, Generation, OpenRequest, ShortText, TxnId};

use super::{Book, Client};
use crate::types::{Key, LastCommittedRecord, Origin};

impl Book {
    /// Changes a client's record and has it written; `None` when there is no such client. What is nowhere kept any longer
    /// is removed, and leaves the watermark behind.
    pub(super) fn change_client<R>(&mut self, name: &ClientName, change: impl FnOnce(&mut Client) -> R) -> Option<R> {
        let written = self.uptime;
        let client = self.clients.get_mut(name)?;
        let (was_forgotten, spare, last) = (client.record.forgotten, client.spare_payload(), client.last_id());
        let result = change(client);
        client.record.written = written;
        self.payload_bytes = self.payload_bytes - spare.unwrap_or(0) + client.spare_payload().unwrap_or(0);
        self.tombstones = self.tombstones - usize::from(was_forgotten) + usize::from(client.record.forgotten);
        let gone = last.filter(|last| client.last_id() != Some(*last) && !client.txns.contains_key(last));
        self.touch(Key::Client(name.clone()), true);
        self.note_activity(name);
        if let Some(gone) = gone {
            if spare.is_some() {
                self.touch(Key::Payload(name.clone(), gone), true);
                // From here the old one is told without payload: that must not leave before this step is synced.
                self.preserver.note_change(name, gone, self.revision);
            }
            self.trace_removed(name, gone);
        }
        Some(result)
    }

    /// The epoch of a client. A call that carries it is its owner's, who is heard of by it.
    pub(crate) fn hear(&mut self, name: &ClientName, given: Option<Epoch>) -> Option<Epoch> {
        let now = self.now.uptime;
        let client = self.clients.get_mut(name)?;
        if given == Some(client.record.epoch) {
            client.seen = client.seen.max(Some(now));
        }
        Some(client.record.epoch)
    }

    /// Gives a client to a new incarnation with a greater epoch; makes it, and revives it, where that has to be.
    pub(crate) fn hand_over(&mut self, name: &ClientName, epoch: Epoch, request: &OpenRequest, by: Option<ShortText>) {
        if self.clients.get(name).is_none() {
            self.touch(Key::Client(name.clone()), false);
            self.clients.insert(name.clone(), self.unopened());
        }
        self.change_client(name, |client| client.hand_over(epoch, request, by));
        self.hear(name, Some(epoch));
    }

    /// Lets a client that was restored from a backup go on from what is known of it; one that is not known is made, with
    /// nothing.
    pub(crate) fn accept(&mut self, name: &ClientName) {
        if self.clients.get(name).is_none() {
            self.touch(Key::Client(name.clone()), false);
            self.clients.insert(name.clone(), self.unopened());
        }
        self.change_client(name, |client| client.record.origin = Origin::Accepted);
        self.preserver.hold(name, false);
    }

    /// Takes back a client that was forgotten, with the epoch it had: a retry of the very open that held it.
    pub(crate) fn revive(&mut self, name: &ClientName, request: &OpenRequest, by: Option<ShortText>) {
        self.change_client(name, |client| client.revive(request, by));
    }

    pub(crate) fn raise_generation(&mut self, name: &ClientName, generation: Option<Generation>) {
        if self.client(name).is_some_and(|client| client.record.generation < generation) {
            self.change_client(name, |client| client.record.generation = generation);
        }
    }

    /// Makes a tombstone of a client that has no live transaction. Returns how many outcomes it had.
    pub(crate) fn shrink(&mut self, name: &ClientName) -> u64 {
        self.change_client(name, Client::shrink);
        let dropped = self.preserver.forget(name);
        for one in &dropped {
            self.touch(Key::Outcome(name.clone(), one.txn_id), one.flushed);
        }
        self.note_activity(name);
        dropped.len() as u64
    }

    /// `lastCommitted` is the committed transaction with the greatest id, whatever the order of arrival; the one
    /// before loses its payload, and its last trace, if nothing else keeps them.
    pub(super) fn move_last_committed(
        &mut self,
        name: &ClientName,
        id: TxnId,
        checkpoint_id: Option<CheckpointId>,
        end_reason: EndReason,
    ) {
        if self.client(name).is_some_and(|client| client.last_id() > Some(id)) {
            return;
        }
        let last = LastCommittedRecord { txn_id: id, checkpoint_id, end_time: self.now.wall, end_reason };
        self.change_client(name, |client| {
            client.last_payload = client.txns.get(&id).and_then(|txn| txn.payload.clone());
            client.record.last_committed = Some(last);
        });
    }

    /// The client's last commit is terminal.
    pub(super) fn end_last_committed(&mut self, name: &ClientName) {
        let wall = self.now.wall;
        self.change_client(name, |client| {
            if let Some(last) = &mut client.record.last_committed {
                last.end_time = wall;
            }
        });
    }

    /// Raises `evictedThrough` if nothing is left of an id: in the same batch as the removal, so that an absent id is
    /// never mistaken for one that never began.
    pub(super) fn trace_removed(&mut self, name: &ClientName, id: TxnId) {
        let preserved = self.preserver.lookup(name, id).is_some();
        let Some(client) = self.client(name) else { return };
        if preserved || client.txns.contains_key(&id) || client.is_last_committed(id) {
            return;
        }
        if !client.has_evicted(id) {
            self.change_client(name, |client| client.record.evicted_through = Some(id));
        }
    }
}
