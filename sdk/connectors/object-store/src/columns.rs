//! The Parquet format. It converts records to Arrow batches, and writes the batches as row groups.

use std::{fmt, mem, sync::Arc};

use arrow_array::RecordBatch;
use arrow_schema::{ArrowError, DataType, SchemaRef};
use bytes::Bytes;
use parquet::{
    arrow::ArrowSchemaConverter,
    basic::Compression,
    file::{
        metadata::ColumnChunkMetaData,
        properties::{WriterProperties, WriterVersion},
        serialized_reader::SerializedPageReader,
    },
};

use super::{
    arrow::{
        annotated, blocks, cast::cast_to_file, conform, data_bytes, dictionaries::Dictionaries, dictionaries_fit,
        parallel::FileWriter, schema_of, schema_with, to_record_batch,
    },
    format::{Encoder, Format, misconfigured, scoped},
};
use ratified_runtime::{
    Cause, CheckpointHint, ErrorScope, RecordSize, SinkError,
    spi::{BlockFormat, EncodedBlock},
};
use serde::{Serialize, de::DeserializeOwned};

const DEFAULT_BATCH_ROWS: usize = 8192;
const MAX_BATCH_ROWS: usize = 1024 * 1024;
/// The default row group size: 32 MiB. A writer buffers up to one row group per open target.
pub const DEFAULT_ROW_GROUP_BYTES: usize = 32 * 1024 * 1024;
/// The largest row group size: 1 GiB.
pub const MAX_ROW_GROUP_BYTES: usize = 1024 * 1024 * 1024;

/// Small batches wait until they reach this size. A row group starts only at this size per column, which is about what
/// a column's encoder takes, so that sparse partitions allocate no encoders until they close.
const MAX_PENDING_BYTES: usize = 64 * 1024;
/// While they wait, batches with fewer rows are joined, because each array has a fixed cost.
const MIN_PENDING_ROWS: usize = 256;

/// The uncompressed size of a checkpoint, unless the job sets its own limits.
const CHECKPOINT_BYTES: u64 = 128 * 1024 * 1024;

/// `Some` if each record is a batch.
type AsBatch<R> = Option<fn(&R) -> &RecordBatch>;
type ToBatch<R> = Arc<dyn Fn(&[R]) -> Result<RecordBatch, Cause> + Send + Sync>;

#[derive(Clone)]
struct Schemas {
    declared: SchemaRef,
    /// With the types that the files have. Arrow types that other Parquet readers would misread are replaced.
    stored: SchemaRef,
}

/// Writes `.parquet` objects, compressed with Snappy by default.
///
/// Needs the feature `parquet`.
///
/// ```
/// # use ratified_object_store::Parquet;
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct Order { id: u64, customer: Option<String> }
///
/// let format = Parquet::<Order>::from_type()?;
/// # Ok::<(), ratified::SinkError>(())
/// ```
///
/// Columns and nested fields match by name. Serde records and batches may omit nullable columns. Any other missing
/// column, an extra column or a wrong type stops the job before its checkpoint commits. If the record is a map, only
/// that record is rejected.
///
/// A record is also rejected for a null in a required column, and for a value that its column would change.
///
/// `Job::named` checkpoints Parquet output after 128 MiB of uncompressed data or 10 seconds.
///
/// Each open file takes a few KiB per column, and about 100 KiB per column once it has that much data.
/// `max_buffer_bytes` does not count this memory.
pub struct Parquet<R> {
    /// Shows a record in a dead letter.
    content: fn(&R) -> Option<Vec<u8>>,
    as_batch: AsBatch<R>,
    omitted: Vec<String>,
    schema: Schemas,
    to_batch: ToBatch<R>,
    /// Lets a source convert records to Arrow on its own threads. Set if `to_batch` is the built-in conversion.
    block_format: Option<BlockFormat<R>>,
    properties: WriterProperties,
    /// Learns which columns are worth a dictionary. `None` with the user's own properties.
    dictionaries: Option<Dictionaries>,
    batch_rows: usize,
    row_group_bytes: usize,
}

impl<R> fmt::Debug for Parquet<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Parquet").field("schema", &self.schema.declared).finish_non_exhaustive()
    }
}

