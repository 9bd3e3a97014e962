//! Fills a new store with all of its records, in large batches. Restores, migrations and legacy imports use this.

use ratified_protocol::LoadNonce;
use uuid::Uuid;

use crate::store::{
    Batch, Change, Claim, EmbeddedStore, Store, StoreContents, StoreError,
    codec::{self, Meta},
};

/// A batch is written and synced once its keys and values reach this size.
const BATCH_BYTES: usize = 4 << 20;

/// Writes `contents` to an empty store. The caller must have opened the store for writing, with `Store::load`.
///
/// After each batch, `on_progress` receives the number of records that are durable so far.
pub(crate) fn write_contents(
    store: &mut EmbeddedStore,
    contents: StoreContents,
    on_progress: &mut dyn FnMut(u64),
) -> Result<(), StoreError> {
    // The directory's lock already excludes other writers, so a placeholder is enough as the fencing token (claim).
    let claim = Claim { load_count: 0, nonce: LoadNonce::new(Uuid::nil()) };
    let last_batch = 0;
    write_contents_after(store, claim, last_batch, contents, on_progress)
}

/// Works like [`write_contents`], but writes under `claim`, and continues the batch numbers after `last_batch`.
pub(crate) fn write_contents_after(
    store: &mut dyn Store,
    claim: Claim,
    last_batch: u64,
    contents: StoreContents,
    on_progress: &mut dyn FnMut(u64),
) -> Result<(), StoreError> {
    let uptime = contents.part.uptime;
    let mut number = last_batch;
    let mut records_written = 0;
    let mut write_batch = |mut changes: Vec<Change>| {
        number += 1;
        records_written += changes.len() as u64;
        // Every batch records its own number and the store's clock.
        for meta in [Meta::Batch(number), Meta::Uptime(uptime)] {
            changes.push(codec::encode_meta(&meta)?);
        }
        // `rewritten_since` is set only by a batch that completes a compaction.
        store.write(claim, Batch { number, changes, rewritten_since: None })?;
        store.sync()?;
        on_progress(records_written);
        Ok::<_, StoreError>(())
    };

    let mut pending = Vec::new();
    let mut pending_bytes = 0;
    for change in contents.into_changes() {
        let change = change?;
        pending_bytes += change.bytes();
        pending.push(change);
        if pending_bytes >= BATCH_BYTES {
            pending_bytes = 0;
            write_batch(std::mem::take(&mut pending))?;
        }
    }
    write_batch(pending)
}
