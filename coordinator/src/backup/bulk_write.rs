//! Writing a store that is new.

use ratified_protocol::LoadNonce;
use uuid::Uuid;

use crate::store::{
    Batch, Change, Claim, EmbeddedStore, Store, StoreContents, StoreError,
    codec::{self, Meta},
};

/// Bytes that are written and synced at once.
const BATCH_BYTES: usize = 4 << 20;

/// Writes all of it to a store that was loaded and is empty; `wrote` is told how many records are durable by now.
pub(crate) fn write_contents(
    store: &mut EmbeddedStore,
    contents: StoreContents,
    wrote: &mut dyn FnMut(u64),
) -> Result<(), StoreError> {
    // Nobody else can have the store.
    let claim = Claim { loads: 0, nonce: LoadNonce::new(Uuid::nil()) };
    write_contents_after(store, claim, 0, contents, wrote)
}

/// Like [`write_contents`], for a claimed store whose batch numbers continue after `last_batch`.
pub(crate) fn write_contents_after(
    store: &mut dyn Store,
    claim: Claim,
    last_batch: u64,
    contents: StoreContents,
    wrote: &mut dyn FnMut(u64),
) -> Result<(), StoreError> {
    let uptime = contents.part.uptime;
    let (mut number, mut records, mut bytes, mut changes) = (last_batch, 0, 0, Vec::new());
    let mut write = |changes: &mut Vec<Change>| {
        number += 1;
        records += changes.len() as u64;
        for meta in [Meta::Batch(number), Meta::Uptime(uptime)] {
            changes.push(codec::encode_meta(&meta)?);
        }
        store.write(claim, Batch { number, changes: std::mem::take(changes), rewritten_since: None })?;
        store.sync()?;
        wrote(records);
        Ok::<_, StoreError>(())
    };
    for change in contents.into_changes() {
        let change = change?;
        bytes += change.bytes();
        changes.push(change);
        if bytes >= BATCH_BYTES {
            bytes = 0;
            write(&mut changes)?;
        }
    }
    write(&mut changes)
}
