//! Moves the position in one file for an operator, as `seek` and `skip` do, and checks whether a range can be read
//! again. Blocks. A `Replacement` says whether the file now under the name has records of the one that was read: none
//! (`New`), none although that one was not read to its end (`Premature`), only its first ones (`Shortened`) or some
//! (`Overlapping`). `sample.leave()` forgets the sampled lines, and `note_replaced` remembers how far a file was read.

use std::{cmp::Ordering, path::PathBuf, sync::Arc};

use ratified_runtime::{
    Cause,
    job::{Relocate, Relocation},
    spi::{ChangedInput as _, LineSample, Replacement, Replay},
};

use crate::{
    bytes::{input::Input, read_options::ReadOptions},
    error::FileSourceError,
    position::FilePosition,
    records::decode::{Decoder, Demand, Format, fill},
    rotation::{
        follow::Log,
        replaced::{Comparison, compare},
        sampling::{UNREAD_LINES, sample_file},
    },
};

const MAX_BATCH: usize = 4096;

/// A copy of the settings of a [`FileSource`](crate::FileSource), which opens the file apart from the running reader.
pub(crate) struct FileView<T> {
    pub(crate) path: PathBuf,
    pub(crate) options: ReadOptions,
    pub(crate) format: Format<T>,
    /// Sampled lines of the file that was read, which show whether a replacement repeats it. A move updates them.
    pub(crate) sample: LineSample,
}

type Moved = Result<Option<Relocation<FilePosition>>, Cause>;

