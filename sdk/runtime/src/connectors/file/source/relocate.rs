//! Moves the position in one file for an operator, and measures its lag.

use std::{
    fs::{self, File},
    io::{self, Read as _, Seek as _, SeekFrom},
    path::{Path, PathBuf},
};

use async_trait::async_trait;

use super::{
    FilePosition, FileSourceError, TextEncoding,
    cursor::fill,
    encoding::to_convert,
    input::{Input, Tail},
    thread::FileThread,
    typed::{Demand, Format},
};
use crate::{
    error::Cause,
    job::{LagProbe, Relocate, Relocation, SourceProgress},
};

const MAX_BATCH: usize = 4096;
const MAX_BLANK_BYTES: u64 = 1024;
/// How gzip and zstd start. Positions in such a file count uncompressed bytes, so its size says nothing about the lag.
const COMPRESSED: [[u8; 2]; 2] = [[0x1f, 0x8b], [0x28, 0xb5]];

pub(super) struct Located<T> {
    pub(super) path: PathBuf,
    pub(super) tail: Tail,
    pub(super) format: Format<T>,
}

impl<T: Send + 'static> Located<T> {
    pub(super) async fn relocate(
        self,
        request: &Relocate,
        committed: Option<FilePosition>,
    ) -> Result<Option<Relocation<FilePosition>>, Cause> {
        let (path, done) = (self.path.clone(), committed.map_or(0, |committed| committed.lines));
        let lines = match request {
            Relocate::Start => {
                return Ok(
                    committed.map(|_| Relocation::back(None, format!("reads {} again from line 1", path.display())))
                );
            }
            Relocate::PastLoss | Relocate::PastFailure => return Ok(None),
            Relocate::End => u64::MAX,
            Relocate::At(text) => text.parse::<u64>().ok().and_then(|line| line.checked_sub(1)).ok_or_else(|| {
                Cause::new(format!(
                    "{text:?} is not a position in a file; give the number of the next line to read, or start or end"
                ))
            })?,
            Relocate::Time(_) => {
                return Err(Cause::new("the lines of a file have no time; give the number of the next line to read"));
            }
        };
        let to = FileThread::default().run(move || self.after_lines(lines)).await?;
        if lines != u64::MAX && to.lines < lines {
            return Err(Cause::new(format!("{} has only {} lines; use `seek --to end`", path.display(), to.lines)));
        }
        Ok(match to.lines.cmp(&done) {
            _ if Some(to) == committed => None,
            std::cmp::Ordering::Less => Some(Relocation::back(to, format!("repeats lines {} to {done}", to.lines + 1))),
            std::cmp::Ordering::Equal => Some(Relocation::forward(to, "takes the changed lines as read")),
            std::cmp::Ordering::Greater => {
                Some(Relocation::forward(to, format!("skips lines {} to {}", done + 1, to.lines)))
            }
        })
    }

    /// The end of the record that contains this line, or of the file.
    fn after_lines(&self, lines: u64) -> Result<FilePosition, FileSourceError> {
        let mut decoder = (self.format)(Input::open(&self.path, self.tail)?)?;
        let mut at = decoder.input().position();
        while at.lines < lines {
            // A record may span lines, and blank lines are no records, so a batch could pass the target.
            let max = if lines == u64::MAX { MAX_BATCH } else { 1 };
            match fill(&mut decoder, at, max, |decoder, max, out| decoder.decode(Demand::rows(max), out)) {
                Ok((records, _)) if records.is_empty() => break,
                Ok((_, end)) if end.lines > lines && self.is_blank_until(&mut at, lines)? => break,
                Ok((_, end)) => at = end,
                // The operator may want to get past the very record that cannot be framed.
                Err(_) => return self.after_raw_lines(&at, lines).map(|(end, _)| end),
            }
        }
        Ok(at)
    }

    /// Advances `at` to the line if only blank lines lie between.
    fn is_blank_until(&self, at: &mut FilePosition, lines: u64) -> Result<bool, FileSourceError> {
        let (end, is_blank) = self.after_raw_lines(at, lines)?;
        if is_blank {
            *at = end;
        }
        Ok(is_blank)
    }

    fn after_raw_lines(&self, from: &FilePosition, lines: u64) -> Result<(FilePosition, bool), FileSourceError> {
        let (mut input, mut is_blank) = (Input::open(&self.path, self.tail)?, true);
        input.seek(from)?;
        while input.position().lines < lines
            && let Some(line) = input.take_line(1024)?
        {
            is_blank &= line.text.trim_ascii().is_empty();
        }
        Ok((input.position(), is_blank))
    }
}

pub(super) struct FileLag(pub(super) PathBuf, pub(super) Option<TextEncoding>);

#[async_trait]
impl LagProbe<FilePosition> for FileLag {
    async fn lag(&self, committed: Option<&FilePosition>) -> Result<SourceProgress, Cause> {
        let (path, offset) = (self.0.clone(), committed.map_or(0, |committed| committed.offset));
        let encoding = self.1;
        let lag =
            tokio::task::spawn_blocking(move || unread_bytes(&path, offset, encoding)).await.map_err(Cause::new)?;
        Ok(SourceProgress::default().lag_bytes(lag.map_err(|error| Cause::new(super::error::failed(&self.0)(error)))?))
    }
}

/// `None` for a compressed or converted file. Blank lines at the end are no lag, since a position ends with the last record.
fn unread_bytes(path: &Path, offset: u64, encoding: Option<TextEncoding>) -> io::Result<Option<u64>> {
    let (metadata, mut start, mut rest) = (fs::metadata(path)?, [0; 2], Vec::new());
    if !metadata.is_file() {
        return Ok(None);
    }
    let mut file = File::open(path)?;
    if file.read(&mut start)? == start.len() && (COMPRESSED.contains(&start) || to_convert(&start, encoding).is_some())
    {
        return Ok(None);
    }
    file.seek(SeekFrom::Start(offset))?;
    file.take(MAX_BLANK_BYTES).read_to_end(&mut rest)?;
    let unread = metadata.len().saturating_sub(offset);
    Ok(Some(if unread <= MAX_BLANK_BYTES && rest.trim_ascii().is_empty() { 0 } else { unread }))
}