impl<R: Serialize> Parquet<R> {
    /// Writes a struct's fields as columns, with the schema that [`schema_of`] derives.
    ///
    /// # Errors
    /// A field does not reveal its type; use [`from_type_with`](Self::from_type_with).
    pub fn from_type() -> Result<Self, SinkError>
    where
        R: DeserializeOwned,
    {
        schema_of::<R>().map(Self::with_schema).map_err(SinkError::Rejected)
    }

    /// Like [`from_type`](Self::from_type), with declared types for some fields, such as
    /// `&[("amount", DataType::Decimal128(12, 2))]`, or `DataType::Binary` for a `Vec<u8>`. See [`schema_with`].
    ///
    /// # Errors
    /// A declared field does not exist, or another one does not reveal its type.
    pub fn from_type_with(declared: &[(&str, DataType)]) -> Result<Self, SinkError>
    where
        R: DeserializeOwned,
    {
        schema_with::<R>(declared).map(Self::with_schema).map_err(SinkError::Rejected)
    }

    /// Writes each field to the column of the same name, by the rules of [`to_record_batch`].
    ///
    /// It takes any `Serialize` struct or map. A struct with `#[serde(flatten)]` needs this constructor.
    pub fn with_schema(schema: SchemaRef) -> Self {
        let format = Self::new(schema.clone(), move |records| to_record_batch(&schema, records));
        let Schemas { declared, stored } = format.schema.clone();
        Self {
            block_format: Some(blocks::format(declared, stored)),
            content: ratified_runtime::author::json_content,
            ..format
        }
    }
}

impl Parquet<RecordBatch> {
    /// Writes records that are Arrow batches. Columns match the schema by name and are converted to its types, and an
    /// absent nullable one is null. A batch is rejected as a whole unless its source can
    /// [split it](ratified_runtime::job::Source::split_records).
    pub fn batches(schema: SchemaRef) -> Self {
        let wanted = schema.clone();
        let concat = move |batches: &[RecordBatch]| match batches {
            [batch] => cast_to_file(batch, &wanted),
            _ => {
                let batches: Result<Vec<_>, _> = batches.iter().map(|batch| cast_to_file(batch, &wanted)).collect();
                arrow_select::concat::concat_batches(&wanted, &batches?).map_err(misconfigured)
            }
        };
        Self { as_batch: Some(|batch| batch), ..Self::new(schema, concat) }
    }
}

impl<R> Parquet<R> {
    /// Creates the format. `to_batch` must return one row per record, in order. Its columns and nested fields are
    /// matched to `schema` by name; a missing or extra column, or a type that does not convert, stops the job.
    pub fn new(
        schema: SchemaRef,
        to_batch: impl Fn(&[R]) -> Result<RecordBatch, Cause> + Send + Sync + 'static,
    ) -> Self {
        let has_dictionaries = dictionaries_fit(&schema);
        let properties =
            WriterProperties::builder().set_compression(Compression::SNAPPY).set_dictionary_enabled(has_dictionaries);
        Self {
            as_batch: None,
            content: |_| None,
            omitted: Vec::new(),
            schema: Schemas { stored: Arc::new(annotated::schema(&schema)), declared: schema },
            to_batch: Arc::new(to_batch),
            block_format: None,
            properties: properties.set_writer_version(WriterVersion::PARQUET_1_0).build(),
            dictionaries: has_dictionaries.then(Dictionaries::default),
            batch_rows: DEFAULT_BATCH_ROWS,
            row_group_bytes: DEFAULT_ROW_GROUP_BYTES,
        }
    }

    /// Leaves columns out of the files. Use it for Hive partition columns, which readers take from the path.
    ///
    /// Otherwise readers find such a column twice, with different types.
    #[must_use]
    pub fn omit_columns(mut self, columns: &[&str]) -> Self {
        self.omitted = columns.iter().map(|&column| column.to_owned()).collect();
        self
    }

    fn projection(&self) -> Result<Vec<usize>, Cause> {
        if let Some(name) = self.omitted.iter().find(|name| self.schema.stored.fields().find(name).is_none()) {
            return Err(misconfigured(format!("the Parquet schema has no column {name:?}; correct omit_columns")));
        }
        let kept =
            self.schema.stored.fields().iter().enumerate().filter(|(_, field)| !self.omitted.contains(field.name()));
        let kept: Vec<_> = kept.map(|(index, _)| index).collect();
        if kept.is_empty() { Err(misconfigured("a Parquet file needs at least one column")) } else { Ok(kept) }
    }

