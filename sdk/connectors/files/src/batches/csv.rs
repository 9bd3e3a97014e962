//! CSV rows as batches. The fast path converts a *block* of ordinary lines at once, up to the first line that `plain`
//! cannot split or the format rejects. That line takes the general path, as a batch of one row or as a bad record.

use std::sync::Arc;

use crate::{
    BatchFormat,
    batches::convert_block,
    bytes::input::Input,
    csv::{
        CsvSource, columns::Mismatch, error::RowError, reader::RowReader, row::RowFault, rows::CsvRows, shape::Shape,
    },
    error::{BatchError, Result},
    records::{
        blocks::Block,
        decode::{Decode, Demand, Reader},
        record::FileRecord,
    },
    sources::file::FileSource,
};

struct BatchReader<F> {
    rows: RowReader,
    format: Arc<F>,
}

impl<F: BatchFormat> Reader for BatchReader<F> {
    fn input(&mut self) -> &mut Input {
        self.rows.input()
    }

    fn max_lines(&self) -> usize {
        self.rows.max_lines()
    }
}

impl<F: BatchFormat> Decode<F::Batch> for BatchReader<F> {
    fn has_header(&self) -> bool {
        true
    }

    fn lacks_header(&self) -> bool {
        self.rows.lacks_header()
    }

    fn decode(&mut self, demand: Demand<'_, F::Batch>, out: &mut Vec<FileRecord<F::Batch>>) -> Result<()> {
        let format = &*self.format;
        let decimal_comma = self.rows.decimal_comma();
        let has_ambiguous_points = self.rows.has_ambiguous_points();
        let has_read_blocks = self.rows.read_blocks(demand, out, |plain, block: &Block<'_>| {
            let columns = plain.columns();
            let width = columns.len();
            let mut cells = Vec::with_capacity(block.len() * width);
            let count = block.lines().take_while(|line| plain.split(line, &mut cells)).count();
            convert_block(format, block, count, demand.is_batched, |rows| {
                let cells = cells.get(rows.start * width..rows.end * width).unwrap_or_default();
                format.convert_csv(&CsvRows { columns, cells, decimal_comma, has_ambiguous_points })
            })
        })?;
        if !has_read_blocks {
            let record = self.rows.next_record(|_, columns, cells| {
                format.convert_csv(&CsvRows { columns, cells, decimal_comma, has_ambiguous_points }).map_err(row_error)
            })?;
            out.extend(record.map(|record| record.sized(|batch| format.memory_bytes(batch))));
        }
        Ok(())
    }
}

fn row_error(error: BatchError) -> RowError {
    match error {
        BatchError::Row { reason, .. } => RowError::Row(RowFault::Invalid { why: reason }),
        BatchError::MissingColumn(name) => RowError::Header(Mismatch::Missing(name)),
        BatchError::Unusable(why) => RowError::Header(Mismatch::Ambiguous(why)),
    }
}

impl<T> CsvSource<T> {
    /// Reads batches of a custom format. For Arrow batches, use `batches` from the prelude.
    pub fn batches_of(self, format: impl BatchFormat<Batch = T>) -> FileSource<T>
    where
        T: Clone + 'static,
    {
        let Self { cursor, settings, .. } = self;
        let fields = format.fields();
        let format = Arc::new(format);
        let shape = if fields.is_empty() { Shape::Map } else { Shape::Struct(fields) };
        let open = move |input| {
            RowReader::open(input, settings.clone(), shape.clone())
                .map(|rows| BatchReader { rows, format: format.clone() })
        };
        FileSource::new(cursor.path, cursor.options, Arc::new(move |input| Ok(Box::new(open(input)?)))).of_batches()
    }
}
