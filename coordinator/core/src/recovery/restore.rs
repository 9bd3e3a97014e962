//! Adjusts the records of a backup before a coordinator serves them.
//!
//! After the backup was taken, the original store continued to issue epochs, begin transactions and report outcomes,
//! until it was lost. The restored store knows none of these. It must not issue them again, or report that such a
//! transaction never began. A restore therefore makes three changes to every client:
//!
//! - It raises the epoch, which fences every previous owner.
//! - It raises the *watermark* (`evicted_through`). A missing transaction id at or below the watermark is reported as
//!   expired, because it may have been used.
//! - It makes the client read-only until an operator accepts the possible loss.
//!
//! A restored store may itself be backed up and restored. Its *lineage* lists all the stores that it descends from.

use ratified_protocol::{
    Epoch, Incarnation, OperatorActionKind, ShortText, StoreId, SubjectState, TxnId, TxnState, WallTime,
};
use thiserror::Error;

use crate::{
    state::MAX_INCARNATIONS,
    types::{
        ActorRecord, AuditRecord, ClientRecord, EPOCHS_PER_RESTORE, Lineage, Origin, Record, SubjectRecord, Uptime,
    },
};

/// The margin for clock skew: one week.
///
/// A transaction id contains a timestamp from its client's clock, which may be ahead. A restore therefore treats every
/// id as used whose timestamp is at most this long after the restore, or after the client's newest id.
const CLOCK_SKEW_MARGIN_MS: u64 = 7 * 24 * 3_600_000;

/// The store has been restored `Lineage::MAX_STORES` times in succession.
///
/// Each restore uses up a range of epochs, so the number is limited. Normal operation never reaches the limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error(
    "the store has reached the limit of {} successive restores; restore a backup taken before the last restore",
    Lineage::MAX_STORES
)]
pub struct LineageFull;

/// One restore of a backup. Pass each record of the backup through [`Self::restore`].
#[derive(Debug, Clone)]
pub struct Restoration {
    from: StoreId,
    lineage: Lineage,
    now: WallTime,
    /// The greatest transaction id that any of those stores may have accepted.
    used_through: TxnId,
    /// The idempotency key of an `open` that no process has sent. It becomes the current one of every client.
    incarnation: Incarnation,
    /// The name that every client shows as its owner until its next `open`.
    owner: ShortText,
}

impl Restoration {
    /// Prepares to restore a backup of the store `from`, whose own lineage was `lineage`.
    ///
    /// An *incarnation* is the idempotency key of a client's `open` request, and identifies the client's owner.
    /// `incarnation` must be newly generated, so that every previous owner is fenced. `owner` is the name that
    /// responses then report as each client's owner.
    ///
    /// # Errors
    /// Returns [`LineageFull`] after too many successive restores. The caller must abandon the restore.
    pub fn new(
        from: StoreId,
        lineage: Lineage,
        now: WallTime,
        incarnation: Incarnation,
        owner: ShortText,
    ) -> Result<Self, LineageFull> {
        let Lineage { mut stores, used_through: previous_bound } = lineage;
        if stores.len() >= Lineage::MAX_STORES {
            return Err(LineageFull);
        }
        stores.push(from.clone());
        let mut used_through = TxnId::last_of(now.as_unix_millis().saturating_add(CLOCK_SKEW_MARGIN_MS));
        // An earlier restore made clients use ids above `previous_bound`, whose timestamp may still be in the future.
        // The new bound must cover those ids too.
        if let Some(previous_bound) = previous_bound {
            used_through = used_through.max(previous_bound.plus_millis(CLOCK_SKEW_MARGIN_MS));
        }
        let lineage = Lineage { stores, used_through: Some(used_through) };
        Ok(Self { from, lineage, now, used_through, incarnation, owner })
    }

    /// Returns the lineage of the restored store.
    pub const fn lineage(&self) -> &Lineage {
        &self.lineage
    }

    /// Returns the restored store's initial load count (its number of starts), given that of the backup.
    ///
    /// Poll cursors contain the count, so the restored store must not repeat a count that the lost store reached after
    /// the backup. It skips ahead by the same large step as the epochs, which is why this uses `EPOCHS_PER_RESTORE`.
    pub const fn next_load_count(load_count: u64) -> u64 {
        load_count.saturating_add(EPOCHS_PER_RESTORE)
    }

    /// Returns the record as the restored store must hold it, or `None` if it must be left out.
    ///
    /// The lost store may have committed any transaction that is undecided in the backup. An OPEN transaction is
    /// therefore left out, so that its outcome is reported as unknown. A PREPARED one loses its timeout, and waits for
    /// an explicit decision.
    pub fn restore(&self, record: Record) -> Option<Record> {
        match record {
            Record::Client(name, client) => Some(Record::Client(name, self.restore_client(client))),
            Record::Transaction(_, _, txn) if txn.state == TxnState::Open => None,
            Record::Transaction(name, id, mut txn) => {
                txn.prepared_timeout_ms = None;
                Some(Record::Transaction(name, id, txn))
            }
            other => Some(other),
        }
    }

    /// Returns the audit record of this restore, which the caller appends to the backup's audit log.
    ///
    /// `uptime` is the backup's uptime. `clients` is the number of clients that an operator must accept.
    pub fn audit_record(&self, uptime: Uptime, clients: u64) -> AuditRecord {
        AuditRecord {
            time: self.now,
            at: uptime,
            action: OperatorActionKind::Restore,
            subject: SubjectRecord::Store(self.from.clone()),
            by: ActorRecord { actor: Some(self.owner.clone()), ..ActorRecord::default() },
            reason: None,
            before: SubjectState::BackedUp,
            after: SubjectState::Restored,
            affected: clients,
        }
    }

    fn restore_client(&self, mut client: ClientRecord) -> ClientRecord {
        // Fence every owner that the lost store may have had.
        client.epoch = Epoch::new(client.epoch.as_u64().saturating_add(EPOCHS_PER_RESTORE));
        client.incarnations.push(self.incarnation);
        let surplus = client.incarnations.len().saturating_sub(MAX_INCARNATIONS);
        client.incarnations.drain(..surplus);
        client.previous_owner = client.owner.take();
        // A forgotten client is only a tombstone, and has no owner.
        if !client.forgotten {
            client.owner = Some(self.owner.clone());
        }

        // Raise the watermark, so that an id which the lost store may have seen is reported as expired.
        // `newest_txn_id` stays unchanged. The client's writer compares it with the newest id in its destination, to
        // detect that the destination has commits which the backup lacks.
        let newest = client.newest_txn_id.max(client.evicted_through);
        let client_bound = newest.map(|newest| newest.plus_millis(CLOCK_SKEW_MARGIN_MS));
        client.evicted_through = client_bound.max(Some(self.used_through));
        client.origin = Origin::Restored;
        client
    }
}
