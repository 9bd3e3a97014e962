//! Every change to a client's record goes through this file. The main changes are:
//!
//! - A new owner opens the client, and gets a new epoch.
//! - A transaction becomes the *last commit*: the client's committed transaction with the greatest id.
//! - The *watermark* (`evicted_through`) rises. It is the greatest transaction id of which all records have been
//!   removed, and lets a lookup distinguish "expired" from "never began".
//! - The client is *forgotten*. It remains only as a tombstone, so that no epoch or transaction id is used twice.
//!
//! `mark_dirty(key, may_be_stored)` schedules a record for the current write batch: a put if it is still in memory
//! then, and otherwise a delete. The flag is false for a new record, which the store cannot hold yet.

use ratified_protocol::{CheckpointId, ClientName, EndReason, Epoch, Generation, OpenRequest, ShortText, TxnId};

use super::{Client, State};
use crate::types::{Key, LastCommittedRecord, Origin};

impl State {
    /// Applies `change` to a client, and marks its record for writing. Returns `None` if there is no such client.
    ///
    /// If the change replaces a finished last commit, this deletes that commit's payload and may raise the watermark.
    pub(super) fn update_client<R>(&mut self, name: &ClientName, change: impl FnOnce(&mut Client) -> R) -> Option<R> {
        let client = self.clients.get_mut(name)?;
        let was_forgotten = client.record.forgotten;
        let old_payload_bytes = client.unshared_payload_bytes();
        let old_last_commit = client.last_committed_id();

        let result = change(client);

        client.record.written = self.uptime;
        self.payload_bytes -= old_payload_bytes.unwrap_or(0);
        self.payload_bytes += client.unshared_payload_bytes().unwrap_or(0);
        if was_forgotten {
            self.tombstone_count -= 1;
        }
        if client.record.forgotten {
            self.tombstone_count += 1;
        }
        let replaced_commit = old_last_commit.filter(|old| client.last_committed_id() != Some(*old));
        // A replaced commit that is still unfinished keeps its records until it finishes.
        let commit_to_clean_up = replaced_commit.filter(|old| !client.unfinished.contains_key(old));
        self.mark_dirty(Key::Client(name.clone()), true);
        self.mark_client_changed(name);
        // The replaced commit is an ordinary entry in the preserver, unless it has expired. Delete its payload.
        if let Some(id) = commit_to_clean_up {
            if old_payload_bytes.is_some() {
                self.mark_dirty(Key::Payload(name.clone(), id), true);
                // Responses about the old commit lose their payload, so they must wait until this step is durable.
                self.preserver.set_revision(name, id, self.revision);
            }
            self.advance_evicted_through(name, id);
        }
        Some(result)
    }

    fn create_client_if_absent(&mut self, name: &ClientName) {
        if self.clients.get(name).is_none() {
            self.mark_dirty(Key::Client(name.clone()), false);
            self.clients.insert(name.clone(), self.unopened_client());
        }
    }

    /// Returns the client's current epoch, or `None` if there is no such client.
    ///
    /// If `given` is that epoch, the request comes from the owner, so this also updates `last_seen`.
    pub(crate) fn observe_epoch(&mut self, name: &ClientName, given: Option<Epoch>) -> Option<Epoch> {
        let now = self.now.uptime;
        let client = self.clients.get_mut(name)?;
        if given == Some(client.record.epoch) {
            client.last_seen = client.last_seen.max(Some(now));
        }
        Some(client.record.epoch)
    }

    /// Hands a client to a new owner with a greater epoch. Creates the client, or revives its tombstone, if necessary.
    /// `by` describes the caller's credential and address.
    pub(crate) fn start_epoch(
        &mut self,
        name: &ClientName,
        epoch: Epoch,
        request: &OpenRequest,
        by: Option<ShortText>,
    ) {
        self.create_client_if_absent(name);
        self.update_client(name, |client| client.start_epoch(epoch, request, by));
        self.observe_epoch(name, Some(epoch));
    }

    /// Makes a client writable again after a restore from a backup, and lets its outcomes expire again.
    ///
    /// Creates an empty client if the backup did not contain it.
    pub(crate) fn accept_client(&mut self, name: &ClientName) {
        self.create_client_if_absent(name);
        self.update_client(name, |client| client.record.origin = Origin::Accepted);
        self.preserver.set_expiry_paused(name, false);
    }

    /// Revives a tombstone with its old epoch. This serves a retry of the `open` that last owned the client.
    pub(crate) fn revive_client(&mut self, name: &ClientName, request: &OpenRequest, by: Option<ShortText>) {
        self.update_client(name, |client| client.revive(request, by));
    }

    /// Stores `generation`, the caller's own fencing token, if it is greater than the stored one.
    pub(crate) fn raise_generation(&mut self, name: &ClientName, generation: Option<Generation>) {
        if self.client(name).is_some_and(|client| client.record.generation < generation) {
            self.update_client(name, |client| client.record.generation = generation);
        }
    }

    /// Reduces a client to a tombstone, and returns the number of outcomes that this removed.
    ///
    /// The client must have no unfinished transactions.
    pub(crate) fn forget_client(&mut self, name: &ClientName) -> u64 {
        self.update_client(name, Client::make_tombstone);
        let removed = self.preserver.remove_client(name);
        for outcome in &removed {
            self.mark_dirty(Key::Outcome(name.clone(), outcome.txn_id), outcome.flushed);
        }
        self.mark_client_changed(name);
        removed.len() as u64
    }

    /// Makes `id` the client's last commit, unless a transaction with a greater id has already committed.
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

    /// Sets the end time of the client's last commit, whose final acknowledgement has just arrived.
    pub(super) fn set_last_committed_end_time(&mut self, name: &ClientName) {
        let wall = self.now.wall;
        self.update_client(name, |client| {
            if let Some(last) = &mut client.record.last_committed {
                last.end_time = wall;
            }
        });
    }

    /// Raises the watermark to `id` if no record of that transaction remains.
    ///
    /// The watermark is written in the same batch as the removal. Otherwise a crash could make the id look as if it had
    /// never begun.
    pub(super) fn advance_evicted_through(&mut self, name: &ClientName, id: TxnId) {
        let has_outcome = self.preserver.lookup(name, id).is_some();
        let Some(client) = self.client(name) else { return };
        if has_outcome || client.unfinished.contains_key(&id) || client.is_last_committed(id) {
            return;
        }
        if !client.may_have_evicted(id) {
            self.update_client(name, |client| client.record.evicted_through = Some(id));
        }
    }
}
