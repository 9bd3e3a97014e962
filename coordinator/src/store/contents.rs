//! The decoded contents of a whole store. Restores and migrations read a store into this form, change it, and write it
//! to another store.
//!
//! Besides the state machine's records, a store has *meta records* about itself. They hold its UUID (`cluster_id`) and
//! its *loads*, the starts of a coordinator on it. Each load has a growing number, like a leader epoch, and a random
//! *nonce*. Clients send the last pair that they saw, which reveals a store that was rolled back.

use std::collections::BTreeMap;

use bytes::Bytes;
use ratified_core::{Lineage, Origin, Record, Restoration, StorePart, Write};
use ratified_protocol::{LoadNonce, StoreId};

use super::{
    Change, StoreError,
    codec::{self, Decoder, Entry, FORMAT, Meta},
};

/// All records of a store, or of one partition.
#[derive(Debug, Clone)]
pub(crate) struct StoreContents {
    /// The store's UUID and its latest load number, which `max_load_count` returns.
    pub(crate) store: StoreId,
    /// The sequence number of the last batch, which is one atomic write.
    pub(crate) batch: u64,
    /// The number and nonce of each recent load, oldest first.
    pub(crate) history: Vec<(u64, LoadNonce)>,
    /// The stores that this one was restored from.
    pub(crate) lineage: Lineage,
    /// The data itself: the state machine's records, and the uptime by which their deadlines are measured.
    pub(crate) part: StorePart,
}

/// The effects of a restore, which are reported to the operator.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct RestoreCounts {
    /// The clients that are read-only until an operator accepts them.
    pub(crate) clients: u64,
    /// The `OPEN` transactions that were dropped, because they may have been committed after the backup.
    pub(crate) dropped: u64,
}

impl StoreContents {
    /// Decodes a whole store. Fails if a record is invalid, a meta record is missing, or the format is unsupported.
    pub(crate) fn decode<K, V>(entries: impl IntoIterator<Item = (K, V)>) -> Result<Self, StoreError>
    where
        K: AsRef<[u8]>,
        V: AsRef<[u8]>,
    {
        let mut cluster_id = None;
        let mut load_count = None;
        let mut batch = None;
        let mut uptime = None;
        let mut history = None;
        let mut lineage = Lineage::default();
        let mut decoder = Decoder::default();
        let mut records = Vec::new();
        for (key, value) in entries {
            match decoder.decode(key.as_ref(), value.as_ref())? {
                Entry::Record(record) => records.push(record),
                Entry::Meta(Meta::ClusterId(id)) => cluster_id = Some(id),
                Entry::Meta(Meta::LoadCount(count)) => load_count = Some(count),
                Entry::Meta(Meta::Batch(number)) => batch = Some(number),
                Entry::Meta(Meta::Uptime(stored)) => uptime = Some(stored),
                Entry::Meta(Meta::History(recent_loads)) => history = Some(recent_loads),
                Entry::Meta(Meta::Lineage(stores)) => lineage = stores,
                Entry::Meta(Meta::Format(FORMAT)) => {}
                Entry::Meta(Meta::Format(other)) => {
                    let problem =
                        format!("version {other} is not supported (this build reads {FORMAT}); upgrade ratifyd");
                    return Err(StoreError::damaged("meta format", problem));
                }
            }
        }
        let missing = |name: &str| StoreError::damaged(format!("meta {name}"), "the record is missing");
        let cluster_id = cluster_id.ok_or_else(|| missing("clusterId"))?;
        Ok(Self {
            store: StoreId::new(cluster_id, load_count.ok_or_else(|| missing("loads"))?),
            batch: batch.ok_or_else(|| missing("batch"))?,
            history: history.ok_or_else(|| missing("history"))?,
            lineage,
            part: StorePart { uptime: uptime.ok_or_else(|| missing("uptime"))?, records },
        })
    }

    /// Turns the contents of a backup into those of the restored store, and adds an audit record of the restore.
    ///
    /// `store` is the new store's ID, and `nonce` identifies its first load.
    pub(crate) fn into_restored(
        self,
        restoration: &Restoration,
        store: StoreId,
        nonce: LoadNonce,
    ) -> (Self, RestoreCounts) {
        // `restore` returns the changed record, or `None` for an `OPEN` transaction, which is dropped.
        let original_count = self.part.records.len();
        let records: Vec<_> = self.part.records.into_iter().filter_map(|record| restoration.restore(record)).collect();
        let dropped = (original_count - records.len()) as u64;
        let part = StorePart { records, ..self.part };
        let history = vec![(store.max_load_count(), nonce)];
        let mut restored = Self { store, history, lineage: restoration.lineage().clone(), part, ..self };

        let counts = RestoreCounts { clients: restored.blocked_clients(), dropped };
        let audit_record = restoration.audit_record(restored.part.uptime, counts.clients);
        let audit_number = restored.next_audit_number();
        restored.part.records.push(Record::Audit(audit_number, audit_record));
        (restored, counts)
    }

    fn next_audit_number(&self) -> u64 {
        let number = |record: &Record| if let Record::Audit(number, _) = record { Some(*number) } else { None };
        self.part.records.iter().filter_map(number).max().unwrap_or_default() + 1
    }

    /// Counts the restored clients that an operator has not yet accepted.
    pub(crate) fn blocked_clients(&self) -> u64 {
        let is_blocked =
            |record: &&Record| matches!(record, Record::Client(_, client) if client.origin == Origin::Restored);
        self.part.records.iter().filter(is_blocked).count() as u64
    }

    /// Encodes every record, including the batch number and the uptime.
    pub(crate) fn into_records(self) -> Result<BTreeMap<Bytes, Bytes>, StoreError> {
        let batch_meta = [Meta::Batch(self.batch), Meta::Uptime(self.part.uptime)];
        let changes = self.into_changes().chain(batch_meta.iter().map(codec::encode_meta));
        let into_entry = |change: Change| (Bytes::from(change.key), Bytes::from(change.value.unwrap_or_default()));
        changes.map(|change| change.map(into_entry)).collect()
    }

    /// Encodes every record except the batch number and the uptime, which the caller adds to each batch.
    pub(crate) fn into_changes(self) -> impl Iterator<Item = Result<Change, StoreError>> {
        let Self { store, history, lineage, part, .. } = self;
        let mut meta = vec![
            Meta::Format(FORMAT),
            Meta::ClusterId(store.cluster_id()),
            Meta::LoadCount(store.max_load_count()),
            Meta::History(history),
        ];
        if lineage != Lineage::default() {
            meta.push(Meta::Lineage(lineage));
        }
        let records = part.records.into_iter().map(|record| codec::encode_write(&Write::Put(record)));
        meta.into_iter().map(|meta| codec::encode_meta(&meta)).chain(records)
    }
}
