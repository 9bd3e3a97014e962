//! Encodes a transaction's rows as Parquet files in bounded memory. It never writes to the table's store.
//!
//! Files are built in memory and uploaded in one request, so a crash leaves no multipart upload.
//!
//! | Share of `memory_bytes` | Holds | At the limit |
//! |---|---|---|
//! | 1/8 | Rows waiting | They are grouped by partition and encoded |
//! | 1/8 | Rows being encoded | The writer waits |
//! | 1/4 | Row groups in progress | The current row group is finished |
//! | 1/2 | Finished row groups of open files | The largest file is closed |
//!
//! An open Parquet file costs memory even when it is small, so only one partition per 32 MiB is encoded as its rows
//! arrive. The other partitions are *spilled* to an unnamed temporary file, and are encoded one at a time at
//! `pre_commit`, or earlier if that file reaches 2 GiB, or its index reaches 1/16 of the memory.

use std::{
    collections::{BTreeMap, HashSet},
    fmt::Display,
    mem,
    sync::Arc,
};

use arrow_array::{ArrayRef, RecordBatch};
use arrow_row::{RowConverter, SortField};
use arrow_select::interleave::interleave_record_batch;
use bytes::Bytes;
use object_store::PutPayload;
use parquet::{
    arrow::{ArrowWriter, arrow_writer::ArrowWriterOptions},
    basic::Compression,
    file::properties::WriterProperties,
};
use ratified_object_store::spi::{dictionaries_fit, finish_file};
use ratified_runtime::SinkError;

use crate::{
    format::{DataFile, Layout, Partition},
    partitions::{Rows, memory_size},
    settings::{DEFAULT_FILE_BYTES, MAX_FILE_BYTES, Settings},
    spill::Spill,
    statistics,
};

/// Limits are checked after at most this many rows or bytes.
const SLICE_ROWS: usize = 8192;
const SLICE_BYTES: usize = 1 << 20;
/// Each slice has a fixed cost per column.
const SLICE_BYTES_PER_COLUMN: usize = 4 << 10;
/// Memory that the Parquet writer does not report: per file, and per column chunk's metadata.
const FILE_OVERHEAD_BYTES: usize = 12 << 10;
const CHUNK_OVERHEAD_BYTES: usize = 1536;
const BYTES_PER_OPEN_PARTITION: usize = 32 << 20;

pub(crate) struct Encoder {
    pub(crate) layout: Arc<dyn Layout>,
    compression: Compression,
    file_bytes: usize,
    stem: String,
    open: BTreeMap<usize, OpenFile>,
    spill: Option<Spill>,
    /// Whether [`Self::unspill`] must be called next.
    pub(crate) is_unspilling: bool,
    /// The sum over `open`.
    usage: Usage,
    pub(crate) files: Vec<DataFile>,
    /// The content of closed files that are not yet uploaded, by index in `files`.
    pub(crate) closed: Vec<(usize, PutPayload)>,
}

/// What happens to the open files after a portion of rows is encoded.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Then {
    KeepOpen,
    /// `unspill` closes those that have spilled rows.
    Close,
}

/// The memory of row groups that are in progress (`encoding`), and of finished ones (`encoded`).
#[derive(Clone, Copy, Default)]
struct Usage {
    encoding: usize,
    encoded: usize,
}

struct OpenFile {
    partition: Arc<Partition>,
    writer: ArrowWriter<Vec<u8>>,
    content: Vec<Bytes>,
    columns: usize,
    usage: Usage,
}

impl Encoder {
    pub(crate) fn new(layout: Arc<dyn Layout>, settings: &Settings, stem: String) -> Self {
        let file_bytes = settings.file_bytes.or(layout.file_bytes()).unwrap_or(DEFAULT_FILE_BYTES).min(MAX_FILE_BYTES);
        Self {
            compression: settings.compression.unwrap_or(layout.compression()),
            file_bytes: usize::try_from(file_bytes).unwrap_or(usize::MAX),
            layout,
            stem,
            open: BTreeMap::new(),
            spill: None,
            is_unspilling: false,
            usage: Usage::default(),
            files: Vec::new(),
            closed: Vec::new(),
        }
    }

