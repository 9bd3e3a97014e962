//! Follows one file through rotation.
//!
//! A position identifies its file by content. If the path no longer holds that content, reading continues in the
//! rotated file that does, and then in each newer one.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use ratified_runtime::author::escaped;

use super::{
    generations::{self, Generation, MAX_SEARCHES},
    names as rotated,
    names::Kinship,
};
use crate::{
    bytes::{input::Input, plain_file::Stamp, read_options::ReadOptions},
    error::{FileSourceError, failed},
    position::FilePosition,
    records::{
        decode::{Decode, Decoder, Demand, Format, Reader},
        record::FileRecord,
    },
};

pub(crate) const TRUNCATION_WARNING: &str = "the log was copied and truncated; lines written between the copy and the \
    truncation are lost unless they were read in time. Rotate by renaming instead";

/// A writer that has not reopened the log yet still appends to the rotated file.
const ROTATION_WAIT: Duration = Duration::from_secs(5);

/// Of the files with unrelated names, only the newest are searched for a position.
const MAX_UNRELATED: usize = 32;

/// How far the first file was read, once it has been rotated. A position before the first record can fit any file, so a
/// rewind to there finds the first file by this position instead.
pub(crate) type FirstFile = Arc<Mutex<Option<FilePosition>>>;

pub(crate) struct Log<T> {
    pub(crate) path: PathBuf,
    pub(crate) options: ReadOptions,
    pub(crate) format: Format<T>,
    pub(crate) first_file: FirstFile,
}

pub(crate) struct LogReader<T> {
    log: Arc<Log<T>>,
    file: Decoder<T>,
    /// The position before the file's first record.
    start: FilePosition,
    /// The hash of that record's line.
    first_line: Option<u32>,
    /// This rotated file was read to its end, so it may be removed.
    is_exhausted: bool,
    /// How well a rotated file's name matches the log's. A later generation must match at least as well.
    kinship: Kinship,
    /// The generation before this one, and its length when it was left.
    previous: Option<(fs::File, u64)>,
}

