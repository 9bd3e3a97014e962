//! Start positions, and the positions of the commands `seek` and `accept`. Nothing here changes the broker.

use std::time::SystemTime;

use futures_util::future::try_join_all;
use ratified_runtime::job::{Relocate, Relocation};
use serde_json::Value;

use super::{
    position::{Cursor, PulsarPosition},
    subscription::Subscription,
};
use crate::{
    error::{Error, Result},
    message::{EntryId, unix_millis},
};

/// Where a new job starts. Partitions that are added later are read from their beginning.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum PulsarStart {
    /// At the oldest message.
    #[default]
    Earliest,
    /// After the newest message.
    Latest,
    /// At the first message that was published at or after this time.
    Time(SystemTime),
}

impl PulsarStart {
    pub(super) async fn cursors(self, subscriptions: &[Subscription]) -> Result<Vec<Cursor>> {
        try_join_all(subscriptions.iter().map(async |each| self.after(each).await.map(Cursor::new))).await
    }

    async fn after(self, subscription: &Subscription) -> Result<EntryId> {
        match self {
            Self::Earliest => Ok(EntryId::EARLIEST),
            // A reader that starts at the end counts the newest entry as acknowledged.
            Self::Latest => Ok(subscription.reader(EntryId::LATEST).await?.bounds().await?.acknowledged),
            Self::Time(time) => {
                // This creates a partition that the broker has deleted while it was idle.
                let _reader = subscription.reader(EntryId::LATEST).await?;
                let path = format!("messageid/{}", unix_millis(time));
                let first = subscription.client.admin.get(&subscription.topic, &path).await?;
                let part = |name| first.get(name).and_then(Value::as_i64).ok_or_else(|| Error::protocol(&first));
                Ok(EntryId(part("ledgerId")?, part("entryId")?.max(0)).previous())
            }
        }
    }
}

/// `empty` is the position of this topic without partitions.
pub(super) async fn relocate(
    subscriptions: &[Subscription],
    empty: PulsarPosition,
    request: &Relocate,
    committed: Option<&PulsarPosition>,
) -> Result<Option<Relocation<PulsarPosition>>> {
    let old = committed.filter(|old| old.topic == empty.topic).map(|old| old.partitions.as_slice()).unwrap_or_default();
    let cursors = |start: PulsarStart| start.cursors(subscriptions);
    let (partitions, effect) = match request {
        Relocate::Start => (cursors(PulsarStart::Earliest).await?, "continues at the oldest message".to_owned()),
        Relocate::End => (cursors(PulsarStart::Latest).await?, "skips all unread messages".to_owned()),
        Relocate::Time(time) => {
            (cursors(PulsarStart::Time(*time)).await?, "continues at the first message of that time".to_owned())
        }
        Relocate::At(text) => (at(text, old, &cursors(PulsarStart::Latest).await?)?, format!("continues at {text}")),
        Relocate::PastLoss => return past_loss(subscriptions, empty, old).await,
        _ => return Ok(None),
    };
    let repeats = partitions.iter().zip(old).any(|(new, old)| new != old && new.entry < old.entry);
    let position = PulsarPosition { partitions, ..empty };
    Ok(Some(if repeats {
        Relocation::back(position, effect + ", and repeats messages")
    } else {
        Relocation::forward(position, effect)
    }))
}

/// Parses `0=12:3,2=14:0`: for some partitions, the next entry to read.
fn at(text: &str, old: &[Cursor], ends: &[Cursor]) -> Result<Vec<Cursor>> {
    let mut cursors = old.to_vec();
    let count = ends.len();
    cursors.resize(count, Cursor::new(EntryId::EARLIEST));
    for part in text.split(',') {
        let (index, id) = part.trim().split_once('=').unwrap_or(("0", part));
        let invalid =
            || Error::Permanent(format!("{part:?} is not PARTITION=LEDGER:ENTRY with a partition below {count}"));
        let index: usize = index.parse().map_err(|_| invalid())?;
        let cursor = cursors.get_mut(index).ok_or_else(invalid)?;
        let end = ends.get(index).ok_or_else(invalid)?;
        let next = EntryId::parse(id).filter(|id| id.is_entry()).ok_or_else(invalid)?;
        if next.previous() > end.entry {
            return Err(Error::Permanent(format!(
                "{part:?} is after the partition's end, {}, and would skip future messages; correct it, or use `--to \
                 end`",
                end.entry.next()
            )));
        }
        *cursor = Cursor::new(next.previous());
    }
    Ok(cursors)
}

/// The position after the messages that the broker has lost, or `None` if it has lost none.
async fn past_loss(
    subscriptions: &[Subscription],
    empty: PulsarPosition,
    old: &[Cursor],
) -> Result<Option<Relocation<PulsarPosition>>> {
    let mut partitions = Vec::new();
    let mut lost = Vec::new();
    for (index, (subscription, cursor)) in subscriptions.iter().zip(old).enumerate() {
        partitions.push(match subscription.check_loss(cursor.oldest_needed(), None).await {
            Err(Error::Lost(_)) => {
                lost.push(index);
                // Another cluster may have lower ids. A rebuilt topic has newer messages under the ids that were read.
                let is_other = PulsarStart::Latest.after(subscription).await? < cursor.entry
                    || subscription.is_rebuilt(cursor.oldest_needed()).await?;
                match subscription.acknowledged().await? {
                    _ if is_other => Cursor::new(EntryId::EARLIEST),
                    // The cursor reads the compacted ledger, which has the newest message of each key, in place of the
                    // deleted entries up to `compacted_to`.
                    Some(end) if cursor.compacted_to.is_some() => Cursor { compacted_to: Some(end), ..*cursor },
                    _ => Cursor::new(cursor.entry),
                }
            }
            verified => verified.map(|_| *cursor)?,
        });
    }
    lost.extend(subscriptions.len()..old.len());
    let effect =
        format!("gives up the missing messages of partitions {lost:?}, and continues with the oldest unread ones");
    Ok((!lost.is_empty()).then(|| Relocation::forward(PulsarPosition { partitions, ..empty }, effect)))
}
