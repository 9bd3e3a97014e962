//! Visits the new and changed files of a directory, one at a time. Blocks.
//!
//! Each visit goes into the journal before it returns a record. After a seek to an uncommitted position, the reader
//! repeats the journal before it takes another file from the queue, so that the records keep their order. A journal
//! step is a visit, or the entries of moved and removed files. `position.visits` is the number of the current step.

use std::{
    mem,
    time::{Duration, Instant},
};

use ratified_runtime::{
    author::escaped,
    job::{Read, SourceProgress},
    spi::BlockFormat,
};

use super::{
    Result,
    files::{Files, Scope},
    finished::Finished,
    found::{Found, incomplete},
    index::Index,
    journal::{Journal, Step, Visit},
    plan::{Plan, Planner},
    position::{Current, DirectoryPosition, Entry, State, hash},
    rewrite::OnRewrite,
    settings::Settings,
};
use crate::{
    FileSourceError,
    bytes::json_array::Arrays,
    records::{
        decode::{Decoder, Demand, Format},
        record::FileRecord,
    },
};

/// A read returns after this long among files without records, so that the job can checkpoint or stop.
const MAX_READ_TIME: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const MAX_NAMED_FILES: usize = 10;
const REMOVED_UNREAD: &str = "a file was removed or renamed before it was read";

pub(crate) struct DirectoryReader<T> {
    pub(super) files: Files<T>,
    pub(super) index: Index, // Adds entries to the position, which keeps the older ones in pages outside it.
    pub(crate) position: DirectoryPosition,
    pub(super) journal: Journal,
    /// The finished files as of the end of the journal.
    pub(super) finished: Finished,
    planner: Planner,
    /// The rest of the work from the last listing.
    pub(super) plan: Plan,
    next_listing: Instant,
    pub(super) decoder: Option<Decoder<T>>,
    /// A read of the current file has failed. It is repeated record by record, so that only the rest is set aside.
    is_stepping: bool,
    total_bytes: u64,
    queued_bytes: u64,
    bytes_read: u64,
    pub(crate) is_batched: bool, // A record may hold several rows.
    /// Set during a read that may encode its records.
    pub(crate) block_format: Option<BlockFormat<FileRecord<T>>>,
}

