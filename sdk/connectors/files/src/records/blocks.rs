//! Converts blocks of *ordinary* lines in parallel, and consumes them in order. An ordinary line is one whole, valid
//! record. Any other is *declined*, and left to the format's *general path*, which reads one record at a time.
//!
//! A block may start inside a quoted field. The line that opens that field is then not ordinary, so the block before it
//! ends early and all later blocks are discarded.

use std::{ops::Range, sync::Arc};

use ratified_runtime::{
    RecordSize,
    spi::{BlockFormat, cpu, share_text},
};

use super::{
    decode::Demand,
    record::{FileRecord, Origin},
};
use crate::{
    bytes::{
        buffered_lines::{Accepted, LineSpan},
        input::Input,
        json_objects::BufferedObjects,
        letter_context::FileFacts,
    },
    error::FileSourceError,
};

/// The input of one batch. Its cells and its columns fit in a core's cache.
pub(crate) const BLOCK_BYTES: usize = 256 * 1024;
/// Less is not worth waking another thread.
const MIN_PARALLEL_BYTES: usize = 32 * 1024;
/// A read of fewer rows does not prefetch, and takes only what is buffered.
const MIN_PREFETCHED_ROWS: usize = 1024;

/// Consecutive lines that are not empty and are valid UTF-8.
pub(crate) struct Block<'a> {
    file: &'a Arc<FileFacts>,
    text: Arc<str>,
    /// The offset of `text` in the *run*, the buffered bytes that one read divides into blocks.
    offset: usize,
    spans: &'a [LineSpan],
    first_line: u64,
}

/// The records of the first lines of a block, and the number of those lines.
pub(crate) type Converted<T> = (Vec<FileRecord<T>>, usize);

impl<'a> Block<'a> {
    /// Leaves out the lines from the first invalid one on.
    fn new(file: &'a Arc<FileFacts>, run: &[u8], spans: &'a [LineSpan], first_line: u64) -> Self {
        let offset = spans.first().map_or(0, |span| span.start);
        let end = spans.last().map_or(0, |span| span.next);
        let bytes = run.get(offset..end).unwrap_or_default();
        let text = str::from_utf8(bytes).unwrap_or_else(|_| bytes.utf8_chunks().next().map_or("", |part| part.valid()));
        let valid = spans.partition_point(|span| span.next <= offset + text.len());
        Self { file, text: text.into(), offset, spans: spans.split_at(valid).0, first_line }
    }

    pub(crate) fn len(&self) -> usize {
        self.spans.len()
    }

    #[inline]
    pub(crate) fn lines(&self) -> impl Iterator<Item = &str> {
        self.spans
            .iter()
            .map(|span| self.text.get(span.start - self.offset..span.end - self.offset).unwrap_or_default())
    }

    /// One record per line, until `parse` declines a line. With a format, one encoded record stands for all of them. A
    /// *format* is the sink's encoder, which then runs on this thread. `share_text` lets `SharedText` fields refer to
    /// the block.
    #[inline]
    pub(crate) fn rows<'b, T>(
        &'b self,
        format: Option<&BlockFormat<FileRecord<T>>>,
        mut parse: impl FnMut(&'b str) -> Option<T>,
    ) -> Converted<T> {
        if let Some(format) = format {
            return self.encode(format, parse).unwrap_or_default();
        }
        let origin = self.origin(None);
        let mut records = Vec::with_capacity(self.len());
        share_text(&self.text, || {
            let record = |(index, line)| Some(self.record(parse(line)?, origin.clone(), index, 1));
            records.extend(self.lines().enumerate().map_while(record));
        });
        let lines = records.len();
        (records, lines)
    }

    /// `None` declines the whole block.
    #[inline]
    fn encode<'b, T>(
        &'b self,
        format: &BlockFormat<FileRecord<T>>,
        parse: impl FnMut(&'b str) -> Option<T>,
    ) -> Option<Converted<T>> {
        let mut encoder = format(self.len())?;
        let origin = self.origin(None);
        let lines = share_text(&self.text, || {
            let push = |index, value| encoder.push(self.record(value, origin.clone(), index, 1)).then_some(index + 1);
            self.lines().map_while(parse).try_fold(0, push)
        });
        let lines = lines.filter(|lines| *lines > 0)?;
        let origin = self.origin(Some(RecordSize::new(lines as u64, 0)));
        Some((vec![origin.encoded(encoder.finish()?, self.first_line, self.span(0, lines))], lines))
    }

    /// A record that holds the lines from `first` on.
    pub(crate) fn batch<T>(&self, value: T, first: usize, size: RecordSize) -> FileRecord<T> {
        self.record(value, self.origin(Some(size)), first, size.rows as usize)
    }