    /// Sets the writer's properties, such as compression and statistics. Snappy, zstd, gzip and LZ4 are built in.
    /// They also decide which columns get a dictionary. By default, a column of mostly distinct values loses its own,
    /// and a file with more than 1,000 columns has none.
    ///
    /// Brotli needs the `parquet` crate's `brotli` feature.
    #[must_use]
    pub fn properties(mut self, properties: WriterProperties) -> Self {
        self.properties = properties;
        self.dictionaries = None;
        self
    }

    /// Sets the encoded size at which a row group is closed, 1 to [`MAX_ROW_GROUP_BYTES`]. It may be exceeded by one
    /// batch.
    #[must_use]
    pub fn row_group_bytes(mut self, bytes: usize) -> Self {
        self.row_group_bytes = bytes;
        self
    }
}

impl<R: Send + 'static> Format<R> for Parquet<R> {
    fn extension(&self) -> &'static str {
        "parquet"
    }

    fn content_type(&self) -> &'static str {
        "application/vnd.apache.parquet"
    }

    fn record_content(&self, record: &R) -> Option<Vec<u8>> {
        (self.content)(record)
    }

    fn encoder(&self) -> Result<Box<dyn Encoder<R>>, Cause> {
        for (key, value, max) in [
            ("batch_rows", self.batch_rows, MAX_BATCH_ROWS),
            ("row_group_bytes", self.row_group_bytes, MAX_ROW_GROUP_BYTES),
        ] {
            if !(1..=max).contains(&value) {
                return Err(Cause::new(format!("{key} must be between 1 and {max}")));
            }
        }
        check_codecs(&self.schema.stored, &self.properties)?;
        let projection = self.projection()?;
        let written = Arc::new(self.schema.stored.project(&projection).map_err(misconfigured)?);
        let columns = written.flattened_fields().iter().filter(|field| !field.data_type().is_nested()).count();
        let writer = FileWriter::new(written, &self.properties, self.dictionaries.clone());
        Ok(Box::new(ParquetEncoder {
            writer: writer.map_err(Cause::new)?,
            schema: self.schema.clone(),
            to_batch: self.to_batch.clone(),
            as_batch: self.as_batch,
            projection,
            input_bytes: 0,
            encoded_input_bytes: 0,
            rows: Vec::new(),
            pending: Vec::new(),
            pending_rows: 0,
            pending_bytes: 0,
            group_start_bytes: (MAX_PENDING_BYTES * columns).min(self.row_group_bytes).max(MAX_PENDING_BYTES),
            batch_rows: self.batch_rows,
            row_group_bytes: self.row_group_bytes,
        }))
    }

    fn borrowed_rows(&self) -> usize {
        if self.as_batch.is_some() { 1 } else { self.batch_rows }
    }

    fn block_format(&self) -> Option<BlockFormat<R>> {
        self.block_format.clone()
    }

    fn checkpoint_hint(&self) -> CheckpointHint {
        CheckpointHint::default().bytes(CHECKPOINT_BYTES)
    }

    fn record_size(&self, record: &R) -> Option<RecordSize> {
        let batch = self.as_batch?(record);
        Some(RecordSize::new(batch.num_rows() as u64, data_bytes(batch)))
    }

    fn check_record(&self, record: &R) -> Result<(), Cause> {
        convert(&self.to_batch, self.as_batch, &self.schema, std::slice::from_ref(record)).map(drop)
    }

    fn accepts_all(&self, records: &[R]) -> bool {
        self.as_batch.is_none() && convert(&self.to_batch, None, &self.schema, records).is_ok()
    }
}

