//! Moves a directory's position for an operator, and measures its lag. Blocks.

use std::{fs, time::SystemTime};

use async_trait::async_trait;

use super::{
    DirectoryPosition, Settings, finished, index::Index, listing::Selection, position::hash, reader::DirectoryReader,
};
use crate::{
    connectors::file::source::{FileSourceError, thread::FileThread, typed::Format},
    error::Cause,
    job::{LagProbe, Relocate, Relocation, SourceProgress},
};

/// Whether a read failed because of one file's content or permissions.
pub(super) fn is_bad_file(error: &Cause) -> bool {
    let is_of_file =
        |error: &FileSourceError| !matches!(error, FileSourceError::Index { .. } | FileSourceError::Interrupted { .. });
    !error.is_temporary() && !error.is_lost() && error.as_error().downcast_ref().is_some_and(is_of_file)
}

pub(super) fn relocate<T: 'static>(
    settings: &Settings,
    format: &Format<T>,
    request: &Relocate,
    committed: Option<DirectoryPosition>,
) -> Result<Option<Relocation<DirectoryPosition>>, FileSourceError> {
    let open = |position| DirectoryReader::open(settings.clone(), format.clone(), position);
    let (root, from) = (Selection::new(&settings.path)?.root, committed.clone().unwrap_or_default());
    let (file, effect) = match request {
        Relocate::Start => return Ok(committed.map(|_| Relocation::back(None, "reads all files again"))),
        Relocate::End => {
            let (position, files) = pass_all(open(from)?)?;
            return Ok((files > 0)
                .then(|| Relocation::forward(position, format!("skips the unread records of {files} files"))));
        }
        Relocate::Time(time) => return since(open(DirectoryPosition::default())?, &root, *time).map(Some),
        Relocate::PastLoss => {
            let is_lost =
                |file: &&super::position::Current| file.at.offset < file.length && !root.join(&file.name).exists();
            let Some(file) = from.current.as_ref().filter(is_lost) else { return Ok(None) };
            (file.clone(), format!("gives up the removed file {} after line {}", file.name, file.at.lines))
        }
        Relocate::PastFailure => {
            let Some((file, error)) = open(from.clone())?.pass_queue()? else { return Ok(None) };
            let effect = format!("sets {} aside after line {}, until it changes: {error}", file.name, file.at.lines);
            (file, effect)
        }
        Relocate::At(_) => return Ok(None),
    };
    let mut reader = open(from)?;
    reader.set_aside(&file)?;
    Ok(Some(Relocation::forward(reader.position, effect)))
}

/// Takes all queued files as read, also those that fail. Returns the position and their number.
fn pass_all<T: 'static>(mut reader: DirectoryReader<T>) -> Result<(DirectoryPosition, usize), FileSourceError> {
    let files = reader.queue().len() + usize::from(reader.position.current.is_some());
    while let Some((file, _)) = reader.pass_queue()? {
        reader.set_aside(&file)?;
    }
    Ok((reader.position, files))
}

fn since<T: 'static>(
    mut reader: DirectoryReader<T>,
    root: &std::path::Path,
    time: SystemTime,
) -> Result<Relocation<DirectoryPosition>, FileSourceError> {
    let all = reader.queue().len();
    reader
        .queue()
        .retain(|(name, _)| fs::metadata(root.join(name)).and_then(|file| file.modified()).is_ok_and(|at| at < time));
    let (position, older) = pass_all(reader)?;
    Ok(Relocation::back(
        position,
        format!("reads the {} files modified since then from their start, and skips {older} older ones", all - older),
    ))
}

pub(super) struct DirectoryLag(pub(super) Settings);

#[async_trait]
impl LagProbe<DirectoryPosition> for DirectoryLag {
    async fn lag(&self, committed: Option<&DirectoryPosition>) -> Result<SourceProgress, Cause> {
        let (settings, position) = (self.0.clone(), committed.cloned().unwrap_or_default());
        let bytes = FileThread::default().run(move || unread_bytes(&settings, &position)).await?;
        Ok(SourceProgress::default().lag_bytes(bytes))
    }
}

fn unread_bytes(settings: &Settings, position: &DirectoryPosition) -> Result<u64, FileSourceError> {
    let selection = Selection::new(&settings.path)?;
    let (entries, mut bytes) = (Index::of(settings, &selection).load(&position.finished)?, 0);
    selection.list(settings.state_dir.as_deref(), |name, metadata| {
        let entry = entries.get(&hash(&name));
        let current = position.current.as_ref().filter(|current| current.name == name);
        if current.is_some() || entry.is_none_or(|entry| entry.stamp != finished::stamp(metadata)) {
            let read = current.map(|current| current.at).or(entry.map(|entry| entry.end)).unwrap_or_default();
            bytes += metadata.len().saturating_sub(read.offset);
        }
    })?;
    Ok(bytes)
}
