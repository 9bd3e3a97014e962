//! Splits a batch into Hive partitions.

use std::collections::BTreeMap;

use arrow_array::{RecordBatch, UInt64Array};
use arrow_cast::display::{ArrayFormatter, FormatOptions};
use arrow_select::take::take_record_batch;
use ratified_runtime::{SinkError, author::Partition};

/// Returns each partition's path and rows. The rows keep their order.
pub(crate) fn by_columns(batch: &RecordBatch, names: &[String]) -> Result<Vec<(String, RecordBatch)>, SinkError> {
    let options = FormatOptions::new().with_display_error(false);
    let mut columns = Vec::new();
    for name in names {
        let missing = || SinkError::unusable(format!("the batch has no column {name:?}; correct partition_by_columns"));
        let column = batch.column_by_name(name).ok_or_else(missing)?;
        let values = ArrayFormatter::try_new(column, &options).map_err(SinkError::unusable)?;
        columns.push((name, column.logical_nulls(), values));
    }
    let mut groups: BTreeMap<String, Vec<u64>> = BTreeMap::new();
    for row in 0..batch.num_rows() {
        let mut partition = Partition::default();
        for (name, nulls, values) in &columns {
            let is_valid = nulls.as_ref().is_none_or(|nulls| nulls.is_valid(row));
            let value = is_valid.then(|| values.value(row).try_to_string()).transpose();
            partition = partition.and_optional(name, value.map_err(SinkError::invalid_record)?);
        }
        groups.entry(partition.path()?.to_owned()).or_default().push(row as u64);
    }
    let take = |rows| take_record_batch(batch, &UInt64Array::from(rows)).map_err(SinkError::unusable);
    groups.into_iter().map(|(path, rows)| Ok((path, take(rows)?))).collect()
}
