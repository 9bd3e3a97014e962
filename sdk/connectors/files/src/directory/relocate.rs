//! Moves a directory's position for an operator, and measures its lag. Blocks.

use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use ratified_runtime::{
    Cause,
    job::{Relocate, Relocation, SourceProgress},
    spi::LagProbe,
};

use super::{
    DirectoryPosition,
    finished::{self, Found},
    index::Index,
    listing::Selection,
    position::{Current, State, hash},
    reader::DirectoryReader,
    settings::Settings,
};
use crate::{
    FileSourceError,
    records::{decode::Format, thread::FileThread},
};

/// The lag of a bucket comes from the reader's listing, unless the reader is this late with the next.
const LISTING_GRACE: Duration = Duration::from_secs(60);

/// Whether a read failed because of one file's content or permissions.
pub(crate) fn is_bad_file(error: &Cause) -> bool {
    error.as_error().downcast_ref().is_some_and(FileSourceError::is_of_one_file)
}

pub(crate) fn relocate<T: Send + 'static>(
    settings: &Settings,
    format: &Format<T>,
    request: &Relocate,
    committed: Option<DirectoryPosition>,
) -> Result<Option<Relocation<DirectoryPosition>>, FileSourceError> {
    let settings = Settings { sets_aside: false, ..settings.clone() };
    let open = |position| DirectoryReader::open(settings.clone(), format.clone(), position);
    let from = committed.clone().unwrap_or_default();
    let (file, effect, error) = match request {
        Relocate::Start => return Ok(committed.map(|_| Relocation::back(None, "reads all files again"))),
        Relocate::End => {
            let mut reader = open(from)?;
            let is_partial = reader.position.current.as_ref().is_some_and(|file| file.at.offset < file.length);
            let files = usize::from(is_partial && !reader.is_bucket()) + pass_all(&mut reader, |_| true)?.0;
            return Ok((files > 0)
                .then(|| Relocation::forward(reader.position, format!("skips the unread records of {files} files"))));
        }
        Relocate::Time(time) => {
            let mut reader = open(DirectoryPosition::default())?;
            let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
            let (older, newer) = pass_all(&mut reader, |modified| u128::from(modified) < since.as_nanos())?;
            let effect =
                format!("reads the {newer} files modified since then from their start, and skips {older} older ones");
            return Ok(Some(Relocation::back(reader.position, effect)));
        }
        Relocate::PastLoss => {
            let is_lost = open(from.clone())?.has_lost_current();
            let Some(file) = from.current.as_ref().filter(|_| is_lost) else { return Ok(None) };
            (file.clone(), format!("gives up the removed file {} after line {}", file.name, file.at.lines), None)
        }
        Relocate::PastFailure => {
            let Some((file, error)) = first_failure(open(from.clone())?)? else { return Ok(None) };
            let name = &file.name;
            let line = file.at.lines;
            let effect = match error {
                FileSourceError::Grown { .. } => format!("continues {name} after line {line}: {error}"),
                _ => format!("sets {name} aside after line {line}, until it changes: {error}"),
            };
            (file, effect, Some(error))
        }
        // A directory has no line numbers, and no next file to choose.
        _ => return Ok(None),
    };
    let mut reader = open(from)?;
    if *request == Relocate::PastFailure && reader.position.current.is_none() {
        // The file may have inherited its position from another name.
        reader.list_settled()?;
    }
    reader.set_aside(&file, *request == Relocate::PastLoss, error.as_ref())?;
    Ok(Some(Relocation::forward(reader.position, effect)))
}

fn first_failure<T: Send + 'static>(
    mut reader: DirectoryReader<T>,
) -> Result<Option<(Current, FileSourceError)>, FileSourceError> {
    // A visit may find a file overwritten, which the listing after it reports.
    for _ in 0..2 {
        if let Some(failure) = reader.pass_queue()? {
            return Ok(Some(failure).filter(|(_, error)| error.is_of_one_file()));
        }
        reader.list_settled()?;
    }
    reader.pass_queue()
}

/// Takes the files with these modification times as read, also those that fail. Returns their number, and that of the
/// others.
fn pass_all<T: Send + 'static>(
    reader: &mut DirectoryReader<T>,
    is_passed: impl Fn(u64) -> bool,
) -> Result<(usize, usize), FileSourceError> {
    if reader.is_bucket() {
        return reader.pass_listed(is_passed);
    }
    let mut counts = Vec::new();
    for round in 0..3 {
        if round > 0 {
            reader.list_settled()?;
            let listed = reader.queue.len();
            reader.queue.retain(|file| is_passed(file.traits.modified));
            counts.push((reader.queue.len(), listed - reader.queue.len()));
        }
        while let Some((file, error)) = reader.pass_queue()? {
            reader.set_aside(&file, matches!(error, FileSourceError::Removed { .. }), None)?;
        }
    }
    Ok(counts.first().copied().unwrap_or_default())
}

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
            if current.is_some() || entry.is_none_or(|entry| !settings.is_unchanged(entry, finished::stamp(metadata))) {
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
