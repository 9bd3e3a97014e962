//! What a store holds, taken apart: for whoever makes another store of it.

use std::collections::BTreeMap;

use bytes::Bytes;
use ratified_core::{Lineage, Origin, Record, Restoration, StorePart, Write};
use ratified_protocol::{LoadNonce, StoreId};

use super::{
    Change, StoreError,
    codec::{self, Decoder, Entry, FORMAT, Meta},
};

/// See the module.
#[derive(Debug, Clone)]
pub(crate) struct StoreContents {
    /// Which store it is, and its newest load.
    pub(crate) store: StoreId,
    /// The number of its last batch.
    pub(crate) batch: u64,
    /// Its newest loads, oldest first.
    pub(crate) history: Vec<(u64, LoadNonce)>,
    pub(crate) lineage: Lineage,
    /// Its clock, and the records.
    pub(crate) part: StorePart,
}

/// What a restore does to clients.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct RestoreCounts {
    /// Clients that wait for an operator to accept them.
    pub(crate) clients: u64,
    /// Transactions that were OPEN, and are no longer known.
    pub(crate) dropped: u64,
}

impl StoreContents {
    /// Takes what a load visits.
    ///
    /// # Errors
    /// [`StoreError::Damaged`]: it cannot be what a coordinator wrote.
    pub(crate) fn decode<K, V>(entries: impl IntoIterator<Item = (K, V)>) -> Result<Self, StoreError>
    where
        K: AsRef<[u8]>,
        V: AsRef<[u8]>,
    {
        let (mut cluster_id, mut loads, mut batch, mut uptime, mut history) = (None, None, None, None, None);
        let (mut lineage, mut decoder, mut records) = (Lineage::default(), Decoder::default(), Vec::new());
        for (key, value) in entries {
            match decoder.decode(key.as_ref(), value.as_ref())? {
                Entry::Record(record) => records.push(record),
                Entry::Meta(Meta::ClusterId(id)) => cluster_id = Some(id),
                Entry::Meta(Meta::Loads(n)) => loads = Some(n),
                Entry::Meta(Meta::Batch(n)) => batch = Some(n),
                Entry::Meta(Meta::Uptime(at)) => uptime = Some(at),
                Entry::Meta(Meta::History(loads)) => history = Some(loads),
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
            store: StoreId::new(cluster_id, loads.ok_or_else(|| missing("loads"))?),
            batch: batch.ok_or_else(|| missing("batch"))?,
            history: history.ok_or_else(|| missing("history"))?,
            lineage,
            part: StorePart { uptime: uptime.ok_or_else(|| missing("uptime"))?, records },
        })
    }

    /// The same as another store, which is loaded with this nonce, after a restore, which is on record there.
    pub(crate) fn into_restored(self, by: &Restoration, store: StoreId, nonce: LoadNonce) -> (Self, RestoreCounts) {
        let before = self.part.records.len();
        let records: Vec<_> = self.part.records.into_iter().filter_map(|record| by.restore(record)).collect();
        let dropped = (before - records.len()) as u64;
        let (part, history) = (StorePart { records, ..self.part }, vec![(store.max_load_count(), nonce)]);
        let mut restored = Self { store, history, lineage: by.lineage().clone(), part, ..self };
        let held = RestoreCounts { clients: restored.blocked_clients(), dropped };
        let act = by.audit_record(restored.part.uptime, held.clients);
        restored.part.records.push(Record::Audit(restored.next_act(), act));
        (restored, held)
    }

    fn next_act(&self) -> u64 {
        let number = |record: &Record| if let Record::Audit(number, _) = record { Some(*number) } else { None };
        self.part.records.iter().filter_map(number).max().unwrap_or_default() + 1
    }

    /// How many clients wait for an operator to accept them.
    pub(crate) fn blocked_clients(&self) -> u64 {
        let is_held =
            |record: &&Record| matches!(record, Record::Client(_, client) if client.origin == Origin::Restored);
        self.part.records.iter().filter(is_held).count() as u64
    }

    /// Everything as it lies in a store.
    pub(crate) fn into_records(self) -> Result<BTreeMap<Bytes, Bytes>, StoreError> {
        let stamps = [Meta::Batch(self.batch), Meta::Uptime(self.part.uptime)];
        let changes = self.into_changes().chain(stamps.iter().map(codec::encode_meta));
        changes
            .map(|change| change.map(|change| (change.key.into(), change.value.unwrap_or_default().into())))
            .collect()
    }

    /// Everything as it is written, but for the clock and the number of the batch, which are part of each batch.
    pub(crate) fn into_changes(self) -> impl Iterator<Item = Result<Change, StoreError>> {
        let Self { store, history, lineage, part, .. } = self;
        let mut meta = vec![
            Meta::Format(FORMAT),
            Meta::ClusterId(store.cluster_id()),
            Meta::Loads(store.max_load_count()),
            Meta::History(history),
        ];
        if lineage != Lineage::default() {
            meta.push(Meta::Lineage(lineage));
        }
        let records = part.records.into_iter().map(|record| codec::encode_write(&Write::Put(record)));
        meta.into_iter().map(|meta| codec::encode_meta(&meta)).chain(records)
    }
}