/// The writer panics on a codec that is not compiled in. A page reader for the same codec returns an error.
fn check_codecs(schema: &SchemaRef, properties: &WriterProperties) -> Result<(), Cause> {
    let converter = ArrowSchemaConverter::new().with_coerce_types(properties.coerce_types());
    for column in converter.convert(schema).map_err(misconfigured)?.columns() {
        let path = column.path();
        let codec = properties.compression(column.path());
        let chunk =
            ColumnChunkMetaData::builder(column.clone()).set_compression(codec).build().map_err(misconfigured)?;
        if SerializedPageReader::new(Arc::new(Bytes::new()), &chunk, 0, None).is_err() {
            return Err(misconfigured(format!(
                "Parquet compression {codec} of column {path} is not available; use Snappy, zstd, gzip or LZ4, or \
                 enable the parquet crate's `brotli` feature for Brotli"
            )));
        }
    }
    Ok(())
}

fn convert<R>(
    to_batch: &ToBatch<R>,
    as_batch: AsBatch<R>,
    schema: &Schemas,
    records: &[R],
) -> Result<RecordBatch, Cause> {
    let batch = to_batch(records).map_err(|cause| {
        // `RecordBatch::try_new` rejects a wrong column count or type for every record alike.
        let scope = match cause.as_error().downcast_ref() {
            Some(ArrowError::SchemaError(_)) => ErrorScope::Sink,
            Some(ArrowError::InvalidArgumentError(why)) if why.contains("must match") || why.contains("Incorrect") => {
                ErrorScope::Sink
            }
            _ => ErrorScope::Record,
        };
        scoped(cause, scope)
    })?;
    let rows = batch.num_rows();
    let records = records.len();
    if rows != records && as_batch.is_none() {
        return Err(misconfigured(format!(
            "to_batch returned {rows} rows for {records} records; return one row per record"
        )));
    }
    conform(conform(batch, &schema.declared)?, &schema.stored)
}

/// Reuses the allocation of a row group, which is usually the larger of the two.
fn append(out: &mut Vec<u8>, mut bytes: Vec<u8>) {
    if bytes.len() > out.len() {
        bytes.reserve_exact(out.len());
        bytes.splice(..0, out.iter().copied());
        *out = bytes;
    } else {
        out.append(&mut bytes);
    }
}

struct ParquetEncoder<R> {
    writer: FileWriter,
    schema: Schemas,
    to_batch: ToBatch<R>,
    as_batch: AsBatch<R>,
    projection: Vec<usize>,
    input_bytes: u64,
    /// The part of `input_bytes` that is no longer pending.
    encoded_input_bytes: u64,
    /// Records wait here until they are converted. Their batches then wait in `pending` until they are encoded.
    rows: Vec<R>,
    pending: Vec<RecordBatch>,
    pending_rows: usize,
    pending_bytes: usize,
    group_start_bytes: usize,
    batch_rows: usize,
    row_group_bytes: usize,
}

impl<R> ParquetEncoder<R> {
    fn flush_rows(&mut self) -> Result<(), Cause> {
        if self.rows.is_empty() {
            return Ok(());
        }
        let batch = convert(&self.to_batch, self.as_batch, &self.schema, &self.rows)?;
        self.rows.clear();
        self.push(batch)
    }

    fn push(&mut self, batch: RecordBatch) -> Result<(), Cause> {
        self.input_bytes += data_bytes(&batch) as u64;
        let batch = batch.project(&self.projection).map_err(misconfigured)?;
        self.pending_bytes += batch.get_array_memory_size();
        self.pending_rows += batch.num_rows();
        self.pending.push(batch);
        let has_encoders = self.writer.open_group_bytes() > 0;
        let max_bytes = if has_encoders { MAX_PENDING_BYTES } else { self.group_start_bytes };
        if self.pending_bytes >= max_bytes || self.pending_rows >= self.batch_rows {
            return self.write_pending();
        }
        if !has_encoders {
            self.join_pending();
        }
        Ok(())
    }

    /// Joins only batches of similar sizes, so that a row is copied a few times at most.
    fn join_pending(&mut self) {
        while let [.., earlier, last] = self.pending.as_slice()
            && last.num_rows() < MIN_PENDING_ROWS
            && earlier.num_rows() <= 2 * last.num_rows()
            && let Ok(joined) = arrow_select::concat::concat_batches(last.schema_ref(), [earlier, last])
        {
            self.pending_bytes -= earlier.get_array_memory_size() + last.get_array_memory_size();
            self.pending_bytes += joined.get_array_memory_size();
            self.pending.truncate(self.pending.len() - 2);
            self.pending.push(joined);
        }
    }

