//! Binary files of rows, such as Parquet files, as a format of the directory source. Their decoders are in other
//! crates.

use std::{
    fs::File,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use ratified_runtime::RecordSize;

use crate::{
    bytes::{binary_format::RowLayout, input::Input, read_options::ReadOptions},
    error::{Result, failed},
    records::{
        decode::{Decode, Decoder, Demand, Reader},
        record::FileRecord,
    },
    sources::{directory::DirectorySource, file::FileSource},
};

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
        let options = ReadOptions { binary: Some(layout), ..ReadOptions::default() };
        Self::new(FileSource::new(path, options, Arc::new(format)).of_batches())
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
    fn decode(&mut self, demand: Demand<'_, F::Batch>, out: &mut Vec<FileRecord<F::Batch>>) -> Result<()> {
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
