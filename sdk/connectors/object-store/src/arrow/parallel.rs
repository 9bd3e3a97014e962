//! A Parquet writer that encodes the columns of a batch in parallel, while its caller prepares the next batch.

use arrow_array::RecordBatch;
use arrow_schema::SchemaRef;
use parquet::{
    arrow::{
        ArrowWriter,
        arrow_writer::{ArrowColumnWriter, ArrowRowGroupWriterFactory, ArrowWriterOptions, compute_leaves},
    },
    errors::Result,
    file::{properties::WriterProperties, writer::SerializedFileWriter},
};
use ratified_runtime::spi::cpu::{self, Task};

use super::{annotated, data_bytes, dictionaries::Dictionaries, footer::for_old_readers};

/// A smaller batch is not worth waking another thread.
const MIN_PARALLEL_BYTES: usize = 32 * 1024;

pub(crate) enum FileWriter {
    Parallel(Box<Parallel>),
    /// Only this writer implements some properties.
    Serial(Box<ArrowWriter<Vec<u8>>>),
}

pub(crate) struct Parallel {
    file: SerializedFileWriter<Vec<u8>>,
    factory: ArrowRowGroupWriterFactory,
    /// The choice of dictionaries, and the factory of columns without one.
    plain: Option<(Dictionaries, ArrowRowGroupWriterFactory)>,
    schema: SchemaRef,
    /// Empty between row groups, and while `encoding` has them.
    columns: Vec<ArrowColumnWriter>,
    encoding: Option<Task<Result<Vec<ArrowColumnWriter>>>>,
    /// The number of rows in the open row group.
    rows: usize,
    /// The row group's encoded size, plus the plain size of the batch in `encoding`.
    bytes: usize,
    max_rows: usize,
}

impl FileWriter {
    /// Without `dictionaries`, the properties alone decide which columns get one.
    pub(crate) fn new(
        schema: SchemaRef,
        properties: &WriterProperties,
        dictionaries: Option<Dictionaries>,
    ) -> Result<Self> {
        let columns = annotated::columns(&schema, properties.coerce_types())?;
        let options = ArrowWriterOptions::new().with_parquet_schema(columns);
        let file_options = options.clone().with_properties(properties.clone());
        let writer = ArrowWriter::try_new_with_options(Vec::new(), schema.clone(), file_options)?;
        if properties.content_defined_chunking().is_some() || properties.max_row_group_bytes().is_some() {
            return Ok(Self::Serial(Box::new(writer)));
        }
        let (file, factory) = writer.into_serialized_writer()?;
        let mut plain = None;
        if let Some(dictionaries) = dictionaries {
            // This writer is only created for its factory.
            let options =
                options.with_properties(properties.clone().into_builder().set_dictionary_enabled(false).build());
            let unused = ArrowWriter::try_new_with_options(std::io::sink(), schema.clone(), options)?;
            let (_, plain_factory) = unused.into_serialized_writer()?;
            plain = Some((dictionaries, plain_factory));
        }
        let max_rows = properties.max_row_group_row_count().unwrap_or(usize::MAX);
        let writer =
            Parallel { file, factory, plain, schema, columns: Vec::new(), encoding: None, rows: 0, bytes: 0, max_rows };
        Ok(Self::Parallel(Box::new(writer)))
    }

    /// Adds a batch, and closes the row group if it then has `group_bytes`. An error may be that of the previous batch.
    pub(crate) fn write(&mut self, batch: &RecordBatch, group_bytes: usize) -> Result<()> {
        match self {
            Self::Parallel(writer) => writer.write(batch, group_bytes),
            Self::Serial(writer) => {
                writer.write(batch)?;
                if writer.in_progress_size() >= group_bytes { writer.flush() } else { Ok(()) }
            }
        }
    }

    pub(crate) fn open_group_bytes(&self) -> usize {
        match self {
            Self::Parallel(writer) => writer.bytes,
            Self::Serial(writer) => writer.in_progress_size(),
        }
    }