    fn write_pending(&mut self) -> Result<(), Cause> {
        self.pending_bytes = 0;
        self.pending_rows = 0;
        self.encoded_input_bytes = self.input_bytes;
        for batch in self.pending.drain(..) {
            for start in (0..batch.num_rows()).step_by(self.batch_rows) {
                let rows = self.batch_rows.min(batch.num_rows() - start);
                self.writer.write(&batch.slice(start, rows), self.row_group_bytes).map_err(misconfigured)?;
            }
        }
        Ok(())
    }

    fn take_output(&mut self, out: &mut Vec<u8>) {
        // The writer's offsets count all bytes written so far, so taking them out of its buffer is safe.
        append(out, mem::take(self.writer.output()));
    }
}

impl<R: Send> Encoder<R> for ParquetEncoder<R> {
    fn write(&mut self, record: R, out: &mut Vec<u8>) -> Result<(), Cause> {
        self.rows.push(record);
        if self.rows.len() >= self.batch_rows || self.as_batch.is_some() {
            self.flush_rows()?;
            self.take_output(out);
        }
        Ok(())
    }

    fn write_borrowed(&mut self, records: &[R], out: &mut Vec<u8>) -> Result<(), Cause> {
        self.flush_rows()?;
        self.push(convert(&self.to_batch, self.as_batch, &self.schema, records)?)?;
        self.take_output(out);
        Ok(())
    }

    fn write_block(&mut self, block: &EncodedBlock, out: &mut Vec<u8>) -> Result<(), Cause> {
        let batch = block.content::<RecordBatch>().ok_or_else(|| misconfigured("a block has another format"))?;
        self.flush_rows()?;
        self.push(batch.clone())?;
        self.take_output(out);
        Ok(())
    }

    fn input_bytes(&self) -> Option<u64> {
        Some(self.input_bytes)
    }

    fn held_bytes(&self) -> usize {
        self.writer.open_group_bytes() + (self.input_bytes - self.encoded_input_bytes) as usize
    }

    fn finish(mut self: Box<Self>, out: &mut Vec<u8>) -> Result<(), Cause> {
        self.flush_rows()?;
        self.write_pending()?;
        self.writer.finish().map_err(misconfigured)?;
        self.take_output(out);
        Ok(())
    }
}

/// The options of a [`Parquet`] that only tests need.
pub trait ParquetTuning: Sized {
    /// Sets the most records passed to `to_batch` at once, 1 to 1,048,576.
    #[must_use]
    fn batch_rows(self, rows: usize) -> Self;
}

impl<R> ParquetTuning for Parquet<R> {
    fn batch_rows(mut self, rows: usize) -> Self {
        self.batch_rows = rows;
        self
    }
}

#[cfg(test)]
mod tests {
    use arrow_array::{ArrayRef, UInt64Array, cast::AsArray, types::UInt64Type};
    use arrow_schema::{DataType, Field, Schema};
    use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;

    use super::*;

    fn numbers() -> Parquet<u64> {
        let schema = Arc::new(Schema::new(vec![Field::new("n", DataType::UInt64, false)]));
        let of_schema = schema.clone();
        Parquet::new(schema, move |numbers| {
            let column: ArrayRef = Arc::new(UInt64Array::from(numbers.to_vec()));
            RecordBatch::try_new(of_schema.clone(), vec![column]).map_err(Cause::new)
        })
    }

    /// Encodes numbers, and takes the output after each one, as a sink does.
    fn encode(format: &Parquet<u64>, numbers: impl IntoIterator<Item = u64>) -> Result<(Vec<usize>, Vec<u8>), Cause> {
        let mut encoder = format.encoder()?;
        let mut whole = Vec::new();
        let mut lengths = Vec::new();
        for number in numbers {
            let mut out = Vec::new();
            encoder.write(number, &mut out)?;
            lengths.extend((!out.is_empty()).then_some(out.len()));
            whole.append(&mut out);
        }
        encoder.finish(&mut whole)?;
        Ok((lengths, whole))
    }

