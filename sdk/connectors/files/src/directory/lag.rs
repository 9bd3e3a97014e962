//! Measures how many bytes of a directory or a bucket a committed position has not read.

use std::time::Duration;

use async_trait::async_trait;
use ratified_runtime::{Cause, job::SourceProgress, spi::LagProbe};

use super::{
    Result,
    found::{Found, stamp},
    index::Index,
    listing::{ListedFile, Selection},
    position::{DirectoryPosition, State, hash},
    settings::Settings,
};
use crate::records::thread::FileThread;

/// The lag of a bucket comes from the reader's listing, unless the reader is this late with the next.
const LISTING_GRACE: Duration = Duration::from_secs(60);

pub(crate) struct DirectoryLag(pub(crate) Settings);

#[async_trait]
impl LagProbe<DirectoryPosition> for DirectoryLag {
    async fn lag(&self, committed: Option<&DirectoryPosition>) -> Result<SourceProgress, Cause> {
        let settings = self.0.clone();
        let position = committed.cloned().unwrap_or_default();
        if settings.pages.is_some() {
            settings.fetch_pages(&position).await?;
        }
        let bytes = FileThread::default().run(move || unread_bytes(&settings, &position)).await?;
        Ok(SourceProgress::default().lag_bytes(bytes))
    }
}

fn unread_bytes(settings: &Settings, position: &DirectoryPosition) -> Result<u64> {
    let selection = Selection::of(settings)?;
    let entries = Index::of(settings, &selection).load(&position.finished)?;
    let current = |name: &str| position.current.as_ref().filter(|current| current.name == name);
    if let Some(client) = &settings.bucket {
        let unread = |object: &Found| match (current(&object.name), entries.get(&hash(&object.name))) {
            (Some(current), _) => current.unread_share(object.size),
            (None, Some(entry)) if settings.is_unchanged(entry, object.stamp) => 0,
            (None, _) => object.size,
        };
        return Ok(client.listing(settings, LISTING_GRACE)?.objects.iter().map(unread).sum());
    }
    // The offsets of a binary file count rows instead of bytes.
    let counts_rows = settings.options.binary.is_some();
    let mut bytes = 0;
    let add_unread = |ListedFile { name, metadata, .. }| {
        let size = metadata.len();
        let read = match (current(&name), entries.get(&hash(&name)).filter(|entry| entry.state != State::Gone)) {
            (Some(current), _) if counts_rows => {
                (u128::from(size) * u128::from(current.at.offset) / u128::from(current.length.max(1))) as u64
            }
            (Some(current), _) => current.at.offset,
            (None, Some(entry)) if settings.is_unchanged(entry, stamp(&metadata)) => size,
            (None, Some(entry)) if !counts_rows => entry.end.offset,
            (None, _) => 0,
        };
        bytes += size.saturating_sub(read);
    };
    selection.list(&settings.own, |_| false, add_unread)?;
    Ok(bytes)
}
