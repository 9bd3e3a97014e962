//! Moves a directory's position for an operator, and measures its lag. Blocks.

use std::time::SystemTime;

use ratified_runtime::{
    Cause,
    job::{Relocate, Relocation},
};

use super::{
    found::removed,
    journal::Journal,
    opening::unread,
    position::{Current, DirectoryPosition, Entry, State, Traits, hash},
    reader::DirectoryReader,
    settings::Settings,
};
use crate::{FileSourceError, records::decode::Format};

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

impl<T: Send + 'static> DirectoryReader<T> {
    /// Lists until no file moves meanwhile.
    fn list_settled(&mut self) -> Result<(), FileSourceError> {
        while self.list()? && self.queue.is_empty() {
            self.apply_entries()?;
        }
        self.apply_entries()
    }

    /// Reads the current and the queued files without keeping their records. Stops at a file that fails, and returns
    /// it.
    fn pass_queue(&mut self) -> Result<Option<(Current, FileSourceError)>, FileSourceError> {
        loop {
            let next = self.queue.last().map(|file| unread(file, &self.finished));
            let (start, mut result) = match self.next_file() {
                Ok(Some(current)) => (current, Ok(())),
                Ok(None) if self.queue.is_empty() => return Ok(None),
                Ok(None) => continue,
                Err(error) => {
                    return next
                        .filter(|_| error.is_of_one_file())
                        .map(|file| Some((file, error.clone())))
                        .ok_or(error);
                }
            };
            let visits = self.position.visits;
            let mut current = Some(start.clone());
            while let Some(file) = current.filter(|_| result.is_ok() && self.position.visits == visits) {
                result = self.advance(file, 4096).map(drop);
                current = self.position.current.clone();
            }
            if let Err(error) = result {
                return Ok(Some((start, error)));
            }
        }
    }

    /// Takes the objects with these modification times as read, without a download. Returns their number, and that of
    /// the others.
    fn pass_listed(&mut self, is_passed: impl Fn(u64) -> bool) -> Result<(usize, usize), FileSourceError> {
        let is_whole = |current: &Current| current.at.offset >= current.length;
        let current = self.position.current.clone();
        let mut passed = 0;
        if let Some(Current { name, at, traits, .. }) = &current {
            self.pass(Entry { name: hash(name), stamp: 0, end: *at, traits: *traits, state: State::Read })?;
        }
        let listed = self.files.survey(&self.finished, false)?.changed;
        let others = listed.iter().filter(|object| !is_passed(object.traits.modified)).count();
        for object in listed.iter().filter(|object| is_passed(object.traits.modified)) {
            let (end, first) =
                self.finished.last(&object.name).map(|old| (old.end, old.traits.first)).unwrap_or_default();
            let traits = Traits { first, ..object.traits };
            self.pass(Entry { name: hash(&object.name), stamp: object.stamp, end, traits, state: State::Read })?;
            passed += usize::from(current.as_ref().is_none_or(|current| current.name != object.name));
        }
        self.position.current = None;
        Ok((passed + usize::from(current.is_some_and(|current| !is_whole(&current))), others))
    }

    fn pass(&mut self, entry: Entry) -> Result<(), FileSourceError> {
        self.finished.insert(entry);
        self.index.add(&mut self.position.finished, entry)?;
        self.position.visits += 1;
        self.journal = Journal::starting_at(self.position.visits);
        self.decoder = None;
        Ok(())
    }

    /// Whether the rest of the current file is gone.
    fn has_lost_current(&mut self) -> bool {
        let current = self.position.current.clone();
        current.is_some_and(|current| matches!(self.advance(current, 1), Err(FileSourceError::Removed { .. })))
    }

    /// Takes a file as read in its present state. Once it changes, it is read again from `file.at`. A line that was
    /// continued after it had been read is passed instead.
    fn set_aside(
        &mut self,
        file: &Current,
        is_lost: bool,
        error: Option<&FileSourceError>,
    ) -> Result<(), FileSourceError> {
        self.apply_entries()?;
        let mut stamp = file.identity.map_or(0, removed);
        let mut traits = file.traits;
        let line_end = self.files.end_of_grown_line(&file.name, &file.at);
        if let Some(present) = self.files.stat(&file.name)?.filter(|_| !is_lost && line_end.is_none()) {
            let settings = &self.files.settings;
            stamp = error.map_or(present.stamp, |error| settings.stamp_after(error, present.stamp, file.at.lines));
            // The next delivery under this name is compared with the records that were read.
            let read = self.finished.last(&file.name).map_or(file.traits, |old| old.traits);
            traits = Traits { first: read.first, sample: read.sample, ..present.traits };
        }
        self.position.current.take_if(|current| current.name == file.name);
        self.pass(Entry { name: hash(&file.name), stamp, end: line_end.unwrap_or(file.at), traits, state: State::Read })
    }
}
