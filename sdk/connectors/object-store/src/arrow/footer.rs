//! Finishes a Parquet file with a footer that older readers can parse.
//!
//! `parquet` 60 declares the IEEE 754 total order for float columns, and has no option to omit it. Readers that predate
//! that order reject the file, so the footer is changed to declare the type-defined order. The bounds are valid in both
//! orders unless a chunk has a NaN, which engines sort differently. Such a chunk loses its bounds and its column index.

use parquet::{
    arrow::ArrowWriter,
    errors::ParquetError,
    file::{
        metadata::{ColumnChunkMetaData, ParquetMetaData, ParquetMetaDataWriter},
        statistics::{Statistics, ValueStatistics},
    },
};

/// The footer's length and the magic number.
const TAIL_BYTES: usize = 8;
/// The members of the Thrift union `ColumnOrder`, in the compact protocol.
const TYPE_ORDER: [u8; 3] = [0x1c, 0, 0];
const IEEE_754_ORDER: [u8; 3] = [0x2c, 0, 0];

/// Writes the rest of the file to the writer's buffer. The returned metadata keeps all statistics.
///
/// # Errors
/// The file cannot be encoded.
pub fn finish_file(writer: &mut ArrowWriter<Vec<u8>>) -> Result<ParquetMetaData, ParquetError> {
    let metadata = writer.finish()?;
    for_old_readers(writer.inner_mut(), &metadata).map(|()| metadata)
}

pub(super) fn for_old_readers(output: &mut Vec<u8>, metadata: &ParquetMetaData) -> Result<(), ParquetError> {
    let columns = metadata.file_metadata().schema_descr().num_columns();
    if !column_orders(output, columns).is_some_and(|orders| orders.contains(&IEEE_754_ORDER)) {
        return Ok(());
    }
    if metadata.row_groups().iter().flat_map(|group| group.columns()).any(has_nan) {
        let start = footer_start(output).ok_or_else(|| ParquetError::General("the footer is incomplete".into()))?;
        output.truncate(start);
        ParquetMetaDataWriter::new(&mut *output, &without_nan_bounds(metadata.clone())?).finish()?;
    }
    for order in column_orders(output, columns).into_iter().flatten().filter(|order| **order == IEEE_754_ORDER) {
        *order = TYPE_ORDER;
    }
    Ok(())
}

/// The last field of the footer. `None` in an encrypted file, whose footer must not be changed.
fn column_orders(output: &mut [u8], columns: usize) -> Option<&mut [[u8; 3]]> {
    // One byte ends the footer's struct.
    let end = output.len().checked_sub(TAIL_BYTES + 1).filter(|_| output.ends_with(b"PAR1"))?;
    let (orders, _) = output.get_mut(end.checked_sub(columns * TYPE_ORDER.len())?..end)?.as_chunks_mut();
    orders.iter().all(|order| [TYPE_ORDER, IEEE_754_ORDER].contains(order)).then_some(orders)
}

fn footer_start(output: &[u8]) -> Option<usize> {
    let (content, tail) = output.split_last_chunk::<TAIL_BYTES>()?;
    content.len().checked_sub(u32::from_le_bytes(*tail.first_chunk()?).try_into().ok()?)
}

fn has_nan(chunk: &ColumnChunkMetaData) -> bool {
    chunk.statistics().and_then(Statistics::nan_count_opt).is_some_and(|count| count > 0)
}

fn without_nan_bounds(metadata: ParquetMetaData) -> Result<ParquetMetaData, ParquetError> {
    // The indexes stay in the file, at the offsets that the chunks have.
    let mut builder = metadata.into_builder().set_page_index(None);
    let mut groups = builder.take_row_groups();
    for chunk in groups.iter_mut().flat_map(|group| group.columns_mut()).filter(|chunk| has_nan(chunk)) {
        let counts = chunk.statistics().map(|statistics| match statistics {
            Statistics::Float(of) => Statistics::Float(only_counts(of)),
            Statistics::Double(of) => Statistics::Double(only_counts(of)),
            Statistics::FixedLenByteArray(of) => Statistics::FixedLenByteArray(only_counts(of)),
            other => other.clone(),
        });
        let edited = chunk.clone().into_builder().set_column_index_offset(None).set_column_index_length(None);
        *chunk = counts.into_iter().fold(edited, |edited, counts| edited.set_statistics(counts)).build()?;
    }
    Ok(builder.set_row_groups(groups).build())
}

fn only_counts<T>(of: &ValueStatistics<T>) -> ValueStatistics<T> {
    ValueStatistics::new(None, None, None, of.null_count_opt(), false).with_nan_count(of.nan_count_opt())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow_array::{ArrayRef, Float64Array, Int32Array, RecordBatch};
    use bytes::Bytes;
    use parquet::{
        arrow::arrow_reader::{ArrowReaderOptions, ParquetRecordBatchReaderBuilder},
        basic::ColumnOrder,
        file::{metadata::PageIndexPolicy, properties::WriterProperties},
    };

    use super::*;

    #[test]
    fn floats_get_the_type_defined_order_and_chunks_with_nan_lose_their_bounds() {
        for last in [4.0, f64::NAN] {
            let floats: ArrayRef = Arc::new(Float64Array::from(vec![1.0, 2.0, 3.0, last]));
            let integers: ArrayRef = Arc::new(Int32Array::from(vec![1, 2, 3, 4]));
            let batch = RecordBatch::try_from_iter([("float", floats), ("integer", integers)]).unwrap();
            let properties = WriterProperties::builder().set_max_row_group_row_count(Some(2)).build();
            let mut writer = ArrowWriter::try_new(Vec::new(), batch.schema(), Some(properties)).unwrap();
            writer.write(&batch).unwrap();
            finish_file(&mut writer).unwrap();

            let options = ArrowReaderOptions::new().with_page_index_policy(PageIndexPolicy::Optional);
            let file = Bytes::from(writer.inner().clone());
            let reader = ParquetRecordBatchReaderBuilder::try_new_with_options(file, options).unwrap();
            let metadata = reader.metadata().clone();
            assert!(matches!(metadata.file_metadata().column_order(0), ColumnOrder::TYPE_DEFINED_ORDER(_)));
            let chunks = metadata.row_groups().iter().flat_map(|group| group.columns());
            let has_bounds = |chunk: &ColumnChunkMetaData| {
                (chunk.statistics().unwrap().max_bytes_opt().is_some(), chunk.column_index_offset().is_some())
            };
            let expected = [true, true, !last.is_nan(), true].map(|has| (has, has));
            assert_eq!(chunks.map(has_bounds).collect::<Vec<_>>(), expected);
            assert_eq!(reader.build().unwrap().next().unwrap().unwrap(), batch);
        }
    }
}
