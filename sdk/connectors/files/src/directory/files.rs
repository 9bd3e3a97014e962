//! Lists, opens and compares the files of a directory. Blocks. A *tag* is a 32-bit hash. `settings.own` describes the
//! job: its own files, which listings omit, and whether its sink is idempotent, so that repeats are harmless.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    fs, io,
    path::PathBuf,
    time::Duration,
};

use super::{
    Result,
    bucket::objects::Objects,
    finished::{Diff, Finished},
    found::{Found, identity, incomplete, tag},
    listing::{ListedFile, Selection},
    position::{Current, DirectoryPosition, Entry, State, hash},
    rewrite::{Content, OnRewrite},
    settings::Settings,
};
use crate::{
    FilePosition, FileSourceError,
    bytes::{input::Input, read_options::ReadOptions},
    error::failed,
    records::{
        decode::{Decoder, Demand, Format, first_records},
        record::FileRecord,
    },
    rotation::names as rotated,
};

pub(crate) struct Files<T> {
    pub(super) settings: Settings,
    pub(super) selection: Selection,
    format: Format<T>,
    /// Set if the files are objects in a bucket.
    pub(crate) objects: Option<Objects>,
}

/// The files that a listing has.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    /// The selected files, and those that were read.
    Input,
    /// Also the other files beside them, among which a rotated one may be.
    Wide,
}

/// Whether a file is a copy of the start of another.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Likeness {
    Copy,
    Different,
    /// One of them changed during the comparison, as at the end of a compression.
    Unknown,
}

#[derive(Clone, Copy)]
pub(super) struct Outline {
    /// The length of the file's text.
    pub(super) length: u64,
    /// The tag of its [first record](first_record).
    pub(super) first: u32,
}