    fn origin(&self, size: Option<RecordSize>) -> Origin {
        Origin::of_text(self.file.clone(), self.text.clone(), size)
    }

    #[inline]
    fn record<T>(&self, value: T, origin: Origin, first: usize, lines: usize) -> FileRecord<T> {
        origin.record(value, self.first_line + first as u64, self.span(first, lines))
    }

    #[inline]
    fn span(&self, first: usize, lines: usize) -> Range<usize> {
        let ends = self.spans.get(first).zip(self.spans.get(first + lines - 1));
        ends.map_or(0..0, |(first, last)| first.start - self.offset..last.end - self.offset)
    }
}

/// The state between reads. `max_lines` limits the work that is discarded in a file with many declined lines.
#[derive(Debug)]
pub(crate) struct Blocks {
    max_lines: usize,
    /// The offset of the line that was declined last.
    declined_at: Option<u64>,
    /// The last record was a JSON object that is not a line of its own, so the next ones probably are too.
    pub(crate) has_objects: bool,
}

impl Default for Blocks {
    fn default() -> Self {
        Self { max_lines: usize::MAX, declined_at: None, has_objects: false }
    }
}

impl Blocks {
    pub(crate) fn limit_lines(&mut self, max: usize) {
        self.max_lines = self.max_lines.min(max);
    }

    /// Appends the records of the next ordinary lines. Returns `false` if the next line needs the general path.
    pub(crate) fn read<T: Send>(
        &mut self,
        input: &mut Input,
        demand: Demand<'_, T>,
        max_line_bytes: usize,
        convert: impl Fn(&Block<'_>) -> Converted<T> + Sync,
        out: &mut Vec<FileRecord<T>>,
    ) -> Result<bool, FileSourceError> {
        if self.declined_at.take() == Some(input.position().offset) {
            return Ok(false);
        }
        // A second block for each thread evens out their work.
        let blocks_per_thread = if demand.format.is_some() { 2 } else { 1 };
        let max_blocks = demand.records.clamp(1, blocks_per_thread * cpu::threads());
        let max_lines = if demand.is_batched { self.max_lines } else { self.max_lines.min(demand.records) };
        let max_bytes = max_blocks * BLOCK_BYTES;
        if max_lines >= MIN_PREFETCHED_ROWS {
            input.prefetch(max_bytes)?;
        }
        input.start_line()?;
        let file = input.facts().clone();
        let run = input.run()?;
        let first_line = run.first_line;
        let mut objects =
            self.has_objects.then(|| BufferedObjects::of(run.bytes, max_line_bytes, max_lines, max_bytes));
        let (text, spans) = match &mut objects {
            Some(objects) => (objects.text.as_slice(), std::mem::take(&mut objects.spans)),
            None => {
                let spans = run.spans(max_line_bytes).take(max_lines).take_while(|span| span.start < max_bytes);
                (run.bytes, spans.collect())
            }
        };
        let Some(last) = spans.last() else { return Ok(false) };
        let block_lines = spans.len().div_ceil((last.next / MIN_PARALLEL_BYTES).clamp(1, max_blocks));
        let convert_lines =
            |spans: &[LineSpan], first: usize| convert(&Block::new(&file, text, spans, first_line + first as u64));
        let lines = convert_in_parallel(&spans, block_lines, convert_lines, out);
        let bytes = match &objects {
            _ if lines == 0 => None,
            Some(objects) => objects.ends.get(lines - 1).copied(),
            None => spans.get(lines - 1).map(|span| span.next),
        };
        input.take_run(Accepted { bytes: bytes.unwrap_or(0), lines });
        input.set_lines(first_line - 1 + lines as u64);
        // The next read converts fewer lines after a declined one, and more otherwise.
        if lines < spans.len() {
            // Without accepted lines, the caller takes the general path at once.
            self.declined_at = (lines > 0).then(|| input.position().offset);
            self.max_lines = (spans.len() / 2).max(2 * lines).max(1);
        } else {
            self.max_lines = self.max_lines.max(2 * lines);
        }
        Ok(lines > 0)
    }
}

/// Appends the records of the lines before the first declined one, and returns the number of those lines. `convert`
/// gets the lines of one block and the index of the first.
fn convert_in_parallel<T: Send>(
    spans: &[LineSpan],
    block_lines: usize,
    convert: impl Fn(&[LineSpan], usize) -> Converted<T> + Sync,
    out: &mut Vec<FileRecord<T>>,
) -> usize {
    let blocks = spans.chunks(block_lines).enumerate().collect();
    let mut lines = 0;
    for (mut records, accepted) in cpu::map(blocks, |(index, spans)| convert(spans, index * block_lines)) {
        out.append(&mut records);
        lines += accepted;
        if accepted < block_lines {
            break;
        }
    }
    lines
}