    fn decode(file: Vec<u8>) -> (usize, Vec<u64>) {
        let reader = ParquetRecordBatchReaderBuilder::try_new(Bytes::from(file)).unwrap();
        let groups = reader.metadata().num_row_groups();
        let batches = reader.build().unwrap().map(Result::unwrap);
        (groups, batches.flat_map(|batch| batch.column(0).as_primitive::<UInt64Type>().values().to_vec()).collect())
    }

    #[test]
    fn distinct_values_lose_their_dictionary_in_later_files_unless_properties_are_set() {
        let distinct: Vec<_> = (0..20_000_u64).map(|n| n.wrapping_mul(0x9e37_79b9_7f4a_7c15)).collect();
        let has_dictionary = |format: &Parquet<u64>, values: &[u64]| {
            let (_, file) = encode(format, values.to_vec()).unwrap();
            assert_eq!(decode(file.clone()).1, values);
            let reader = ParquetRecordBatchReaderBuilder::try_new(Bytes::from(file)).unwrap();
            reader.metadata().row_group(0).column(0).dictionary_page_offset().is_some()
        };
        let default = numbers();
        let custom = numbers().properties(WriterProperties::new());
        let repeated = [7; 100];
        assert!(has_dictionary(&default, &distinct.repeat(4)) && has_dictionary(&default, &distinct));
        assert!(!has_dictionary(&default, &distinct));
        assert_eq!((0..20).filter(|_| has_dictionary(&default, &repeated)).count(), 6, "it is tried again");
        assert!(has_dictionary(&custom, &distinct) && has_dictionary(&custom, &distinct));
    }

    #[test]
    fn a_file_holds_its_records_in_order_in_one_row_group_unless_it_is_large() {
        let (lengths, file) = encode(&numbers(), 0..20_000).unwrap();
        assert!(lengths.iter().sum::<usize>() <= 4, "only the head of the file before its end: {lengths:?}");
        assert_eq!(decode(file), (1, (0..20_000).collect()));
        let small = numbers().batch_rows(5000).row_group_bytes(1);
        let (lengths, file) = encode(&small, 0..12_000).unwrap();
        assert_eq!(lengths.len(), 2, "two row groups left before the end");
        assert_eq!(decode(file), (3, (0..12_000).collect()));
    }

    #[test]
    fn an_empty_file_is_a_file() {
        assert_eq!(decode(encode(&numbers(), []).unwrap().1), (0, vec![]));
    }

    #[test]
    fn a_batch_of_other_rows_or_columns_is_an_error() {
        let error_for = |change: fn(&[u64]) -> Vec<u64>| {
            let right = numbers().batch_rows(2);
            let to_batch = right.to_batch.clone();
            let wrong = Parquet { to_batch: Arc::new(move |rows: &[u64]| to_batch(&change(rows))), ..right };
            encode(&wrong, 0..2).unwrap_err().to_string()
        };
        assert_eq!(
            error_for(|rows| [rows, rows].concat()),
            "to_batch returned 4 rows for 2 records; return one row per record"
        );
        assert_eq!(
            error_for(|rows| rows[1..].to_vec()),
            "to_batch returned 1 rows for 2 records; return one row per record"
        );
        let schema = Arc::new(Schema::new(vec![Field::new("other", DataType::Utf8, false)]));
        let wrong = Parquet { schema: Schemas { declared: schema.clone(), stored: schema }, ..numbers().batch_rows(1) };
        assert!(encode(&wrong, 0..1).is_err());
    }

    #[test]
    fn settings_are_accepted_up_to_their_bounds() {
        let rows = |rows| numbers().batch_rows(rows).encoder().err().map(|e| e.to_string());
        let bytes = |bytes| numbers().row_group_bytes(bytes).encoder().err().map(|e| e.to_string());
        for (rejected, taken, max) in [
            (
                [rows(0), rows(MAX_BATCH_ROWS + 1)],
                [rows(1), rows(MAX_BATCH_ROWS)],
                "batch_rows must be between 1 and 1048576",
            ),
            (
                [bytes(0), bytes(MAX_ROW_GROUP_BYTES + 1)],
                [bytes(1), bytes(MAX_ROW_GROUP_BYTES)],
                "row_group_bytes must be between 1 and 1073741824",
            ),
        ] {
            assert_eq!(rejected, [Some(max.to_owned()), Some(max.to_owned())]);
            assert_eq!(taken, [None, None]);
        }
    }
}
