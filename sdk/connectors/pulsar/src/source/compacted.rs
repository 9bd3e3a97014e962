//! Reads the *compacted ledger*, which has the newest message of each key even after the originals are deleted.
//!
//! A new job reads it first, up to the oldest original entry. `Cursor::compacted_to` stores that end.

use std::time::Duration;

use tokio::time::timeout;

use super::{position::Cursor, subscription::Subscription};
use crate::{
    error::Result,
    message::EntryId,
    wire::{Consumer, Entry},
};

/// After this much silence, the compacted ledger has probably ended.
const MAX_SILENCE: Duration = Duration::from_millis(300);

/// The end of the entries that only the compacted ledger still has, if there are any. `start` is the oldest position of
/// a subscription, which precedes them while the partition has no entry.
pub(super) async fn find_end(subscription: &Subscription, start: EntryId) -> Result<Option<EntryId>> {
    let Subscription { client, topic, name, .. } = subscription;
    let mut compacted = Consumer::compacted(client, topic, name, EntryId::EARLIEST).await?;
    let Some(first) = compacted.next_after(EntryId::EARLIEST).await? else { return Ok(None) };
    if first.id <= start {
        return Ok(Some(start));
    }
    let last = compacted.bounds().await?.last;
    let original = subscription.reader(EntryId::EARLIEST).await?.next_after(EntryId::EARLIEST).await?;
    let end = original.map_or(last, |original| original.id.previous());
    Ok((first.id <= end).then_some(end))
}

#[derive(Default)]
pub(super) struct CompactedReader(Option<Consumer>);

impl CompactedReader {
    /// The next entry up to `end`. A reader can be moved, so only a new one confirms that there is none.
    pub(super) async fn next(
        &mut self,
        subscription: &Subscription,
        cursor: Cursor,
        end: EntryId,
    ) -> Result<Option<Entry>> {
        // The first reader also repeats the chunks of incomplete messages. A later one finds them in memory.
        let mut after = Cursor { compacted_to: None, ..cursor }.oldest_needed().read_through();
        if let Some(reader) = &mut self.0 {
            let entry = timeout(MAX_SILENCE, reader.next()).await.ok().transpose()?;
            if entry.as_ref().is_some_and(|entry| entry.id <= end) {
                return Ok(entry);
            }
            after = cursor.read_through();
        }
        let Subscription { client, topic, name, .. } = subscription;
        let mut reader = Consumer::compacted(client, topic, name, after).await?;
        let entry = reader.next_after(after).await?.filter(|entry| entry.id <= end);
        self.0 = entry.is_some().then_some(reader);
        Ok(entry)
    }
}
