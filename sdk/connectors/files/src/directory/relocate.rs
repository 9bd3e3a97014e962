//! Moves a directory's position for an operator, as the commands `seek` and `skip` do. Blocks.
//!
//! To *pass* a file is to take it as read without returning its records. `position.visits` counts the finished steps,
//! so it changes when a file ends. An entry's `traits` tell its file from the next one under that name. Of
//! those, `first` is a hash of the first record, and `sample` has the checksums of a few other early records.

use std::time::SystemTime;

use ratified_runtime::job::{Relocate, Relocation};

use super::{
    Result,
    files::Scope,
    found::removed,
    journal::Journal,
    opening::unread,
    position::{Current, DirectoryPosition, Entry, State, Traits, hash},
    reader::DirectoryReader,
    settings::Settings,
};
use crate::{FileSourceError, records::decode::Format};

const BATCH_RECORDS: usize = 4096;

/// How many unread files were passed, and how many were left to be read.
struct Counts {
    passed: usize,
    left: usize,
}

pub(crate) fn relocate<T: Send + 'static>(
    settings: &Settings,
    format: &Format<T>,
    request: &Relocate,
    committed: Option<DirectoryPosition>,
) -> Result<Option<Relocation<DirectoryPosition>>> {
    let settings = Settings { sets_aside: false, ..settings.clone() }; // A bad file must surface as an error here.
    let open = |position| DirectoryReader::open(settings.clone(), format.clone(), position);
    let from = committed.clone().unwrap_or_default();
    match request {
        Relocate::Start => Ok(committed.map(|_| Relocation::back(None, "reads all files again"))),
        Relocate::End => {
            let mut reader = open(from)?;
            let is_partial = reader.position.current.as_ref().is_some_and(|file| file.at.offset < file.length);
            let Counts { passed, .. } = reader.pass_all(|_| true)?;
            let files = if is_partial { passed + 1 } else { passed };
            let effect = format!("skips the unread records of {files} files");
            Ok((files > 0).then(|| Relocation::forward(reader.position, effect)))
        }
        Relocate::Time(time) => {
            let mut reader = open(DirectoryPosition::default())?;
            let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
            let Counts { passed, left } = reader.pass_all(|modified| u128::from(modified) < since.as_nanos())?;
            let effect =
                format!("reads the {left} files modified since then from their start, and skips {passed} older ones");
            Ok(Some(Relocation::back(reader.position, effect)))
        }
        Relocate::PastLoss => {
            let is_lost = open(from.clone())?.has_lost_current();
            let Some(file) = from.current.clone().filter(|_| is_lost) else { return Ok(None) };
            let mut reader = open(from)?;
            reader.set_aside(&file, true, None)?;
            let effect = format!("gives up the removed file {} after line {}", file.name, file.at.lines);
            Ok(Some(Relocation::forward(reader.position, effect)))
        }
        Relocate::PastFailure => {
            let Some((file, error)) = open(from.clone())?.first_failure()? else { return Ok(None) };
            let mut reader = open(from)?;
            if reader.position.current.is_none() {
                // A listing stores the position that the file may have inherited from another name. It knows only the
                // finished files, so it must not run while one is partly read.
                reader.list_settled()?;
            }
            reader.set_aside(&file, false, Some(&error))?;
            let effect = match error {
                FileSourceError::Grown { .. } => format!("continues {} after line {}", file.name, file.at.lines),
                _ => format!("sets {} aside after line {}, until it changes", file.name, file.at.lines),
            };
            Ok(Some(Relocation::forward(reader.position, format!("{effect}: {error}"))))
        }
        // A directory has no line numbers, and no next file to choose.
        _ => Ok(None),
    }
}