    /// Encodes `rows`, one partition after another.
    pub(crate) fn encode(
        &mut self,
        rows: &[Rows],
        partitions: &[Arc<Partition>],
        memory_bytes: usize,
        then: Then,
    ) -> Result<(), SinkError> {
        let batches: Vec<_> = rows.iter().map(|rows| &rows.batch).collect();
        let mut groups = vec![Vec::new(); partitions.len()];
        if partitions.len() > 1 {
            for (batch, rows) in rows.iter().enumerate() {
                for (row, partition) in rows.partitions.iter().enumerate() {
                    groups.get_mut(*partition).ok_or_else(|| failed("unknown partition"))?.push((batch, row));
                }
            }
        }
        for (index, (partition, group)) in partitions.iter().zip(groups).enumerate() {
            if partitions.len() == 1 {
                batches.iter().try_for_each(|batch| self.write(index, partition, batch, memory_bytes))?;
            }
            let may_open_file = then == Then::Close || index < memory_bytes.div_ceil(BYTES_PER_OPEN_PARTITION);
            let is_spilled = !may_open_file || self.spill.as_ref().is_some_and(|spill| spill.contains(index));
            for slice in group.chunks(SLICE_ROWS) {
                let batch = take_rows(&batches, slice)?;
                match &mut self.spill {
                    _ if !is_spilled => self.write(index, partition, &batch, memory_bytes)?,
                    Some(spill) => spill.push(index, &batch)?,
                    empty => empty.insert(Spill::new(batch.schema_ref())?).push(index, &batch)?,
                }
            }
            if then == Then::Close {
                self.close(index)?;
            } else if partitions.len() > 1
                && self.usage.encoding > memory_bytes / 4
                && let Some(mut file) = self.take(index)
            {
                file.finish_row_group()?;
                file.measure(self.compression);
                self.put(index, file);
            }
        }
        self.is_unspilling =
            self.spill.as_ref().is_some_and(|spill| then == Then::Close || spill.is_full(memory_bytes / 16));
        Ok(())
    }

    /// Encodes spilled rows until none are left, or until the closed files should be uploaded.
    pub(crate) fn unspill(&mut self, partitions: &[Arc<Partition>], memory_bytes: usize) -> Result<(), SinkError> {
        while self.closed.iter().map(|(_, file)| file.content_length() + FILE_OVERHEAD_BYTES).sum::<usize>()
            < memory_bytes / 8
            && let Some(spill) = &mut self.spill
        {
            let Some((index, batch)) = spill.pop()? else {
                self.spill = None;
                self.is_unspilling = false;
                break;
            };
            let is_complete = !spill.contains(index);
            self.write(index, partitions.get(index).ok_or_else(|| failed("unknown partition"))?, &batch, memory_bytes)?;
            if is_complete {
                self.close(index)?;
            }
        }
        Ok(())
    }

    fn write(
        &mut self,
        index: usize,
        partition: &Arc<Partition>,
        batch: &RecordBatch,
        memory_bytes: usize,
    ) -> Result<(), SinkError> {
        let row_bytes = (memory_size(batch) / batch.num_rows().max(1)).max(1);
        let slice_bytes = SLICE_BYTES.max(SLICE_BYTES_PER_COLUMN * batch.num_columns());
        let step = (slice_bytes.min(self.file_bytes / 2) / row_bytes).clamp(1, SLICE_ROWS);
        for start in (0..batch.num_rows()).step_by(step) {
            let mut file = match self.take(index) {
                Some(file) => file,
                None => OpenFile::new(partition.clone(), batch, self.compression, self.layout.bound_bytes())?,
            };
            file.writer.write(&batch.slice(start, step.min(batch.num_rows() - start))).map_err(failed)?;
            file.measure(self.compression);
            let is_large = file.writer.bytes_written() + file.writer.in_progress_size() >= self.file_bytes;
            // Finishing a row group briefly copies its pages. A small one is not worth finishing while more rows
            // follow, because its successor needs the same column encoders.
            let pages = file.writer.in_progress_size();
            if pages > memory_bytes / 16 && self.usage.encoding + file.usage.encoding + pages > memory_bytes / 4 {
                file.finish_row_group()?;
                file.measure(self.compression);
            }
            self.put(index, file);
            if is_large {
                self.close(index)?;
            }
            while self.usage.encoded > memory_bytes / 2
                && let Some((largest, _)) = self.open.iter().max_by_key(|(_, file)| file.usage.encoded)
            {
                self.close(*largest)?;
            }
        }
        Ok(())
    }

    fn put(&mut self, index: usize, file: OpenFile) {
        self.usage.encoding += file.usage.encoding;
        self.usage.encoded += file.usage.encoded;
        self.open.insert(index, file);
    }

    fn take(&mut self, index: usize) -> Option<OpenFile> {
        let file = self.open.remove(&index)?;
        self.usage.encoding -= file.usage.encoding;
        self.usage.encoded -= file.usage.encoded;
        Some(file)
    }

