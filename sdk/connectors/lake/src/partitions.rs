//! Assigns rows to partitions.

use std::{collections::HashMap, sync::Arc};

use arrow_array::RecordBatch;
use arrow_row::{RowConverter, SortField};
use ratified_object_store::spi::data_bytes;
use ratified_runtime::SinkError;

use crate::format::{Layout, Partition};

/// The memory of an array apart from its values.
const ARRAY_BYTES: usize = 1024;
const MAX_PARTITIONS: usize = 100_000;

/// A validated batch in the schema of the data files.
pub(crate) struct Rows {
    pub(crate) batch: RecordBatch,
    /// Each row's index in [`Partitions::all`]. Empty in an unpartitioned table.
    pub(crate) partitions: Vec<usize>,
    /// The estimated memory, including the indexes that group the rows.
    pub(crate) bytes: usize,
}

/// The partitions of one transaction.
#[derive(Default)]
pub(crate) struct Partitions {
    indexes: HashMap<Box<[u8]>, usize>,
    pub(crate) all: Vec<Arc<Partition>>,
    /// The size of their values, which stay in memory until the commit.
    pub(crate) key_bytes: usize,
}

impl Partitions {
    pub(crate) fn assign(&mut self, layout: &dyn Layout, batch: RecordBatch) -> Result<Rows, SinkError> {
        let partitions = self.of_rows(layout, &batch)?;
        let batch = layout.to_file(batch)?;
        Ok(Rows { bytes: memory_size(&batch) + partitions.len() * 32, batch, partitions })
    }

    pub(crate) fn of_rows(&mut self, layout: &dyn Layout, batch: &RecordBatch) -> Result<Vec<usize>, SinkError> {
        let keys = layout.partition_keys(batch)?;
        if keys.is_empty() {
            self.index(&[], || layout.partition(&[], 0))?;
            return Ok(Vec::new());
        }
        let fields = keys.iter().map(|key| SortField::new(key.data_type().clone())).collect();
        let encoded = RowConverter::new(fields).and_then(|converter| converter.convert_columns(&keys));
        let encoded = encoded.map_err(SinkError::unusable)?;
        let mut partitions = Vec::with_capacity(batch.num_rows());
        let mut previous = None;
        for (row, key) in encoded.iter().enumerate() {
            let index = match previous {
                Some((same, index)) if same == key => index,
                _ => self.index(key.data(), || layout.partition(&keys, row))?,
            };
            previous = Some((key, index));
            partitions.push(index);
        }
        Ok(partitions)
    }

    fn index(
        &mut self,
        key: &[u8],
        describe: impl FnOnce() -> Result<Partition, SinkError>,
    ) -> Result<usize, SinkError> {
        if let Some(index) = self.indexes.get(key) {
            return Ok(*index);
        }
        let index = self.all.len();
        if index >= MAX_PARTITIONS {
            return Err(SinkError::capacity(format!(
                "a transaction spans more than {MAX_PARTITIONS} partitions; commit more often or use coarser partitions"
            )));
        }
        self.all.push(Arc::new(describe()?));
        self.key_bytes += key.len();
        self.indexes.insert(key.into(), index);
        Ok(index)
    }
}

/// Counts spare capacity, but not the whole of a buffer or a dictionary of which the batch uses a small part.
pub(crate) fn memory_size(batch: &RecordBatch) -> usize {
    batch.get_array_memory_size().min(2 * data_bytes(batch) + ARRAY_BYTES * batch.num_columns())
}
