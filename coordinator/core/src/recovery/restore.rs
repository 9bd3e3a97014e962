//! Adjusts the records of a backup before a coordinator serves them.
//!
//! After the backup, the lost store went on to issue epochs, begin transactions and report outcomes. The restored store
//! knows none of these. It must not issue them again, or report that such a transaction never began.

use ratified_protocol::{
    Epoch, Incarnation, OperatorActionKind, ShortText, StoreId, SubjectState, TxnId, TxnState, WallTime,
};
use thiserror::Error;

use crate::{
    state::MAX_INCARNATIONS,
    types::{AuditRecord, ByRecord, ClientRecord, EPOCHS_PER_RESTORE, Lineage, Origin, Record, SubjectRecord, Uptime},
};

/// How far beyond the present, and beyond a client's newest id, ids are taken to have been used: clocks differ.
const BEYOND_MS: u64 = 7 * 24 * 3_600_000;

/// So many restores one behind the other are no accident any more: epochs would run out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error(
    "the store has reached the limit of {} successive restores; restore a backup taken before the last restore",
    Lineage::MAX_STORES
)]
pub struct LineageFull;

/// A restore of a backup.
#[derive(Debug, Clone)]
pub struct Restoration {
    from: StoreId,
    lineage: Lineage,
    now: WallTime,
    used_through: TxnId,
    incarnation: Incarnation,
    owner: ShortText,
}

impl Restoration {
    /// A restore of a backup of the store `from`, which had this lineage, at this time. `incarnation` must have been drawn for
    /// it: nobody who held a client before holds it afterwards. `owner` is who is told to have it.
    ///
    /// # Errors
    /// [`LineageFull`]; the caller must give up.
    pub fn new(
        from: StoreId,
        lineage: Lineage,
        now: WallTime,
        incarnation: Incarnation,
        owner: ShortText,
    ) -> Result<Self, LineageFull> {
        let Lineage { mut stores, used_through: before } = lineage;
        if stores.len() >= Lineage::MAX_STORES {
            return Err(LineageFull);
        }
        stores.push(from.clone());
        let used_through = TxnId::last_of(now.as_unix_millis().saturating_add(BEYOND_MS));
        let used_through = before.map_or(used_through, |before| used_through.max(before.plus_millis(BEYOND_MS)));
        let lineage = Lineage { stores, used_through: Some(used_through) };
        Ok(Self { from, lineage, now, used_through, incarnation, owner })
    }

    /// The lineage of the restored store.
    pub const fn lineage(&self) -> &Lineage {
        &self.lineage
    }

    /// The number of loads that the restored store begins with, if the backup had this one: what a load gave out, a cursor for
    /// example, is not given out by another one.
    pub const fn loads(loads: u64) -> u64 {
        loads.saturating_add(EPOCHS_PER_RESTORE)
    }

    /// What becomes of a record; `None`: it is left out. An OPEN transaction may have been committed since, so that it is
    /// no longer known rather than open; a PREPARED one is held, whatever timeout it had, until somebody decides.
    pub fn restore(&self, record: Record) -> Option<Record> {
        match record {
            Record::Client(name, client) => Some(Record::Client(name, self.client(client))),
            Record::Transaction(_, _, header) if header.state == TxnState::Open => None,
            Record::Transaction(name, id, mut header) => {
                header.prepared_timeout_ms = None;
                Some(Record::Transaction(name, id, header))
            }
            other => Some(other),
        }
    }

    /// The record of the restore, behind the acts that the backup has. `uptime` is that of the backup, `clients` are those that
    /// wait to be accepted.
    pub fn audit_record(&self, uptime: Uptime, clients: u64) -> AuditRecord {
        AuditRecord {
            time: self.now,
            at: uptime,
            act: OperatorActionKind::Restore,
            subject: SubjectRecord::Store(self.from.clone()),
            by: ByRecord { actor: Some(self.owner.clone()), ..ByRecord::default() },
            reason: None,
            before: SubjectState::BackedUp,
            after: SubjectState::Restored,
            affected: clients,
        }
    }

    fn client(&self, mut client: ClientRecord) -> ClientRecord {
        client.epoch = Epoch::new(client.epoch.as_u64().saturating_add(EPOCHS_PER_RESTORE));
        client.incarnations.push(self.incarnation);
        client.incarnations.drain(..client.incarnations.len().saturating_sub(MAX_INCARNATIONS));
        client.previous_owner = client.owner.take();
        client.owner = (!client.forgotten).then(|| self.owner.clone());
        // The newest id stays what the backup knew: by it a job sees that its sink is further.
        let newest = client.newest_txn_id.max(client.evicted_through);
        let beyond = newest.map(|newest| newest.plus_millis(BEYOND_MS));
        client.evicted_through = beyond.max(Some(self.used_through));
        client.origin = Origin::Restored;
        client
    }
}