    fn close(&mut self, index: usize) -> Result<(), SinkError> {
        let Some(mut file) = self.take(index) else { return Ok(()) };
        file.finish_row_group()?;
        let metadata = finish_file(&mut file.writer).map_err(failed)?;
        file.drain();
        let content: PutPayload = file.content.into_iter().collect();
        let rows = metadata.file_metadata().num_rows().unsigned_abs();
        let statistics = self.layout.statistics(rows, &statistics::of_file(&metadata))?;
        let number = self.files.len();
        let path = format!("{}/{}-{number:05}.parquet", file.partition.directory.trim_end_matches('/'), self.stem);
        self.files.push(DataFile {
            path: path.trim_start_matches('/').to_owned(),
            bytes: content.content_length() as u64,
            rows,
            partition: file.partition.values.clone(),
            statistics: serde_json::value::to_raw_value(&statistics).map_err(failed)?,
        });
        self.closed.push((number, content));
        Ok(())
    }
}

impl OpenFile {
    fn new(
        partition: Arc<Partition>,
        batch: &RecordBatch,
        compression: Compression,
        bound_bytes: usize,
    ) -> Result<Self, SinkError> {
        let columns = batch.schema_ref().flattened_fields().len();
        let mut properties = WriterProperties::builder()
            .set_compression(compression)
            .set_statistics_truncate_length(Some(bound_bytes))
            .set_dictionary_enabled(dictionaries_fit(batch.schema_ref()));
        for (field, column) in batch.schema_ref().fields().iter().zip(batch.columns()) {
            if looks_unique(column) {
                properties = properties.set_column_dictionary_enabled(field.name().as_str().into(), false);
            }
        }
        let options = ArrowWriterOptions::new().with_properties(properties.build()).with_skip_arrow_metadata(true);
        let writer = ArrowWriter::try_new_with_options(Vec::new(), batch.schema(), options).map_err(failed)?;
        Ok(Self { partition, writer, content: Vec::new(), columns, usage: Usage::default() })
    }

    fn finish_row_group(&mut self) -> Result<(), SinkError> {
        let expected = self.writer.in_progress_size();
        self.writer.inner_mut().reserve(expected);
        self.writer.flush().map_err(failed)
    }

    /// Moves the output into an allocation of its exact size.
    fn drain(&mut self) {
        let output = mem::take(self.writer.inner_mut());
        if !output.is_empty() {
            self.content.push(output.into_boxed_slice().into());
        }
    }

    fn measure(&mut self, compression: Compression) {
        self.drain();
        // Each column in progress has a compressor, whose memory the writer does not report.
        let codec_bytes = if matches!(compression, Compression::ZSTD(_)) { 512 << 10 } else { 48 << 10 };
        let is_encoding = self.writer.in_progress_rows() > 0;
        let chunks = self.columns * (self.writer.flushed_row_groups().len() + 1);
        self.usage = Usage {
            encoding: if is_encoding { self.writer.memory_size() + self.columns * codec_bytes } else { 0 },
            encoded: self.writer.bytes_written() + FILE_OVERHEAD_BYTES + chunks * CHUNK_OVERHEAD_BYTES,
        };
    }
}

/// Whether a sample has no repeated value, as with ids and timestamps. A dictionary would then only cost time and
/// space.
fn looks_unique(column: &ArrayRef) -> bool {
    if column.len() < 512 || !column.data_type().is_primitive() {
        return false;
    }
    let sample = column.slice(0, column.len().min(2048));
    let mut seen = HashSet::new();
    let converter = RowConverter::new(vec![SortField::new(column.data_type().clone())]);
    let Ok(rows) = converter.and_then(|converter| converter.convert_columns(&[sample])) else { return false };
    rows.iter().all(|row| seen.insert(row.data()))
}

/// Copies `(batch, row)` pairs, which are sorted. Arrow's cost grows with the batches passed, so unused ones are
/// omitted.
fn take_rows(batches: &[&RecordBatch], rows: &[(usize, usize)]) -> Result<RecordBatch, SinkError> {
    let mut used = Vec::new();
    let mut indexes = Vec::with_capacity(rows.len());
    for run in rows.chunk_by(|a, b| a.0 == b.0) {
        indexes.extend(run.iter().map(|(_, row)| (used.len(), *row)));
        used.extend(run.first().and_then(|(batch, _)| batches.get(*batch)).copied());
    }
    interleave_record_batch(&used, &indexes).map_err(failed)
}

fn failed(error: impl Display) -> SinkError {
    SinkError::unusable(format!("cannot encode a Parquet file: {error}"))
}
