//! Visits the new and changed files of a directory, one at a time. Blocks.

use std::{
    collections::{BTreeSet, VecDeque},
    fs::{self, Metadata},
    io,
    time::{Duration, Instant},
};

use super::{
    Settings,
    finished::{self, Finished, identity, incomplete},
    index::Index,
    listing::Selection,
    position::{Current, DirectoryPosition, Entry, hash},
};
use crate::{
    connector::{Read, SourceProgress},
    connectors::file::source::{
        FilePosition, FileRecord, FileSourceError,
        cursor::fill,
        error::failed,
        input::{Input, Tail},
        typed::{Decoder, Format, resume},
        watched::Stamp,
    },
};

/// A read returns after this long among files without records, so that the job can checkpoint or stop.
const MAX_READ_TIME: Duration = Duration::from_millis(500);

/// One pass over the unread part of a file.
#[derive(Debug, Clone)]
struct Visit {
    start: Current,
    stamp: u64,
    /// The size on disk.
    size: u64,
    /// The file was modified recently, so its end may be incomplete.
    is_fresh: bool,
    outcome: Option<Entry>,
}

pub(super) struct DirectoryReader<T> {
    settings: Settings,
    format: Format<T>,
    selection: Selection,
    index: Index,
    pub(super) position: DirectoryPosition,
    /// The unacknowledged visits, numbered from `first_visit`. After a seek they are repeated exactly, whichever files
    /// have arrived or grown since.
    journal: VecDeque<Visit>,
    first_visit: u64,
    /// The finished files as of the end of the journal.
    finished: Finished,
    /// The names and sizes of the files to visit, last first.
    queue: Vec<(String, u64)>,
    /// Files whose last record was incomplete at their latest visit.
    unfinished: BTreeSet<String>,
    next_listing: Instant,
    decoder: Option<Decoder<T>>,
    total_bytes: u64,
    queued_bytes: u64,
    bytes_read: u64,
}