impl<T: Send + 'static> Files<T> {
    pub(crate) fn new(settings: Settings, format: Format<T>) -> Result<Self> {
        let selection = Selection::of(&settings)?;
        let objects = settings.bucket.clone().map(|client| Objects::new(client, &selection.root, settings.clone()));
        Ok(Self { selection, settings, format, objects })
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.objects.as_ref().map_or(&self.selection.root, |objects| &objects.root).join(name)
    }

    /// Lists the files, and compares them with the finished ones.
    pub(super) fn diff(&self, finished: &Finished, scope: Scope) -> Result<Diff> {
        if let Some(objects) = &self.objects {
            return Ok(objects.diff(finished)?.0);
        }
        let mut diff = Diff::default();
        let mut seen = HashSet::new();
        let is_wanted = |name: &str| scope == Scope::Wide || finished.get(name).is_some();
        let compare = |ListedFile { name, metadata, is_selected, relative }| {
            let known = finished.get(&name);
            let found = Found { relative, ..Found::new(name, &metadata, self.settings.settle_time(), is_selected) };
            seen.extend(known.map(|known| known.name));
            diff.total_bytes += if is_selected || known.is_some() { found.size } else { 0 };
            // An `incomplete` stamp marks a file that needs another visit once it has settled.
            let is_settling = known.is_some_and(|known| known.stamp == incomplete(found.stamp) && found.is_fresh);
            diff.is_settling |= is_settling;
            match known {
                Some(known) if is_settling || self.settings.is_unchanged(&known, found.stamp) => {
                    if known.state == State::Incomplete {
                        diff.incomplete.push(found.name);
                    }
                }
                _ => diff.changed.push(found),
            }
        };
        self.selection.list(&self.settings.own, is_wanted, compare)?;
        diff.absent = match self.settings.only {
            None => finished.absent(&seen),
            Some(_) => self.former_forms(&diff.changed, finished), // `only` lists just the named files.
        };
        diff.absent.sort_unstable_by_key(|entry| (entry.traits.modified, entry.name));
        Ok(diff)
    }

    /// Like [`diff`](Self::diff), as if no file had been read.
    pub(super) fn list(&self, scope: Scope) -> Result<Vec<Found>> {
        Ok(self.diff(&Finished::default(), scope)?.changed)
    }

    /// The finished files that are gone, and that these may be the compressed, unpacked or rotated forms of.
    fn former_forms(&self, files: &[Found], finished: &Finished) -> Vec<Entry> {
        let mut names = BTreeSet::new();
        for Found { name, .. } in files {
            names.extend(rotated::origins(name).map(str::to_owned).chain(rotated::archives(name)));
            names.extend(rotated::infixed_logs(name).into_iter().map(|(log, _)| log));
        }
        names.iter().filter_map(|name| finished.get(name).filter(|_| !self.path(name).exists())).collect()
    }

    pub(super) fn stat(&self, name: &str) -> Result<Option<Found>> {
        if let Some(objects) = &self.objects {
            return objects.listed(name);
        }
        let path = self.path(name);
        let is_selected = self.selection.selects_file(name);
        match fs::metadata(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(failed(&path)(error)),
            Ok(metadata) if !metadata.is_file() => Ok(None),
            Ok(metadata) => Ok(Some(Found::new(name.to_owned(), &metadata, self.settings.settle_time(), is_selected))),
        }
    }

    /// A fresh file is opened with `follow`, so that a last line without a line end is left for a later visit.
    pub(crate) fn input(&self, name: &str, is_fresh: bool) -> Result<Input> {
        // If the path names one binary file and the job does not follow it, an incomplete file must be an error. As a
        // fresh file it would be left for later, and the job would end as if it had loaded it.
        let Settings { options, path, .. } = &self.settings;
        let must_be_complete = || options.binary.is_some() && !options.follow && path.is_file();
        let follow = is_fresh && !must_be_complete();
        let options = ReadOptions { follow, settle: Duration::ZERO, is_revisited: true, ..*options };
        let mut input = match &self.objects {
            Some(objects) => objects.input(name, options)?,
            None => Input::open(&self.path(name), options)?,
        };
        // A complete archive has a known end, so its last line needs no line end even if the file is fresh.
        input.options.follow &= !input.is_compressed() || input.is_truncated();
        Ok(input)
    }

    /// Opens a file before its first record.
    pub(super) fn open(&self, name: &str, is_fresh: bool) -> Result<Decoder<T>> {
        (self.format)(self.input(name, is_fresh)?)
    }

    /// The first records of the newest file that was read before this position. If they cannot be read, the input may
    /// have changed since. The preview then fails only if the newest listed file fails too, and is otherwise empty.
    pub(crate) fn preview(&self, position: &DirectoryPosition, max: usize) -> Result<Vec<FileRecord<T>>> {
        let finished = position.finished.files.iter().map(|entry| (entry.name, entry.end));
        let current = position.current.iter().map(|current| (hash(&current.name), current.at));
        let ends: HashMap<_, _> = finished.chain(current).filter(|(_, end)| end.offset > 0).collect();
        let mut listed = self.list(Scope::Input)?;
        listed.sort_unstable_by_key(|file| file.traits.modified);
        let Some(newest) = listed.last() else { return Ok(Vec::new()) };
        let newest_read = listed.iter().rev().find_map(|file| Some((file, ends.get(&hash(&file.name))?)));
        let Some((file, end)) = newest_read else { return Ok(Vec::new()) };
        if let Ok(records) = self.open(&file.name, true).and_then(|decoder| first_records(decoder, end, max)) {
            return Ok(records);
        }
        let mut decoder = self.open(&newest.name, true)?;
        let start = decoder.input().position();
        Demand::rows(1).fill(&mut decoder, start).map(|_| Vec::new())
    }

    /// Whether a file starts with the bytes before a position. A last line that was continued since (`Grown`) still
    /// matches. An unreadable file does not match.
    pub(super) fn starts_with(&self, file: &Found, end: &FilePosition) -> Result<bool> {
        match self.input(&file.name, file.is_fresh).and_then(|mut input| input.seek(end)) {
            Ok(()) | Err(FileSourceError::Grown { .. }) => Ok(true),
            Err(error) if error.is_moved() || error.is_of_one_file() => Ok(false),
            Err(error) => Err(error),
        }
    }

    pub(super) fn likeness(&self, file: &Found, original: &Found) -> Result<Likeness> {
        let has_changed = match self.end(file) {
            Some(end) if self.starts_with(original, &end)? => return Ok(Likeness::Copy),
            Some(_) => self.has_left(original)?,
            None => self.stat(&file.name)?.is_none_or(|now| now.stamp != file.stamp),
        };
        Ok(if has_changed { Likeness::Unknown } else { Likeness::Different })
    }

    /// Whether a file has been moved, replaced or truncated since it was listed.
    pub(super) fn has_left(&self, file: &Found) -> Result<bool> {
        Ok(self.stat(&file.name)?.is_none_or(|now| !now.is(identity(file.stamp), file.traits) || now.size < file.size))
    }

    /// The end of a line that was taken as complete at this position, and has been continued since.
    pub(super) fn end_of_grown_line(&self, name: &str, at: &FilePosition) -> Option<FilePosition> {
        if at.offset == 0 {
            return None;
        }
        let mut input = self.input(name, false).ok()?;
        let Err(FileSourceError::Grown { .. }) = input.seek(at) else { return None };
        input.finish_line().ok()?
    }

    /// The end of a file's text, or `None` if it is unreadable.
    pub(super) fn end(&self, file: &Found) -> Option<FilePosition> {
        self.input(&file.name, file.is_fresh).and_then(|mut input| input.skip_all()).ok()
    }

    pub(super) fn first_line(&self, file: &Found) -> Option<u32> {
        self.open(&file.name, file.is_fresh).ok()?.input().first_line()
    }

    /// Describes a file as if it had this name.
    pub(super) fn outline(&self, file: &Found, name: &str) -> Result<Outline> {
        let mut decoder = self.open(&file.name, file.is_fresh)?;
        Ok(Outline { length: decoder.input().length(), first: first_record(name, decoder.input()) })
    }

    /// Compares a file, which has this outline, with the one that had its name.
    pub(super) fn content(&self, file: &Found, outline: Outline, old: &Entry) -> Result<Content> {
        let Outline { length, first } = outline;
        let starts_as_read = self.starts_with(file, &old.end)?;
        let is_harmless = starts_as_read || self.settings.own.is_sink_idempotent();
        let would_repeat = !is_harmless
            && match self.has_records_of(file, first, old) {
                // The error is reported when the file is visited.
                Err(error) if error.is_moved() || error.is_of_one_file() => false,
                found => found?,
            };
        Ok(Content { starts_as_read, length, first, would_repeat })
    }

    /// Whether a file has records of the one that had its name. The lines of a log recur, so only its first one counts.
    fn has_records_of(&self, file: &Found, first: u32, old: &Entry) -> Result<bool> {
        if (first != 0 && first == old.traits.first) || self.widens(file, old.traits.first) {
            return Ok(true);
        }
        if rotated::has_log_extension(&file.name) {
            return Ok(false);
        }
        // The sample has the checksums of some early records of the old file.
        old.traits.sample.is_in(self.open(&file.name, file.is_fresh)?.input())
    }

    /// Fails if a file that is about to be read in full is a copy of a larger one that was read.
    pub(super) fn check_not_copied(&self, file: &Found, start: &Current, finished: &Finished) -> Result<()> {
        let is_harmless = self.settings.on_rewrite == OnRewrite::ReadAgain || self.settings.own.is_sink_idempotent();
        let mut checksums = finished.checksums(start.length, start.traits.sample).peekable();
        if is_harmless || start.at.offset > 0 || checksums.peek().is_none() {
            return Ok(());
        }
        match self.end(file) {
            Some(end) if checksums.any(|checksum| checksum == end.crc32) => {
                Err(FileSourceError::Copied { path: self.path(&file.name), lines: end.lines })
            }
            _ => Ok(()),
        }
    }

    /// Whether the file's first record is the one of this tag with more columns.
    fn widens(&self, file: &Found, first: u32) -> bool {
        let Ok(mut decoder) = self.open(&file.name, file.is_fresh) else { return false };
        decoder.input().narrower_first_lines().into_iter().any(|line| record_tag(&file.name, Some(line)) == first)
    }
}

/// A tag that the generations of a log share if they start with the same record, and are all compressed or all not. It
/// is 0 if there is no record yet. The input must be before its first record.
pub(super) fn first_record(name: &str, input: &mut Input) -> u32 {
    record_tag(name, input.first_line())
}

pub(super) fn record_tag(name: &str, first_line: Option<u32>) -> u32 {
    let plain = rotated::uncompressed(name);
    let log = hash(rotated::logs(name).next().or(plain).unwrap_or(name)) ^ u128::from(plain.is_some());
    first_line.map_or(0, |line| tag([&log.to_le_bytes()[..], &line.to_le_bytes()].concat()))
}
