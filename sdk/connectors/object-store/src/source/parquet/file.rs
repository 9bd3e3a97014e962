//! Decodes one Parquet file for the Parquet source, one row group at a time. Everything here blocks. The free function
//! `decode` turns an error or a panic of the decoder into the error for a damaged file.

use std::{fs::File, io, iter::repeat_n, path::Path, sync::Arc};

use arrow_array::{ArrayRef, RecordBatch, RecordBatchOptions, StringArray};
use arrow_schema::{DataType, Field, Schema, SchemaRef};
use parquet::{
    arrow::arrow_reader::{
        ArrowReaderMetadata, ArrowReaderOptions, ParquetRecordBatchReader, ParquetRecordBatchReaderBuilder,
    },
    errors::ParquetError,
};
use ratified_files::spi::RowFile;
use ratified_runtime::RecordSize;

use super::{
    footer::{damaged, decode},
    limits, partitions,
    sizing::{Sizing, batch_bytes},
    types::Types,
};
use crate::{
    arrow::{cast::cast_column, data_bytes, walk::map_leaves},
    source::ARRAY_OVERHEAD_BYTES,
};

/// The rows from which the size of a row is estimated, if the metadata hides it.
const PROBE_ROWS: usize = 16;

pub(super) struct ParquetFile {
    file: File,
    types: Types, // The reader decodes to the schema `decoded`, and its batches are then cast to `returned`.
    /// With the columns from the path.
    pub(super) schema: SchemaRef,
    path_values: Vec<Option<String>>,
    group: Option<Group>,
}

struct Group {
    reader: ParquetRecordBatchReader,
    /// Rows that are decoded, but not returned yet.
    rest: Option<RecordBatch>,
    /// The indexes in the file of the next row to return, and of the first row of the next group.
    next: u64,
    end: u64,
}

impl ParquetFile {
    /// `given` is the path or glob of the source. Call [`checked`](Self::checked) before reading rows.
    pub(super) fn open(path: &Path, file: File, given: &Path) -> io::Result<Self> {
        if let Some(table) = partitions::table_of(path) {
            return Err(io::Error::other(format!(
                "{} is a Delta Lake or Iceberg table, whose files include deleted rows; export the table first",
                Path::new(".").join(table).display()
            )));
        }
        let types = decode(|| Types::of(&file))?;
        let mut added = partitions::columns(path, given);
        added.retain(|(field, _)| types.returned.fields().find(field.name()).is_none());
        let (added, path_values): (Vec<_>, _) = added.into_iter().unzip();
        let fields = types.returned.fields().iter().cloned().chain(added.into_iter().map(Arc::new));
        let schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
        Ok(Self { file, types, schema, path_values, group: None })
    }

    pub(super) fn checked(self, max_page_bytes: u64) -> io::Result<Self> {
        limits::check(&self.file, &self.types.metadata, max_page_bytes)?;
        Ok(self)
    }

    fn group_at(&self, row: u64) -> Result<Group, ParquetError> {
        let mut end = 0;
        let found = self.types.metadata.row_groups().iter().enumerate().find(|(_, group)| {
            end += group.num_rows().unsigned_abs();
            end > row
        });
        let (index, group) = found.ok_or_else(|| ParquetError::General(format!("it has no row {row}")))?;
        let offset = (row - (end - group.num_rows().unsigned_abs())) as usize;
        // `rows` is the batch size. A column needs views if repeating its long dictionary values could exhaust memory.
        let Sizing { mut rows, needs_views, needs_probe } = Sizing::of(&self.file, group)?;
        let mut needs_views = needs_views.into_iter();
        let schema = map_leaves(&self.types.decoded, |field| as_view(field, needs_views.next() == Some(true)));
        let options = ArrowReaderOptions::new().with_schema(Arc::new(schema));
        let metadata = ArrowReaderMetadata::try_new(self.types.metadata.clone(), options)?;
        let reader = |rows| {
            let builder = ParquetRecordBatchReaderBuilder::new_with_metadata(self.file.try_clone()?, metadata.clone());
            let builder = builder.with_row_groups(vec![index]).with_batch_size(rows);
            if offset > 0 { builder.with_offset(offset).build() } else { builder.build() }
        };
        if needs_probe && let Some(probe) = reader(PROBE_ROWS.min(rows))?.next().transpose()? {
            let row_bytes = (data_bytes(&probe) / probe.num_rows().max(1)).max(1);
            rows = rows.min(batch_bytes(group.num_columns()) / row_bytes).max(1);
        }
        Ok(Group { reader: reader(rows)?, rest: None, next: row, end })
    }