impl<T: Send + 'static> FileView<T> {
    pub(crate) fn relocate(&mut self, request: &Relocate, committed: Option<FilePosition>) -> Moved {
        let lines = match (request, committed) {
            (Relocate::Start, Some(at)) => return Ok(Some(self.start_over(&at))),
            (Relocate::Next, Some(at)) => return self.next_file(&at),
            (Relocate::PastLoss, Some(at)) => return self.past_change(&at),
            (Relocate::End, _) => u64::MAX,
            (Relocate::At(text), _) => text.parse::<u64>().ok().and_then(|line| line.checked_sub(1)).ok_or_else(|| {
                Cause::new(format!(
                    "{text:?} is not a position in a file; give the number of the next line to read, or start, end or \
                     next"
                ))
            })?,
            (Relocate::Time(_), _) => {
                return Err(Cause::new("the lines of a file have no time; give the number of the next line to read"));
            }
            // No position to move from, or nothing that could be passed over.
            _ => return Ok(None),
        };
        let to = self.move_after(lines)?;
        let done = committed.map_or(0, |committed| committed.lines);
        Ok(match to.lines.cmp(&done) {
            _ if Some(to) == committed => None,
            Ordering::Less => Some(Relocation::back(to, format!("repeats lines {} to {done}", to.lines + 1))),
            Ordering::Equal => Some(Relocation::forward(to, "takes the changed lines as read")),
            Ordering::Greater => Some(Relocation::forward(to, format!("skips lines {} to {}", done + 1, to.lines))),
        })
    }

    fn start_over(&mut self, at: &FilePosition) -> Relocation<FilePosition> {
        let replaced = self.replaced(at).ok().flatten().map(|compared| compared.replacement);
        if replaced.is_some() {
            self.leave_file(at);
        }
        self.sample.leave();
        let effect = format!("reads {} again from line 1", self.path.display());
        let mut moved = Relocation::back(None, effect);
        moved.repeats = !matches!(replaced, Some(Replacement::New | Replacement::Premature));
        moved
    }

    /// Moves to the start of the file that has replaced the one at `at`. Fails if that would lose records.
    fn next_file(&mut self, at: &FilePosition) -> Moved {
        let Some(Comparison { replacement, .. }) = self.replaced(at).map_err(FileSourceError::into_cause)? else {
            return Ok(None);
        };
        if matches!(replacement, Replacement::Premature | Replacement::Shortened) {
            let changed = FileSourceError::Changed { path: self.path.clone(), at: *at };
            return Err(changed.into_cause().with_replacement(replacement));
        }
        let mut moved = self.start_of_new_file(at, "")?;
        moved.repeats = replacement == Replacement::Overlapping;
        Ok(Some(moved))
    }

    /// Moves past the first `lines` of a changed file, which may have been read already. The old records seem to end at
    /// line `end`. With `is_earlier`, they were read from a file that had the name before the last one.
    fn past_change(&mut self, at: &FilePosition) -> Moved {
        let Ok(Some(Comparison { replacement, lines, end, is_earlier })) = self.replaced(at) else { return Ok(None) };
        self.sample.note_replaced(at.offset, at.crc32);
        match replacement {
            _ if is_earlier => {
                let path = self.path.display();
                let effect =
                    format!("takes the first {lines} lines of {path} as read, because they are an earlier delivery");
                let loss =
                    if replacement == Replacement::Premature { ", and gives up the rest of the last one" } else { "" };
                Ok(Some(Relocation::forward(self.move_after(lines)?, effect + loss)))
            }
            Replacement::New => self.start_of_new_file(at, "").map(Some),
            Replacement::Premature => {
                self.start_of_new_file(at, &format!(", and gives up the earlier one after line {}", at.lines)).map(Some)
            }
            Replacement::Overlapping | Replacement::Shortened | Replacement::Unknown => {
                let to = self.move_after(lines)?;
                let unread = match end {
                    None => ". They have another order, and any new records among them are left out".to_owned(),
                    Some(end) if end < to.lines => {
                        format!(". If those after line {end} are new, use `seek --to {}` instead", end + 1)
                    }
                    Some(end) if end > at.lines => format!(", nor the {} that were added", end - at.lines),
                    Some(_) => String::new(),
                };
                let lines = to.lines;
                let path = self.path.display();
                let effect =
                    format!("takes the first {lines} lines of {path} as read, and loads no change in them{unread}");
                Ok(Some(Relocation::forward(to, effect)))
            }
        }
    }

    fn leave_file(&mut self, at: &FilePosition) {
        self.sample.has_earlier_files = true;
        self.sample.note_replaced(at.offset, at.crc32);
    }

    fn start_of_new_file(&mut self, at: &FilePosition, loss: &str) -> Result<Relocation<FilePosition>, Cause> {
        let mut input = Input::open(&self.path, self.options).map_err(FileSourceError::into_cause)?;
        self.leave_file(at);
        self.sample.leave();
        // The job itself reports a file that it cannot read, such as one with another header.
        let sampled = match self.decoder() {
            Ok(mut decoder) => sample_file(&mut self.sample, decoder.input(), UNREAD_LINES),
            Err(_) => sample_file(&mut self.sample, &mut input, UNREAD_LINES),
        };
        self.sample.is_unread = sampled.is_ok() && !self.sample.lines.is_empty();
        let effect = format!("reads the new {} from its start{loss}", self.path.display());
        Ok(Relocation::forward(FilePosition::default(), effect))
    }

    fn move_after(&mut self, lines: u64) -> Result<FilePosition, Cause> {
        let to = self.after_lines(lines).map_err(FileSourceError::into_cause)?;
        if lines != u64::MAX && to.lines < lines {
            let path = self.path.display();
            return Err(Cause::new(format!("{path} has only {} lines; use `seek --to end`", to.lines)));
        }
        let mut decoder = self.decoder().map_err(FileSourceError::into_cause)?;
        sample_file(&mut self.sample, decoder.input(), to.lines).map_err(FileSourceError::into_cause)?;
        self.sample.length = decoder.input().text_length(&to);
        self.sample.is_unread = false;
        Ok(to)
    }

    pub(crate) fn decoder(&self) -> Result<Decoder<T>, FileSourceError> {
        (self.format)(Input::open(&self.path, self.options)?)
    }

    fn log(&self) -> Log<T> {
        Log { path: self.path.clone(), options: self.options, format: self.format.clone(), first_file: Arc::default() }
    }

    /// Compares the file with the one that was read up to `at`. `None` if reading can continue, even in a rotated file.
    fn replaced(&self, at: &FilePosition) -> Result<Option<Comparison>, FileSourceError> {
        match self.log().open(Some(*at)) {
            Err(FileSourceError::Changed { .. }) => self.compare(at).map(Some),
            opened => opened.and_then(|_| self.replaced_unread(at)),
        }
    }

    /// A position at the start fits every file, so only the sample shows that an unread file was replaced.
    pub(crate) fn replaced_unread(&self, at: &FilePosition) -> Result<Option<Comparison>, FileSourceError> {
        let compared = self.sample.is_unread.then(|| self.compare(at)).transpose()?;
        Ok(compared.filter(|compared| compared.replacement == Replacement::Premature))
    }

    fn file_of(&self, at: FilePosition) -> Result<PathBuf, FileSourceError> {
        Ok(self.log().open(Some(at))?.input().path().to_owned())
    }

    pub(crate) fn compare(&self, at: &FilePosition) -> Result<Comparison, FileSourceError> {
        compare(&self.path, self.options, &self.sample, at)
    }

    pub(crate) fn can_replay(&self, from: Option<FilePosition>, to: FilePosition) -> Result<Replay, FileSourceError> {
        let path = self.path.display();
        let is_present = |opened: Result<(), FileSourceError>| match opened {
            Err(error) if error.is_moved() => Ok(false), // The path has lost the content that was read.
            Err(FileSourceError::Grown { .. }) => Ok(true), // Only its unterminated last line was extended.
            opened => opened.map(|()| true),
        };
        let is_whole = match from {
            Some(from) => is_present([from, to].into_iter().try_for_each(|at| self.log().open(Some(at)).map(drop)))?,
            // A new start does not read rotated files.
            None => is_present(Input::open(&self.path, self.options).and_then(|mut input| input.seek(&to)))?,
        };
        Ok(match from {
            _ if !is_whole => Replay::Gone(format!("the earlier content of {path}")),
            // The positions are in different rotated files, and one between the two may have been removed.
            Some(from) if self.file_of(from)? != self.file_of(to)? => Replay::Unknown,
            None if self.sample.has_earlier_files => Replay::Gone(format!("the earlier files named {path}")),
            None if self.log().generations().is_ok_and(|rotated| !rotated.is_empty()) => Replay::Unknown,
            _ => Replay::Complete,
        })
    }

    /// The end of the record that contains this line, or of the file.
    fn after_lines(&self, lines: u64) -> Result<FilePosition, FileSourceError> {
        let mut decoder = self.decoder()?;
        let mut at = decoder.input().position();
        while at.lines < lines {
            // A record may span lines, and blank lines are no records, so a batch could pass the target.
            let max = if lines == u64::MAX { MAX_BATCH } else { 1 };
            match fill(&mut decoder, at, max, |decoder, max, out| decoder.decode(Demand::rows(max), out)) {
                Ok((records, _)) if records.is_empty() => break,
                // Blank lines before the record that passes the target are no part of it.
                Ok((_, end))
                    if end.lines > lines
                        && let (target, true) = self.after_raw_lines(&at, lines)? =>
                {
                    return Ok(target);
                }
                Ok((_, end)) => at = end,
                // The operator may want to get past the very record that cannot be framed.
                Err(_) => return self.after_raw_lines(&at, lines).map(|(end, _)| end),
            }
        }
        Ok(at)
    }

    /// The end of this line, whatever the format, and whether all lines up to it are blank.
    fn after_raw_lines(&self, from: &FilePosition, lines: u64) -> Result<(FilePosition, bool), FileSourceError> {
        let mut input = Input::open(&self.path, self.options)?;
        let mut is_blank = true;
        input.seek(from)?;
        while input.position().lines < lines
            && let Some(line) = input.take_line(1024)?
        {
            is_blank &= line.text.trim_ascii().is_empty();
        }
        Ok((input.position(), is_blank))
    }
}
