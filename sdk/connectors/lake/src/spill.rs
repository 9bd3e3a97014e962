//! Collects the rows of many partitions in an unnamed temporary file, so that each can become one large data file.

use std::{
    collections::{BTreeMap, VecDeque},
    env,
    fmt::Display,
    fs::File,
    io::{Read as _, Seek as _, SeekFrom, Write as _},
    mem,
    ops::Range,
};

use arrow_array::RecordBatch;
use arrow_ipc::{reader::StreamReader, writer::StreamWriter};
use arrow_schema::Schema;
use arrow_select::concat::concat_batches;
use ratified_runtime::SinkError;

const MAX_BYTES: u64 = 2 << 30;
const READ_BYTES: usize = 256 << 10;

/// All pushes precede the first pop.
pub(crate) struct Spill {
    file: File,
    length: u64,
    writer: StreamWriter<Vec<u8>>,
    /// The schema message. Table schemas have no dictionaries, so any batches can follow it.
    header: Vec<u8>,
    batches: BTreeMap<usize, VecDeque<Range<u64>>>,
    count: usize,
}

impl Spill {
    pub(crate) fn new(schema: &Schema) -> Result<Self, SinkError> {
        let mut writer = StreamWriter::try_new(Vec::new(), schema).map_err(failed)?;
        let header = mem::take(writer.get_mut());
        let file = tempfile::tempfile().map_err(failed)?;
        Ok(Self { file, length: 0, writer, header, batches: BTreeMap::new(), count: 0 })
    }

    pub(crate) fn push(&mut self, partition: usize, batch: &RecordBatch) -> Result<(), SinkError> {
        self.writer.write(batch).map_err(failed)?;
        let start = self.length;
        let message = self.writer.get_mut();
        self.file.write_all(message).map_err(failed)?;
        self.length += message.len() as u64;
        message.clear();
        self.batches.entry(partition).or_default().push_back(start..self.length);
        self.count += 1;
        Ok(())
    }

    pub(crate) fn contains(&self, partition: usize) -> bool {
        self.batches.contains_key(&partition)
    }

    pub(crate) fn is_full(&self, index_bytes: usize) -> bool {
        self.length > MAX_BYTES || self.count * size_of::<Range<u64>>() > index_bytes
    }

    /// Removes the oldest rows of the first partition.
    pub(crate) fn pop(&mut self) -> Result<Option<(usize, RecordBatch)>, SinkError> {
        let Some(mut entry) = self.batches.first_entry() else { return Ok(None) };
        let partition = *entry.key();
        let mut messages = Vec::with_capacity(READ_BYTES);
        while messages.len() < READ_BYTES
            && let Some(range) = entry.get_mut().pop_front()
        {
            let mut message = vec![0; (range.end - range.start) as usize];
            self.file.seek(SeekFrom::Start(range.start)).map_err(failed)?;
            self.file.read_exact(&mut message).map_err(failed)?;
            messages.append(&mut message);
        }
        if entry.get().is_empty() {
            entry.remove();
        }
        let reader = StreamReader::try_new(self.header.as_slice().chain(messages.as_slice()), None).map_err(failed)?;
        let schema = reader.schema();
        let batches: Vec<_> = reader.collect::<Result<_, _>>().map_err(failed)?;
        Ok(Some((partition, concat_batches(&schema, &batches).map_err(failed)?)))
    }
}

fn failed(error: impl Display) -> SinkError {
    SinkError::unusable(format!(
        "cannot buffer rows in {}: {error}; set TMPDIR to a writable directory with free space",
        env::temp_dir().display()
    ))
}

#[cfg(test)]
mod tests {
    use std::{collections::HashMap, sync::Arc};

    use arrow_array::{Int64Array, cast::AsArray as _, types::Int64Type};
    use arrow_schema::{DataType, Field};

    use super::*;

    #[test]
    fn rows_return_by_partition_in_order_with_their_field_ids() {
        let id = HashMap::from([("PARQUET:field_id".to_owned(), "7".to_owned())]);
        let schema = Arc::new(Schema::new(vec![Field::new("n", DataType::Int64, false).with_metadata(id)]));
        let mut spill = Spill::new(&schema).unwrap();
        for start in (0..100_000).step_by(10_000) {
            let values = Arc::new(Int64Array::from_iter_values(start..start + 10_000));
            let batch = RecordBatch::try_new(schema.clone(), vec![values]).unwrap();
            spill.push(1, &batch).and_then(|()| spill.push(0, &batch)).unwrap();
        }
        let mut found = Vec::new();
        while let Some((partition, batch)) = spill.pop().unwrap() {
            assert_eq!(batch.schema(), schema);
            found.extend(batch.column(0).as_primitive::<Int64Type>().values().iter().map(|value| (partition, *value)));
        }
        assert!(found.into_iter().eq((0..2).flat_map(|partition| (0..100_000).map(move |value| (partition, value)))));
    }
}