    /// Gives decoded rows the source's types, and the columns from the path.
    fn to_source_schema(&self, batch: &RecordBatch) -> io::Result<RecordBatch> {
        let mut columns = Vec::with_capacity(self.schema.fields().len());
        let decoded = batch.schema_ref().fields().iter().zip(batch.columns());
        for ((found, column), field) in decoded.zip(self.schema.fields()) {
            columns.push(match column.data_type() == field.data_type() {
                true => column.clone(),
                false => cast_column(column, found, field.data_type(), field.name()).map_err(io::Error::other)?,
            });
        }
        let repeat = |value: &Option<String>| {
            Arc::new(StringArray::from_iter(repeat_n(value.as_deref(), batch.num_rows()))) as ArrayRef
        };
        columns.extend(self.path_values.iter().map(repeat));
        let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
        decode(|| RecordBatch::try_new_with_options(self.schema.clone(), columns, &options))
    }
}

fn as_view(field: Field, needs_view: bool) -> Field {
    match field.data_type() {
        DataType::Utf8 | DataType::LargeUtf8 if needs_view => field.with_data_type(DataType::Utf8View),
        DataType::Binary | DataType::LargeBinary if needs_view => field.with_data_type(DataType::BinaryView),
        _ => field,
    }
}

impl Group {
    /// Verifies that the pages have as many rows as the footer says.
    fn decode(&mut self) -> io::Result<RecordBatch> {
        let batch = decode(|| self.reader.next().transpose())?;
        let batch_end = self.next + batch.as_ref().map_or(0, |batch| batch.num_rows() as u64);
        let mismatch = match batch {
            _ if batch_end > self.end => "more",
            _ if batch_end == self.end && decode(|| self.reader.next().transpose())?.is_some() => "more",
            Some(batch) if batch.num_rows() > 0 => return Ok(batch),
            _ => "fewer",
        };
        Err(damaged(&format!("the row group that ends at row {} has {mismatch} rows than the footer says", self.end)))
    }
}

impl RowFile for ParquetFile {
    type Batch = RecordBatch;

    fn read(&mut self, row: u64, max_rows: usize) -> io::Result<(RecordBatch, RecordSize)> {
        let open = self.group.take().filter(|group| group.next == row && row < group.end);
        let mut group = open.map_or_else(|| decode(|| self.group_at(row)), Ok)?;
        let decoded = group.rest.take().map_or_else(|| group.decode(), Ok)?;
        let limit = 2 * batch_bytes(self.types.metadata.file_metadata().schema_descr().num_columns());
        let mut batch = decoded.slice(0, decoded.num_rows().min(max_rows));
        // Rows differ in size, so a batch may be larger than estimated. The rest is returned by the next reads.
        while batch.num_rows() > 1
            && let bytes = data_bytes(&batch)
            && bytes > limit
        {
            batch = batch.slice(0, (batch.num_rows() * (limit / 2) / bytes).max(1));
        }
        let rows = batch.num_rows();
        group.rest = (rows < decoded.num_rows()).then(|| decoded.slice(rows, decoded.num_rows() - rows));
        group.next += rows as u64;
        self.group = Some(group);
        let batch = self.to_source_schema(&batch)?;
        let size = RecordSize::new(rows as u64, data_bytes(&batch) + ARRAY_OVERHEAD_BYTES * batch.num_columns());
        Ok((batch, size))
    }
}
