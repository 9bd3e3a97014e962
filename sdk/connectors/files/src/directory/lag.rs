//! Measures how many bytes of a directory or a bucket a committed position has not read.

use std::time::Duration;

use async_trait::async_trait;
use ratified_runtime::{Cause, job::SourceProgress, spi::LagProbe};

use super::{
    found::{Found, stamp},
    index::Index,
    listing::Selection,
    position::{DirectoryPosition, State, hash},
    settings::Settings,
};
use crate::{FileSourceError, records::thread::FileThread};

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

fn unread_bytes(settings: &Settings, position: &DirectoryPosition) -> Result<u64, FileSourceError> {
    let selection = Selection::of(settings)?;
    let entries = Index::of(settings, &selection).load(&position.finished)?;
    let mut bytes = 0;
    if let Some(client) = &settings.bucket {
        let unread = |object: &Found| match position.current.as_ref().filter(|current| current.name == object.name) {
            Some(current) => current.unread_share(object.size),
            None if entries
                .get(&hash(&object.name))
                .is_some_and(|entry| settings.is_unchanged(entry, object.stamp)) =>
            {
                0
            }
            None => object.size,
        };
        return Ok(client.listing(settings, LISTING_GRACE)?.objects.iter().map(unread).sum());
    }
    selection.list(
        &settings.own,
        |_| false,
        |name, metadata, _, _| {
            let entry = entries.get(&hash(&name)).filter(|entry| entry.state != State::Gone);
            let current = position.current.as_ref().filter(|current| current.name == name);
            if current.is_some() || entry.is_none_or(|entry| !settings.is_unchanged(entry, stamp(metadata))) {
                let read = current.map(|current| current.at).or(entry.map(|entry| entry.end)).unwrap_or_default();
                // The offsets of a binary file count rows.
                let read = match current.filter(|_| settings.tail.rows.is_some()) {
                    Some(current) => {
                        u128::from(metadata.len()) * u128::from(read.offset) / u128::from(current.length.max(1))
                    }
                    None if settings.tail.rows.is_some() => 0,
                    None => read.offset.into(),
                };
                bytes += metadata.len().saturating_sub(read as u64);
            }
        },
    )?;
    Ok(bytes)
}