impl<T: 'static> DirectoryReader<T> {
    pub(super) fn open(
        settings: Settings,
        format: Format<T>,
        position: DirectoryPosition,
    ) -> Result<Self, FileSourceError> {
        let selection = Selection::new(&settings.path)?;
        let index = Index::of(&settings, &selection);
        let mut reader = Self {
            finished: Finished::new(index.load(&position.finished)?),
            first_visit: position.visits,
            settings,
            format,
            selection,
            index,
            position,
            journal: VecDeque::new(),
            queue: Vec::new(),
            unfinished: BTreeSet::new(),
            next_listing: Instant::now(),
            decoder: None,
            total_bytes: 0,
            queued_bytes: 0,
            bytes_read: 0,
        };
        reader.list()?;
        if reader.queue.is_empty() && reader.position == DirectoryPosition::default() {
            tracing::warn!(path = %reader.settings.path.display(), "no files match");
        }
        Ok(reader)
    }

    /// Returns false if the position lies outside the journal.
    pub(super) fn rewind(&mut self, to: &DirectoryPosition) -> bool {
        let is_same_file = to.visits == self.position.visits;
        let at = to.current.as_ref().filter(|_| is_same_file).map(|current| current.at);
        // If this fails, the next read opens the file again and reports why.
        self.decoder.take_if(|decoder| at.is_none_or(|at| resume(decoder, &at).is_err()));
        self.position = to.clone();
        let finished = self.journal.len() - usize::from(self.journal.back().is_some_and(|last| last.outcome.is_none()));
        (self.first_visit..=self.first_visit + finished as u64).contains(&to.visits)
    }

    pub(super) fn acknowledge(&mut self, visits: u64) {
        while self.first_visit < visits.min(self.position.visits) && self.journal.pop_front().is_some() {
            self.first_visit += 1;
        }
    }

    pub(super) fn progress(&self) -> SourceProgress {
        let unread =
            self.position.current.as_ref().zip(self.visit()).map_or(0, |(Current { at, length, .. }, visit)| {
                (u128::from(visit.size) * u128::from(length.saturating_sub(at.offset)) / u128::from(*length).max(1))
                    as u64
            });
        SourceProgress::default()
            .bytes_read(self.bytes_read)
            .total_bytes(self.total_bytes)
            .lag_bytes(self.queued_bytes + unread)
    }

    pub(super) fn read(&mut self, max_records: usize) -> Result<Read<FileRecord<T>>, FileSourceError> {
        let started = Instant::now();
        while started.elapsed() < MAX_READ_TIME {
            let Some(mut current) = self.next_file() else {
                if Instant::now() < self.next_listing {
                    break;
                }
                let is_waiting = self.list()?;
                if self.queue.is_empty() {
                    return Ok(if is_waiting || self.settings.tail.follow { Read::Idle } else { Read::End });
                }
                continue;
            };
            match self.read_file(&mut current, max_records.max(1)) {
                Ok(records) if records.is_empty() => {}
                Ok(records) => {
                    self.position.current = Some(current);
                    return Ok(Read::Records(records));
                }
                Err(FileSourceError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => {
                    self.check_removed(&current)?
                }
                Err(FileSourceError::Changed { path, at }) => {
                    return Err(FileSourceError::Replaced { path, lines: at.lines });
                }
                Err(error) => return Err(error),
            }
            self.finish(current)?;
        }
        Ok(Read::Idle)
    }

    /// The files that wait to be read, the first one last.
    pub(super) fn queue(&mut self) -> &mut Vec<(String, u64)> {
        &mut self.queue
    }

    /// Reads the current and the queued files without keeping their records. Stops at a file that fails, and returns it.
    pub(super) fn pass_queue(&mut self) -> Result<Option<(Current, FileSourceError)>, FileSourceError> {
        while let Some(mut current) = self.next_file() {
            let start = current.clone();
            loop {
                match self.read_file(&mut current, 4096) {
                    Ok(records) if records.is_empty() => break,
                    Ok(_) => {}
                    Err(FileSourceError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => break,
                    Err(error) => return Ok(Some((start, error))),
                }
            }
            self.finish(current)?;
        }
        Ok(None)
    }

    /// Takes a file as read in its present state. Once it changes, it is read again from `file.at`.
    pub(super) fn set_aside(&mut self, file: &Current) -> Result<(), FileSourceError> {
        let stamp = match fs::metadata(self.selection.root.join(&file.name)) {
            Ok(metadata) => finished::stamp(&metadata),
            Err(_) => file.identity.map_or(0, finished::removed),
        };
        self.index.add(&mut self.position.finished, Entry { name: hash(&file.name), stamp, end: file.at })?;
        self.position.current.take_if(|current| current.name == file.name);
        self.position.visits += 1;
        (self.first_visit, self.decoder) = (self.position.visits, None);
        self.journal.clear();
        Ok(())
    }

    fn slot(&self) -> usize {
        (self.position.visits - self.first_visit) as usize
    }

    fn visit(&self) -> Option<&Visit> {
        self.journal.get(self.slot())
    }

    fn next_file(&mut self) -> Option<Current> {
        self.position.current.clone().or_else(|| self.visit().map(|visit| visit.start.clone())).or_else(|| {
            let (name, size) = self.queue.pop()?;
            self.queued_bytes -= size;
            let (at, identity) = self.finished.get(&name).map(|entry| (entry.end, identity(entry.stamp))).unzip();
            Some(Current { name, at: at.unwrap_or_default(), length: 0, identity })
        })
    }

    /// Queues the new and changed files. Returns whether any other file has an incomplete end that may still be written.
    fn list(&mut self) -> Result<bool, FileSourceError> {
        let (mut queue, mut total_bytes, mut is_waiting) = (Vec::new(), 0, false);
        self.selection.list(self.settings.state_dir.as_deref(), |name, metadata| {
            total_bytes += metadata.len();
            let (stamp, is_fresh) = self.stamp(metadata);
            match self.finished.get(&name).map(|entry| entry.stamp) {
                _ if self.position.current.as_ref().is_some_and(|current| current.name == name) => {}
                Some(known) if known == stamp => {}
                Some(known) if known == incomplete(stamp) && is_fresh => is_waiting = true,
                _ => queue.push((name, metadata.len())),
            }
        })?;
        self.unfinished.retain(|name| {
            let exists = self.selection.root.join(name).exists();
            if !exists {
                tracing::warn!(file = name, "a file was removed before its last record was complete");
            }
            exists
        });
        queue.sort_unstable_by(|a, b| b.cmp(a));
        self.queued_bytes = queue.iter().map(|(_, size)| size).sum();
        (self.queue, self.total_bytes) = (queue, total_bytes);
        if is_waiting || self.settings.tail.follow {
            self.next_listing = Instant::now() + self.settings.poll_interval;
        }
        Ok(is_waiting)
    }

    fn stamp(&self, metadata: &Metadata) -> (u64, bool) {
        (finished::stamp(metadata), Stamp::of(metadata).age() < self.settings.settle_time)
    }

    fn read_file(&mut self, current: &mut Current, max: usize) -> Result<Vec<FileRecord<T>>, FileSourceError> {
        if self.visit().and_then(|visit| visit.outcome).is_some_and(|outcome| outcome.end == current.at) {
            return Ok(Vec::new());
        }
        let Some(mut decoder) = self.decoder.take().map_or_else(|| self.open_file(current), |open| Ok(Some(open)))?
        else {
            return Ok(Vec::new());
        };
        let (records, end) = fill(&mut decoder, current.at, max, |decoder, max, out| decoder.decode(max, out))?;
        self.bytes_read += end.offset.saturating_sub(current.at.offset);
        (current.at, self.decoder) = (end, Some(decoder));
        if let Some(Visit { start, .. }) = self.visit() {
            (current.length, current.identity) = (start.length, start.identity);
        }
        Ok(records)
    }

    /// `None` for a fresh file that is shorter than before, as while it is uploaded again.
    fn open_file(&mut self, current: &mut Current) -> Result<Option<Decoder<T>>, FileSourceError> {
        let path = self.selection.root.join(&current.name);
        // Taken before reading, so that any later write causes another visit.
        let metadata = fs::metadata(&path).map_err(failed(&path))?;
        let (stamp, is_fresh) =
            self.visit().map_or_else(|| self.stamp(&metadata), |visit| (visit.stamp, visit.is_fresh));
        let tail = Tail { follow: is_fresh, settle: Duration::ZERO, is_revisited: true, ..self.settings.tail };
        let mut decoder = (self.format)(Input::open(&path, tail)?)?;
        let length = decoder.input().length();
        if let Some(visit) = self.visit() {
            decoder.input().end_at(visit.outcome.map(|outcome| outcome.end.offset));
        } else {
            // The file may have been read further under another name.
            let offset = current.at.offset;
            for end in self.finished.ends(identity(stamp)).into_iter().filter(|end| end.offset > offset) {
                match resume(&mut (self.format)(Input::open(&path, tail)?)?, &end) {
                    Err(FileSourceError::Changed { .. }) => continue,
                    verified => verified?,
                }
                current.at = end;
                break;
            }
            let start = Current { length, identity: Some(identity(stamp)), ..current.clone() };
            self.journal.push_back(Visit { start, stamp, size: metadata.len(), is_fresh, outcome: None });
            if is_fresh && length < current.at.offset {
                return Ok(None);
            }
        }
        if current.at.offset > 0 {
            resume(&mut decoder, &current.at)?;
        }
        Ok(Some(decoder))
    }

    fn check_removed(&self, current: &Current) -> Result<(), FileSourceError> {
        let (path, lines) = (self.selection.root.join(&current.name), current.at.lines);
        let (position, is_partial) = (format!("{}:{lines}", current.name), current.at.offset < current.length);
        if is_partial && self.settings.accepted_loss.as_ref() != Some(&position) {
            return Err(FileSourceError::Removed { path, position });
        }
        if is_partial || current.at == FilePosition::default() {
            tracing::warn!(path = %path.display(), lines, "a file was removed before it was read to its end");
        }
        Ok(())
    }

    fn finish(&mut self, current: Current) -> Result<(), FileSourceError> {
        let (slot, name, end) = (self.slot(), hash(&current.name), current.at);
        let is_whole = self.decoder.take().is_some_and(|mut decoder| decoder.input().is_exhausted());
        if slot == self.journal.len() {
            let stamp = current.identity.map_or(0, finished::removed);
            self.journal.push_back(Visit { start: current, stamp, size: 0, is_fresh: false, outcome: None });
        }
        let Some(visit) = self.journal.get_mut(slot) else { return Ok(()) };
        let entry = *visit.outcome.get_or_insert_with(|| {
            // Without records, the header of a fresh file has not been validated yet.
            let is_final = !visit.is_fresh || (is_whole && end.offset > 0);
            if is_final && !is_whole && self.settings.tail.require_line_end {
                tracing::warn!(
                    file = visit.start.name,
                    "the last record lacks a line end; leaving it until the file grows"
                );
            }
            if is_whole || visit.size == 0 {
                self.unfinished.remove(&visit.start.name);
            } else {
                self.unfinished.insert(visit.start.name.clone());
            }
            let entry = Entry { name, stamp: if is_final { visit.stamp } else { incomplete(visit.stamp) }, end };
            self.finished.insert(entry);
            entry
        });
        self.index.add(&mut self.position.finished, entry)?;
        (self.position.visits, self.position.current) = (self.position.visits + 1, None);
        Ok(())
    }
}