    pub(crate) fn output(&mut self) -> &mut Vec<u8> {
        match self {
            Self::Parallel(writer) => writer.file.inner_mut(),
            Self::Serial(writer) => writer.inner_mut(),
        }
    }

    pub(crate) fn finish(&mut self) -> Result<()> {
        let metadata = match self {
            Self::Parallel(writer) => writer.close_group().and_then(|()| writer.file.finish())?,
            Self::Serial(writer) => writer.finish()?,
        };
        for_old_readers(self.output(), &metadata) // Replaces a sort order of floats that older readers reject.
    }
}

impl Parallel {
    fn write(&mut self, batch: &RecordBatch, group_bytes: usize) -> Result<()> {
        let mut start = 0;
        while start < batch.num_rows() {
            let rows = (batch.num_rows() - start).min(self.max_rows - self.rows);
            self.encode(&batch.slice(start, rows))?;
            start += rows;
            // `bytes` includes the plain size of this batch. Only the encoded size shows whether the group is full.
            if self.bytes >= group_bytes {
                self.finish_encoding()?;
            }
            if self.bytes >= group_bytes || self.rows == self.max_rows {
                self.close_group()?;
            }
        }
        Ok(())
    }

    fn encode(&mut self, batch: &RecordBatch) -> Result<()> {
        let mut leaves = Vec::with_capacity(batch.num_columns());
        for (field, array) in self.schema.fields().iter().zip(batch.columns()) {
            leaves.extend(compute_leaves(field, array)?);
        }
        self.finish_encoding()?;
        if self.rows == 0 {
            self.columns = self.new_columns()?;
        }
        let bytes = data_bytes(batch);
        self.rows += batch.num_rows();
        self.bytes += bytes;
        if bytes < MIN_PARALLEL_BYTES {
            self.columns.iter_mut().zip(&leaves).try_for_each(|(column, leaf)| column.write(leaf))?;
            return self.finish_encoding();
        }
        let mut columns = std::mem::take(&mut self.columns);
        self.encoding = Some(Task::start(move || {
            let written = cpu::map(columns.iter_mut().zip(leaves).collect(), |(column, leaf)| column.write(&leaf));
            written.into_iter().collect::<Result<()>>().map(|()| columns)
        }));
        Ok(())
    }

    fn new_columns(&self) -> Result<Vec<ArrowColumnWriter>> {
        let group = self.file.flushed_row_groups().len();
        let columns = self.factory.create_column_writers(group)?;
        let Some((dictionaries, factory)) = &self.plain else { return Ok(columns) };
        let plain = dictionaries.next_group(); // The leaf columns whose dictionary was useless in a recent group.
        if plain.is_empty() {
            return Ok(columns);
        }
        let pairs = columns.into_iter().zip(factory.create_column_writers(group)?).enumerate();
        Ok(pairs.map(|(leaf, (with, without))| if plain.contains(&leaf) { without } else { with }).collect())
    }

    /// Waits for the batch that is being encoded, and updates `bytes` to the encoded size.
    fn finish_encoding(&mut self) -> Result<()> {
        if let Some(task) = self.encoding.take() {
            self.columns = task.join()?;
        }
        self.bytes = self.columns.iter().map(ArrowColumnWriter::get_estimated_total_bytes).sum();
        Ok(())
    }

    fn close_group(&mut self) -> Result<()> {
        self.finish_encoding()?;
        if std::mem::take(&mut self.rows) == 0 {
            return Ok(());
        }
        self.file.inner_mut().reserve(std::mem::take(&mut self.bytes));
        let mut group = self.file.next_row_group()?;
        for chunk in cpu::map(std::mem::take(&mut self.columns), ArrowColumnWriter::close) {
            chunk?.append_to_row_group(&mut group)?;
        }
        let written = group.close()?;
        if let Some((dictionaries, _)) = &self.plain {
            dictionaries.observe(written.columns());
        }
        Ok(())
    }
}