impl<T: Send + 'static> DirectoryReader<T> {
    pub(crate) fn open(mut settings: Settings, format: Format<T>, mut position: DirectoryPosition) -> Result<Self> {
        let is_first = position == DirectoryPosition::default();
        // A job that has begun to read a JSON array as one record must continue so. Only a new job splits by default.
        position.splits_arrays |= is_first && matches!(settings.options.arrays, Arrays::ByType { .. });
        if !position.splits_arrays {
            settings.options.arrays = settings.options.arrays.if_certain();
        }
        let files = Files::new(settings, format)?;
        let index = Index::of(&files.settings, &files.selection);
        index.check_durable(&files.settings)?;
        let finished = Finished::new(index.load(&position.finished)?);
        let diff = files.diff(&finished, Scope::Input)?;
        let mut journal = Journal::starting_at(position.visits);
        if diff.changed.is_empty() && is_first {
            tracing::warn!(path = %escaped(files.settings.path.display()), "no files match");
        }
        let others =
            diff.changed.iter().filter(|file| position.current.as_ref().is_none_or(|own| own.name != file.name));
        let queued_bytes = others.map(|file| file.size).sum();
        if let Some(start) = position.current.clone() {
            journal.push(Step::Visit(Visit::restored(start)));
        }
        Ok(Self {
            files,
            index,
            position,
            journal,
            finished,
            planner: Planner::default(),
            plan: Plan::default(),
            next_listing: Instant::now(),
            decoder: None,
            is_stepping: false,
            total_bytes: diff.total_bytes,
            queued_bytes,
            bytes_read: 0,
            is_batched: false,
            block_format: None,
        })
    }

    /// Moves to a position. Returns `false` if it lies outside the journal, and the caller must then open a new reader.
    pub(crate) fn rewind(&mut self, to: &DirectoryPosition) -> bool {
        let is_same_file = to.visits == self.position.visits;
        let at = to.current.as_ref().filter(|_| is_same_file).map(|current| current.at);
        // If this fails, the next read opens the file again and reports why.
        self.decoder.take_if(|decoder| at.is_none_or(|at| decoder.resume(&at).is_err()));
        self.position = DirectoryPosition { splits_arrays: self.position.splits_arrays, ..to.clone() };
        self.journal.covers(to.visits) && (to.current.is_none() || self.visit().is_some())
    }

    pub(crate) fn acknowledge(&mut self, visits: u64) {
        self.journal.forget_before(visits.min(self.position.visits));
    }

    pub(crate) fn progress(&self) -> SourceProgress {
        let current = self.position.current.as_ref().zip(self.visit());
        let unread = current.map_or(0, |(current, visit)| current.unread_share(visit.size));
        SourceProgress::default()
            .bytes_read(self.bytes_read)
            .total_bytes(self.total_bytes)
            .lag_bytes(self.queued_bytes + unread)
            .waiting_files(self.plan.waiting.len() as u64)
    }

    pub(crate) fn read(&mut self, max_records: usize) -> Result<Read<FileRecord<T>>> {
        let started = Instant::now();
        while started.elapsed() < MAX_READ_TIME {
            let Some(current) = self.next_file()? else {
                if !self.plan.queue.is_empty() {
                    continue;
                }
                if let Some(objects) = &self.files.objects {
                    objects.drop_downloads();
                }
                if Instant::now() < self.next_listing {
                    break;
                }
                if self.list()? {
                    continue;
                }
                return Ok(self.end());
            };
            let records = self.advance(current, max_records.max(1))?;
            if !records.is_empty() {
                return Ok(Read::Records(records));
            }
        }
        Ok(Read::Idle)
    }

    fn waits_for_input(&self) -> bool {
        self.files.settings.options.follow || (self.plan.is_settling && self.files.settings.settle_time.is_some())
    }

    fn end(&self) -> Read<FileRecord<T>> {
        if self.waits_for_input() {
            return Read::Idle;
        }
        if let Some(client) = &self.files.settings.bucket {
            client.forget_listing();
        }
        let settles = !self.files.settings.options.require_line_end;
        let also = if settles { ", or has been unchanged for the settle time" } else { "" };
        for file in self.plan.waiting.iter().take(MAX_NAMED_FILES) {
            tracing::warn!(file, "waiting for the rest of this file; a later run reads it once it is complete{also}");
        }
        Read::End
    }

    /// Queues the new and changed files. Returns whether there is anything to do. A plan `is_stale` if files moved
    /// during its listing, so that another must follow at once.
    pub(super) fn list(&mut self) -> Result<bool> {
        let mut plan = self.planner.plan(&self.files, &self.finished)?;
        let has_work = plan.is_stale || !plan.queue.is_empty() || !plan.entries.is_empty();
        if !plan.entries.is_empty() {
            plan.entries.iter().for_each(|entry| self.finished.insert(*entry));
            self.journal.push(Step::Entries(mem::take(&mut plan.entries)));
        }
        self.queued_bytes = plan.queue.iter().map(|file| file.size).sum();
        self.plan = plan;
        if !self.plan.is_stale {
            self.total_bytes = self.plan.total_bytes;
            let pause = self.files.settings.poll_interval.unwrap_or(POLL_INTERVAL);
            let next = self.plan.next_listing.unwrap_or_else(|| Instant::now() + pause);
            self.next_listing = if self.waits_for_input() { next } else { Instant::now() };
        }
        Ok(has_work)
    }

    fn visit(&self) -> Option<&Visit> {
        self.journal.visit(self.position.visits)
    }

    pub(super) fn apply_entries(&mut self) -> Result<()> {
        while let Some(Step::Entries(entries)) = self.journal.get(self.position.visits) {
            entries.iter().try_for_each(|entry| self.index.add(&mut self.position.finished, *entry))?;
            self.position.visits += 1;
        }
        Ok(())
    }

    /// Continues or repeats a visit, or starts the next. `None` also if the next file has moved since it was listed.
    pub(super) fn next_file(&mut self) -> Result<Option<Current>> {
        self.apply_entries()?;
        if let Some(objects) = self.files.objects.as_ref().filter(|_| self.decoder.is_none()) {
            objects.prefetch(self.journal.visits_from(self.position.visits), &self.plan.queue);
        }
        if let Some(current) = self.position.current.clone().or_else(|| Some(self.visit()?.start.clone())) {
            return Ok(Some(current));
        }
        let Some(file) = self.plan.queue.pop() else { return Ok(None) };
        self.queued_bytes -= file.size;
        let begun = match self.plan.visit_errors.remove(&file.name) {
            Some(error) => Err(error),
            None => self.files.begin(&file, &self.finished),
        };
        let visit = match begun {
            Ok(Some((visit, decoder))) => {
                self.decoder = Some(decoder);
                visit
            }
            Err(error) if error.is_of_one_file() && self.files.settings.sets_aside => {
                self.files.failed_visit(&file, &self.finished, &error)
            }
            Err(error) if !error.is_moved() => return Err(error),
            // The file has moved or changed since the listing. No visit has begun, so the next listing can decide.
            moved => {
                if matches!(moved, Err(FileSourceError::Changed { .. })) {
                    self.planner.overwritten.insert(file.name);
                } else if self.finished.last(&file.name).is_none() && self.files.stat(&file.name)?.is_none() {
                    tracing::warn!(file = file.name, "{REMOVED_UNREAD}");
                }
                // The rest of the listing may be out of order now.
                self.plan.queue = Vec::new();
                self.queued_bytes = 0;
                self.next_listing = Instant::now();
                return Ok(None);
            }
        };
        let current = visit.start.clone();
        self.journal.push(Step::Visit(visit));
        Ok(Some(current))
    }

    /// Reads a batch, or finishes the visit.
    pub(super) fn advance(&mut self, mut current: Current, max: usize) -> Result<Vec<FileRecord<T>>> {
        loop {
            let error = match self.read_file(&mut current, if self.is_stepping { 1 } else { max }) {
                Ok(records) if records.is_empty() => return self.finish(current),
                Ok(records) => {
                    self.position.set_current(Some(current));
                    return Ok(records);
                }
                Err(error) => error,
            };
            // The next round searches for a file that has moved.
            if error.is_moved() {
                continue;
            }
            let may_set_aside = error.is_of_one_file() && self.files.settings.sets_aside;
            let visit = self.journal.visit_mut(self.position.visits);
            // Records after this place may have been returned before a seek, and those must be repeated.
            let Some(visit) = visit.filter(|visit| may_set_aside && visit.reached == current.at) else {
                return Err(error);
            };
            if self.is_stepping {
                visit.fail(&error);
                visit.stamp = self.files.settings.stamp_after(&error, visit.stamp, current.at.lines);
            }
            self.is_stepping = true;
        }
    }

    /// Returns the visit's next records, and moves `current` past them. An empty result ends the visit.
    fn read_file(&mut self, current: &mut Current, max: usize) -> Result<Vec<FileRecord<T>>> {
        let Some(visit) = self.journal.visit_mut(self.position.visits) else { return Ok(Vec::new()) };
        // Size 0 marks a visit restored from a position. If it is at its end, the next listing handles any change.
        let is_complete = visit.size == 0 && current.at.offset >= current.length;
        if visit.reached == current.at && (is_complete || visit.outcome.is_some() || visit.failure.is_some()) {
            return Ok(Vec::new());
        }
        if self.decoder.is_none() {
            self.decoder = self.files.find(current, visit)?;
        }
        let Some(mut decoder) = self.decoder.take() else {
            let has_returned_more = visit.reached != current.at;
            return self.check_gone(current, has_returned_more).map(|()| Vec::new());
        };
        let demand = Demand { records: max, is_batched: self.is_batched, format: self.block_format.as_ref() };
        let decoded = decoder.input().decoded_bytes;
        let (records, end) = demand.fill(&mut decoder, current.at)?;
        self.bytes_read += end.offset.saturating_sub(current.at.offset) + (decoder.input().decoded_bytes - decoded);
        *current = Current { at: end, ..visit.start.clone() };
        self.decoder = Some(decoder);
        if end.offset >= visit.reached.offset {
            visit.reached = end;
        }
        Ok(records)
    }

    /// Called when no file has the visit's content. Fails if records are lost, and otherwise lets the visit end.
    /// `has_returned_more` means that records after `current` were returned before a seek, and cannot be repeated.
    fn check_gone(&self, current: &Current, has_returned_more: bool) -> Result<()> {
        let path = self.files.path(&current.name);
        let lines = current.at.lines;
        let settings = &self.files.settings;
        let is_same = |file: Found| file.is(current.identity.unwrap_or(0), current.traits);
        let is_same = self.files.objects.is_none() && self.files.stat(&current.name)?.is_some_and(is_same);
        if is_same && settings.on_rewrite != OnRewrite::ReadAgain {
            // The next listing waits for an upload that has started again, or reports the change.
            return if has_returned_more { Err(FileSourceError::Replaced { path, lines }) } else { Ok(()) };
        }
        if self.files.objects.is_none() && current.at.offset == 0 && !has_returned_more {
            // The next listing finds its successor, as for a file that has left before its visit.
            tracing::warn!(file = current.name, "{REMOVED_UNREAD}");
            return Ok(());
        }
        if current.at.offset < current.length {
            return Err(FileSourceError::Removed { path });
        }
        Ok(())
    }

    /// Ends the visit and stores its entry. Returns a dead letter if the unreadable rest of the file was set aside.
    fn finish(&mut self, current: Current) -> Result<Vec<FileRecord<T>>> {
        let is_whole = self.decoder.take().is_none_or(|mut decoder| decoder.input().is_exhausted());
        let Some(visit) = self.journal.visit_mut(self.position.visits) else { return Ok(Vec::new()) };
        // A visit that is repeated after a seek keeps its first outcome.
        let entry = *visit.outcome.get_or_insert_with(|| {
            // A fresh file needs another visit once it has settled if its last record is incomplete. So does one
            // without records, because its header has not been validated.
            let is_final = !visit.is_fresh || (is_whole && current.at.offset > 0) || visit.failure.is_some();
            let stamp = if is_final { visit.stamp } else { incomplete(visit.stamp) };
            let state = if is_whole { State::Read } else { State::Incomplete };
            let entry = Entry { name: hash(&current.name), stamp, end: current.at, traits: visit.start.traits, state };
            self.finished.insert(entry);
            entry
        });
        let dead_letter =
            |(line, why): &(u64, String)| FileRecord::set_aside(&self.files.path(&current.name), *line, why);
        let letters = visit.failure.iter().map(dead_letter).collect();
        self.index.add(&mut self.position.finished, entry)?;
        self.position.visits += 1;
        self.position.current = None;
        self.is_stepping = false;
        Ok(letters)
    }
}
