//! JSON Lines as batches.

use std::{io, sync::Arc};

use super::{BatchFormat, convert_block};
use crate::{
    bytes::{input::Input, json_array::Arrays},
    error::{BatchError, Result, failed},
    json::{JsonLinesSource, columns::JsonColumns},
    lines::source::TextLines,
    records::{
        blocks::Block,
        decode::{Decode, Demand, Reader},
        path_columns::AddedColumn,
        record::FileRecord,
    },
    sources::file::FileSource,
};

/// A short line may stand for many empty cells.
const MAX_READ_CELLS: usize = 4 << 20;

pub(crate) struct JsonBatches<F> {
    pub(crate) lines: TextLines,
    pub(crate) columns: Vec<AddedColumn>,
    pub(crate) format: Arc<F>,
}

impl<F: BatchFormat> Reader for JsonBatches<F> {
    fn input(&mut self) -> &mut Input {
        self.lines.input()
    }

    fn max_lines(&self) -> usize {
        (MAX_READ_CELLS / self.format.width().max(1)).max(1)
    }
}

impl<F: BatchFormat> Decode<F::Batch> for JsonBatches<F> {
    fn decode(&mut self, demand: Demand<'_, F::Batch>, out: &mut Vec<FileRecord<F::Batch>>) -> Result<()> {
        self.lines.blocks.limit_lines(self.max_lines());
        let format = &*self.format;
        let columns = JsonColumns::new(&self.columns, |name| format.rejects_string(name));
        let convert = |block: &Block<'_>| {
            let mut lines: Vec<_> = block.lines().take_while(|line| !line.trim_ascii().is_empty()).collect();
            let extended: Vec<_>;
            if !columns.is_empty() {
                extended = lines.iter().copied().map_while(|line| columns.add_to(line).ok()).collect();
                lines = extended.iter().map(|line| &**line).collect();
            }
            let convert = |rows| format.convert_json(lines.get(rows).unwrap_or_default());
            convert_block(format, block, lines.len(), demand.is_batched, convert)
        };
        if self.lines.read_blocks(demand, convert, out)? {
            return Ok(());
        }
        let mut unusable = None;
        let record = self.lines.next_record(|line| {
            format.convert_json(&[&columns.add_to(line)?]).map_err(|error| match error {
                BatchError::Row { reason, .. } => reason,
                other => unusable.insert(other.to_string()).clone(),
            })
        })?;
        if let Some(why) = unusable {
            return Err(failed(self.lines.input().path())(io::Error::new(io::ErrorKind::InvalidInput, why)));
        }
        out.extend(record.map(|record| record.sized(|batch| format.memory_bytes(batch))));
        Ok(())
    }
}

impl<T> JsonLinesSource<T> {
    /// Reads batches of a custom format. For Arrow batches, use `batches` from the prelude.
    pub fn batches_of(self, format: impl BatchFormat<Batch = T>) -> FileSource<T>
    where
        T: Clone + 'static,
    {
        let format = Arc::new(format);
        let source = self.lines.of_json(Arrays::Always).decoded(move |mut lines| {
            let columns = self.columns.of(lines.input().facts());
            Box::new(JsonBatches { lines, columns, format: format.clone() })
        });
        source.of_batches()
    }
}