impl<T: Send + 'static> DirectoryReader<T> {
    fn first_failure(mut self) -> Result<Option<(Current, FileSourceError)>> {
        // The passes read the current file, the listed files, and those that a visit has found overwritten, which only
        // the next listing reports. They ignore an error such as an outage, for which no file is to blame.
        for _ in 0..2 {
            if let Some((file, error)) = self.pass_queue()? {
                return Ok(error.is_of_one_file().then_some((file, error)));
            }
            self.list_settled()?;
        }
        Ok(self.pass_queue()?.filter(|(_, error)| error.is_of_one_file()))
    }

    /// Passes the current file, which is not counted, and those with these modification times, even if they fail.
    fn pass_all(&mut self, is_passed: impl Fn(u64) -> bool) -> Result<Counts> {
        if self.files.objects.is_some() {
            return self.pass_objects(is_passed);
        }
        self.pass_queue_and_failures()?;
        let counts = self.pass_listing(&is_passed)?;
        // A visit may find a file moved or overwritten, which only another listing explains.
        self.pass_listing(&is_passed)?;
        Ok(counts)
    }

    fn pass_listing(&mut self, is_passed: impl Fn(u64) -> bool) -> Result<Counts> {
        self.list_settled()?;
        let listed = self.plan.queue.len();
        self.plan.queue.retain(|file| is_passed(file.traits.modified));
        let passed = self.plan.queue.len();
        self.pass_queue_and_failures()?;
        Ok(Counts { passed, left: listed - passed })
    }

    fn pass_queue_and_failures(&mut self) -> Result<()> {
        while let Some((file, error)) = self.pass_queue()? {
            self.set_aside(&file, matches!(error, FileSourceError::Removed { .. }), None)?;
        }
        Ok(())
    }

    /// Lists until no file moves meanwhile. `list` returns whether there is work: a file to read, a listing to repeat,
    /// or entries that need no visit. `apply_entries` adds those to the position.
    fn list_settled(&mut self) -> Result<()> {
        while self.list()? && self.plan.queue.is_empty() {
            self.apply_entries()?;
        }
        self.apply_entries()
    }

    /// Passes the current and the queued files. Stops at a file that fails, and returns it.
    fn pass_queue(&mut self) -> Result<Option<(Current, FileSourceError)>> {
        loop {
            let next = self.plan.queue.last().map(|file| unread(file, &self.finished));
            let start = match self.next_file() {
                Ok(Some(start)) => start,
                Ok(None) if self.plan.queue.is_empty() => return Ok(None),
                Ok(None) => continue, // Not reached: `next_file` empties the queue if a file has moved.
                Err(error)
                    if error.is_of_one_file()
                        && let Some(file) = next =>
                {
                    return Ok(Some((file, error)));
                }
                Err(error) => return Err(error),
            };
            let visits = self.position.visits;
            let mut current = Some(start.clone());
            while self.position.visits == visits
                && let Some(file) = current
            {
                if let Err(error) = self.advance(file, BATCH_RECORDS) {
                    return Ok(Some((start, error)));
                }
                current = self.position.current.clone();
            }
        }
    }

    /// Like [`pass_all`](Self::pass_all). Objects need no download, because they are never appended to.
    fn pass_objects(&mut self, is_passed: impl Fn(u64) -> bool) -> Result<Counts> {
        let current = self.position.current.take();
        if let Some(Current { name, at, traits, .. }) = &current {
            // Stamp 0 matches no object, so the loop below finds this one changed.
            self.pass(Entry { name: hash(name), stamp: 0, end: *at, traits: *traits, state: State::Read })?;
        }
        let mut counts = Counts { passed: 0, left: 0 };
        for object in self.files.diff(&self.finished, Scope::Input)?.changed {
            if !is_passed(object.traits.modified) {
                counts.left += 1;
                continue;
            }
            let old = self.finished.last(&object.name);
            let (end, first) = old.map(|old| (old.end, old.traits.first)).unwrap_or_default();
            self.pass(Entry { stamp: object.stamp, ..object.entry(end, first) })?;
            if current.as_ref().is_none_or(|current| current.name != object.name) {
                counts.passed += 1;
            }
        }
        Ok(counts)
    }

    fn pass(&mut self, entry: Entry) -> Result<()> {
        self.finished.insert(entry);
        self.index.add(&mut self.position.finished, entry)?;
        self.position.visits += 1;
        self.journal = Journal::starting_at(self.position.visits);
        self.decoder = None;
        Ok(())
    }

    fn has_lost_current(&mut self) -> bool {
        let current = self.position.current.clone();
        current.is_some_and(|current| matches!(self.advance(current, 1), Err(FileSourceError::Removed { .. })))
    }

    /// Takes a file as read in its present state. Once it changes, it is read again from `file.at`. A line that was
    /// continued after it had been read is passed instead.
    fn set_aside(&mut self, file: &Current, is_lost: bool, error: Option<&FileSourceError>) -> Result<()> {
        self.apply_entries()?;
        // A lost file, or one with a continued line, keeps this stamp. It matches no file, and so forces another visit,
        // which reads the rest of a lost file if that is found again, or the lines after the continued one.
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
