//! Binary files of rows, such as Parquet files, as a format of the directory source. Their decoders are in other crates.

use std::{
    fs::File,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{
    DirectorySource, FileRecord, FileSource, FileSourceError,
    cursor::Reader,
    error::failed,
    input::{Input, Tail},
    typed::{Decode, Decoder, Demand},
};
use crate::connector::RecordSize;

/// Identifies the files of a format. Both functions block.
#[derive(Debug)]
pub struct RowLayout {
    /// With `true`, returns `None` instead of an error for a file that is still being written.
    pub summarize: fn(&File, bool) -> io::Result<Option<RowSummary>>,
    /// A checksum of the values in the first row, followed by those that it would have had with fewer columns.
    pub first_row: fn(&File) -> Option<Vec<u32>>,
}

/// What a file's metadata says.
#[derive(Debug, Clone, Copy)]
pub struct RowSummary {
    /// The number of rows.
    pub rows: u64,
    /// The checksum of the metadata.
    pub checksum: u32,
}

/// An open file.
pub trait RowFile: Send + 'static {
    /// Consecutive rows.
    type Batch: Clone + Send + 'static;

    /// Returns 1 to `max_rows` rows from this index on. Blocks.
    ///
    /// # Errors
    /// The file is damaged.
    fn read(&mut self, row: u64, max_rows: usize) -> io::Result<(Self::Batch, RecordSize)>;
}

impl<T: Clone + Send + 'static> DirectorySource<T> {
    /// Reads files of this layout as batches. A record's line is the number of its first row.
    #[doc(hidden)]
    pub fn of_rows<F: RowFile<Batch = T>>(
        path: PathBuf,
        layout: &'static RowLayout,
        open: impl Fn(&Path, File) -> io::Result<F> + Send + Sync + 'static,
    ) -> Self {
        let format = move |input: Input| {
            let file = input.complete_row_file().map(|file| file.try_clone().and_then(|file| open(input.path(), file)));
            let file = file.transpose().map_err(failed(input.path()))?;
            Ok(Box::new(RowDecoder { input, file }) as Decoder<T>)
        };
        let tail = Tail { rows: Some(layout), ..Tail::default() };
        Self::new(FileSource::new(path, tail, Arc::new(format)).of_batches())
    }
}

struct RowDecoder<F> {
    input: Input,
    /// `None` while the file is incomplete.
    file: Option<F>,
}

impl<F: RowFile> Reader for RowDecoder<F> {
    fn input(&mut self) -> &mut Input {
        &mut self.input
    }
}

impl<F: RowFile> Decode<F::Batch> for RowDecoder<F> {
    fn decode(
        &mut self,
        demand: Demand<'_, F::Batch>,
        out: &mut Vec<FileRecord<F::Batch>>,
    ) -> Result<(), FileSourceError> {
        let unread = self.input.unread_rows();
        let Some(file) = self.file.as_mut().filter(|_| unread > 0) else { return Ok(()) };
        let row = self.input.position().lines;
        let read = file.read(row, if demand.is_batched { usize::try_from(unread).unwrap_or(usize::MAX) } else { 1 });
        // A file that is being overwritten looks damaged.
        self.input.check_row_file()?;
        let (batch, size) = read.map_err(failed(self.input.path()))?;
        self.input.take_rows(size)?;
        out.push(FileRecord::of_rows(batch, &self.input, row + 1, size));
        Ok(())
    }
}