impl<T: Send + 'static> Log<T> {
    /// Opens the generation that holds this position, or the oldest one that was read.
    pub(crate) fn open(self, to: Option<FilePosition>) -> Result<Decoder<T>, FileSourceError> {
        let log = Arc::new(self);
        let first_file = *log.first_file();
        let mut reader = match to.or(first_file) {
            Some(at) => log.find(&at, None)?,
            None => log.reader(Input::open(&log.path, log.options)?)?,
        };
        if to.is_none() && first_file.is_some() {
            let start = reader.start;
            reader.file.resume(&start)?;
        }
        Ok(Box::new(reader))
    }

    fn first_file(&self) -> MutexGuard<'_, Option<FilePosition>> {
        self.first_file.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn reader(self: &Arc<Self>, input: Input) -> Result<LogReader<T>, FileSourceError> {
        let mut file = (self.format)(input)?;
        let start = file.input().position();
        let first_line = file.input().first_line();
        let log = self.clone();
        Ok(LogReader { log, file, start, first_line, is_exhausted: false, kinship: Kinship::Named, previous: None })
    }

    fn reader_at(self: &Arc<Self>, path: &Path, at: &FilePosition) -> Result<LogReader<T>, FileSourceError> {
        let mut reader = self.reader(Input::open(path, self.options)?)?;
        reader.file.resume(at).map(|()| reader)
    }

    /// Opens the file that has the bytes before `at`: the log, or else a generation, or else a file of any name.
    /// `first_line` recognizes a copy that is shorter than what was read from the original.
    fn find(self: &Arc<Self>, at: &FilePosition, first_line: Option<u32>) -> Result<LogReader<T>, FileSourceError> {
        let error = match self.reader_at(&self.path, at) {
            Err(error) if error.is_moved() && at.offset > 0 => error,
            found => return found,
        };
        let Ok(mut generations) = self.generations() else { return Err(error) };
        let open_at =
            |file: &Generation| Some(LogReader { kinship: file.kinship, ..self.reader_at(&file.path, at).ok()? });
        let mut found = generations.iter().rev().find_map(open_at);
        // A search can miss a file that moves meanwhile, so it is repeated while the listing changes.
        for _ in 1..MAX_SEARCHES {
            if found.is_some() {
                break;
            }
            let Some(changed) = self.generations().ok().filter(|now| *now != generations) else { break };
            generations = changed;
            found = generations.iter().rev().find_map(open_at);
        }
        // With `copytruncate`, the job may have read lines that were written after the copy.
        if found.is_none()
            && first_line.is_some()
            && let Some(newest) = generations.last()
            && let Ok(mut copy) = Input::open(&newest.path, self.options).and_then(|input| self.reader(input))
            && copy.first_line == first_line
            && copy.file.input().length() < at.offset
        {
            copy.file.input().skip_all()?;
            found = Some(LogReader { kinship: newest.kinship, ..copy });
        }
        // `is_log`: the file is declared to grow, or is named like a log.
        if found.is_none() && self.options.is_log(&self.path) {
            let others = generations::of_log(&self.path, &|_, kinship| kinship == Kinship::Unrelated);
            found = others.unwrap_or_default().iter().rev().take(MAX_UNRELATED).find_map(open_at);
        }
        let Some(mut found) = found else {
            if let Some(oldest) = generations.iter().find(|file| file.kinship == Kinship::Named) {
                let path = escaped(self.path.display());
                let oldest = escaped(oldest.path.display());
                tracing::warn!(%path, %oldest, "no rotated file has the lines that were read last. Starting over reads \
                    only the log itself, so load any unread rotated files separately");
            }
            return Err(error);
        };
        let rotated = found.file.input().facts().path.clone();
        // The match may be the backup of an edited file. Continuing from there would read the edited file in full.
        if self.options.is_edit(&self.path, &rotated) {
            return Err(error);
        }
        // A log that is older than its rotated file was not renamed.
        let created = |path: &Path| fs::metadata(path).and_then(|metadata| metadata.created()).ok();
        if !found.file.input().is_compressed() && created(&self.path).is_some_and(|log| Some(log) < created(&rotated)) {
            tracing::warn!(path = %escaped(self.path.display()), "{TRUNCATION_WARNING}");
        }
        Ok(found)
    }

    /// The files with related names, oldest first.
    pub(crate) fn generations(&self) -> io::Result<Vec<Generation>> {
        generations::of_log(&self.path, &|_, kinship| kinship < Kinship::Unrelated)
    }
}

impl<T: Send + 'static> LogReader<T> {
    fn is_rotated(&mut self) -> bool {
        self.file.input().path() != self.log.path
    }

    /// Reads from this generation, wherever it has moved.
    fn decode_here(&mut self, demand: Demand<'_, T>, out: &mut Vec<FileRecord<T>>) -> Result<(), FileSourceError> {
        let at = self.file.input().position();
        if self.first_line.is_none() {
            self.first_line = self.file.input().first_line();
        }
        match self.file.decode(demand, out) {
            Err(error) if error.is_moved() => match self.log.find(&at, self.first_line) {
                Ok(found) => *self = found,
                Err(_) if self.is_exhausted => return Ok(()),
                Err(_) => return Err(error),
            },
            done => return done,
        }
        self.log.first_file().get_or_insert(at);
        self.file.decode(demand, out)
    }

    /// The next generation that has a record, and that record. Until there is one, the writer may still append to this
    /// one.
    fn next_generation(&mut self) -> Result<Option<(Self, FileRecord<T>)>, FileSourceError> {
        let own = self.file.input().stamp();
        let name = self.file.input().path().to_string_lossy().into_owned();
        let is_generation = |path: &Path, kinship| {
            kinship == Kinship::Named
                || (kinship <= self.kinship && rotated::are_of_one_series(&name, &path.to_string_lossy()))
        };
        let listed = || generations::of_log(&self.log.path, &is_generation).map_err(failed(&self.log.path));
        let generations = listed()?;
        // This generation may have been compressed or removed.
        let index = generations.iter().position(|found| found.stamp.inode() == own.inode());
        let newer = match index {
            Some(index) => index + 1,
            None => generations.partition_point(|found| found.stamp.modified <= own.modified),
        };
        for path in generations.iter().skip(newer).map(|found| &found.path).chain([&self.log.path]) {
            let mut first = Vec::new();
            let opened = Input::open(path, self.log.options).and_then(|input| self.log.reader(input));
            match opened.and_then(|mut next| next.file.decode(Demand::rows(1), &mut first).map(|()| next)) {
                // Another rotation may have put a later generation under this path.
                _ if listed()? != generations => break,
                Ok(next) if !first.is_empty() => return Ok(first.pop().map(|record| (next, record))),
                Err(error) if !error.is_moved() => return Err(error),
                _ => {}
            }
        }
        Ok(None)
    }

    /// A position covers one file, so lines that reach the previous one late cannot be read.
    fn check_previous(&mut self) -> Result<(), FileSourceError> {
        let has_grown = |(file, length): &mut (fs::File, u64)| file.metadata().is_ok_and(|now| now.len() > *length);
        let Some((_, length)) = self.previous.take_if(has_grown) else { return Ok(()) };
        Err(failed(&self.log.path)(io::Error::other(format!(
            "the rotated file grew beyond {length} bytes after the job had left it, and those lines were not read; \
             copy them to the log. Read a log with several writers through DirectorySource"
        ))))
    }

    /// A rotated file will not be completed, so the rest of it is an unreadable record.
    fn take_fragment(&mut self, out: &mut Vec<FileRecord<T>>) -> Result<(), FileSourceError> {
        let input = self.file.input();
        if input.is_exhausted() {
            return Ok(());
        }
        let at = input.position();
        let length = input.length();
        let limit = input.end_at(Some(length));
        let line = input.take_line(crate::MAX_BAD_BYTES)?;
        input.end_at(limit);
        let reason = || Err("the line was incomplete when its file was rotated".to_owned());
        out.extend(line.map(|line| FileRecord::single(reason(), input, at.lines + 1, &line.text)));
        Ok(())
    }
}

impl<T: Send + 'static> Reader for LogReader<T> {
    fn input(&mut self) -> &mut Input {
        self.file.input()
    }
}

impl<T: Send + 'static> Decode<T> for LogReader<T> {
    fn decode(&mut self, demand: Demand<'_, T>, out: &mut Vec<FileRecord<T>>) -> Result<(), FileSourceError> {
        let before = out.len();
        self.decode_here(demand, out)?;
        if out.len() > before {
            return Ok(());
        }
        if !self.is_rotated() || (self.log.options.follow && self.file.input().stamp().age() < ROTATION_WAIT) {
            return self.check_previous();
        }
        self.is_exhausted = self.file.input().is_exhausted();
        let inode = self.file.input().stamp().inode();
        let Some((next, first)) = self.next_generation()? else { return Ok(()) };
        // The writer has moved on, so one more read gets the last of this generation.
        self.file.input().poll();
        self.decode_here(demand, out)?;
        if out.len() > before || self.file.input().stamp().inode() != inode {
            return Ok(());
        }
        self.take_fragment(out)?;
        if out.len() == before {
            let end = self.file.input().position();
            self.log.first_file().get_or_insert(end);
            let left = self.file.input();
            let is_same = |file: &fs::File| file.metadata().is_ok_and(|now| Stamp::of(&now).inode() == inode);
            let previous = fs::File::open(left.path()).ok().filter(is_same);
            *self = Self { previous: previous.map(|file| (file, left.stamp().length)), kinship: self.kinship, ..next };
            out.push(first);
        }
        Ok(())
    }

    fn resume(&mut self, to: &FilePosition) -> Result<(), FileSourceError> {
        let first_file = *self.log.first_file();
        if let Some(end) = first_file.filter(|_| to.offset <= self.start.offset) {
            *self = self.log.find(&end, None)?;
        }
        match self.file.resume(to) {
            Err(error) if error.is_moved() => self.log.find(to, None).map(|found| *self = found),
            done => done,
        }
    }
}
