//! Merges the statistics of a Parquet file's row groups.

use parquet::{
    basic::ConvertedType,
    file::{
        metadata::{ColumnChunkMetaData, ParquetMetaData},
        statistics::{Statistics, ValueStatistics},
    },
    schema::types::ColumnDescriptor,
};

/// A lower or upper bound of a column.
#[derive(Debug, Clone, PartialEq, PartialOrd)]
#[non_exhaustive]
pub enum Bound {
    /// A boolean.
    Boolean(bool),
    /// An integer, date, time or timestamp.
    Int(i64),
    /// A floating-point number, never NaN.
    Float(f64),
    /// An unscaled decimal.
    Decimal(i128),
    /// A string or binary value. A long one is shortened to a bound that still holds.
    Bytes(Vec<u8>),
}

/// The statistics of one leaf column in one file.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ColumnStatistics {
    /// The Parquet column path.
    pub path: Vec<String>,
    /// The Parquet field id.
    pub field_id: Option<i32>,
    /// Whether the column is inside a list or map.
    pub repeated: bool,
    /// The compressed size.
    pub bytes: u64,
    /// The number of values, including nulls.
    pub values: u64,
    /// The number of nulls, if known.
    pub nulls: Option<u64>,
    /// The number of NaNs in a floating-point column, if known.
    pub nans: Option<u64>,
    /// A lower bound of all values except nulls and NaNs.
    pub min: Option<Bound>,
    /// An upper bound of the same values.
    pub max: Option<Bound>,
    /// Whether no bound was shortened, so that both are values of the column.
    pub is_exact: bool,
}

pub(crate) fn of_file(file: &ParquetMetaData) -> Vec<ColumnStatistics> {
    let chunks = |index| file.row_groups().iter().map(|group| group.column(index)).collect::<Vec<_>>();
    let columns = file.file_metadata().schema_descr().columns();
    columns.iter().enumerate().map(|(index, column)| of_column(column, &chunks(index))).collect()
}

fn of_column(column: &ColumnDescriptor, chunks: &[&ColumnChunkMetaData]) -> ColumnStatistics {
    let is_decimal = column.converted_type() == ConvertedType::DECIMAL;
    let ranges: Option<(Vec<_>, Vec<_>)> = chunks
        .iter()
        .filter(|chunk| nulls(chunk).unwrap_or(0) + nans(chunk).unwrap_or(0) < values(chunk))
        .map(|chunk| range(chunk.statistics()?, is_decimal))
        .collect();
    let (minima, maxima) = ranges.unwrap_or_default();
    let info = column.self_type().get_basic_info();
    ColumnStatistics {
        path: column.path().parts().to_vec(),
        field_id: info.has_id().then(|| info.id()),
        repeated: column.max_rep_level() > 0,
        bytes: chunks.iter().map(|chunk| chunk.compressed_size().unsigned_abs()).sum(),
        values: chunks.iter().copied().map(values).sum(),
        nulls: chunks.iter().copied().map(nulls).sum(),
        nans: chunks.iter().copied().map(nans).sum(),
        is_exact: chunks.iter().filter_map(|chunk| chunk.statistics()).all(is_exact),
        min: minima.into_iter().reduce(|a, b| if is_less(&b, &a) { b } else { a }),
        max: maxima.into_iter().reduce(|a, b| if is_less(&a, &b) { b } else { a }),
    }
}

fn is_exact(statistics: &Statistics) -> bool {
    statistics.min_bytes_opt().is_none() || (statistics.min_is_exact() && statistics.max_is_exact())
}

fn is_less(a: &Bound, b: &Bound) -> bool {
    match (a, b) {
        (Bound::Float(a), Bound::Float(b)) => a.total_cmp(b).is_lt(),
        _ => a < b,
    }
}

fn values(chunk: &ColumnChunkMetaData) -> u64 {
    chunk.num_values().unsigned_abs()
}

fn nulls(chunk: &ColumnChunkMetaData) -> Option<u64> {
    chunk.statistics()?.null_count_opt()
}

fn nans(chunk: &ColumnChunkMetaData) -> Option<u64> {
    match chunk.statistics()? {
        Statistics::Float(_) | Statistics::Double(_) if nulls(chunk) == Some(values(chunk)) => Some(0),
        other => other.nan_count_opt(),
    }
}

fn range(statistics: &Statistics, is_decimal: bool) -> Option<(Bound, Bound)> {
    fn both<T>(statistics: &ValueStatistics<T>, bound: impl Fn(&T) -> Bound) -> Option<(Bound, Bound)> {
        Some((bound(statistics.min_opt()?), bound(statistics.max_opt()?)))
    }
    let integer = |value: i64| if is_decimal { Bound::Decimal(value.into()) } else { Bound::Int(value) };
    let bytes = |value: &[u8]| {
        if !is_decimal {
            return Bound::Bytes(value.to_vec());
        }
        let sign = -i128::from(value.first().is_some_and(|byte| *byte >= 0x80));
        Bound::Decimal(value.iter().fold(sign, |unscaled, byte| unscaled << 8 | i128::from(*byte)))
    };
    match statistics {
        Statistics::Boolean(of) => both(of, |value| Bound::Boolean(*value)),
        Statistics::Int32(of) => both(of, |value| integer((*value).into())),
        Statistics::Int64(of) => both(of, |value| integer(*value)),
        Statistics::Float(of) => both(of, |value| Bound::Float((*value).into())),
        Statistics::Double(of) => both(of, |value| Bound::Float(*value)),
        Statistics::ByteArray(of) => both(of, |value| bytes(value.data())),
        Statistics::FixedLenByteArray(of) => both(of, |value| bytes(value.data())),
        Statistics::Int96(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow_array::{ArrayRef, Decimal128Array, Float64Array, RecordBatch};
    use parquet::{arrow::ArrowWriter, file::properties::WriterProperties};

    use super::*;

    #[test]
    fn row_groups_of_only_nulls_or_nans_do_not_affect_the_bounds() {
        let floats: ArrayRef =
            Arc::new(Float64Array::from(vec![Some(f64::NAN), None, Some(0.0), Some(-0.0), Some(2.5)]));
        let decimals: ArrayRef = Arc::new(Decimal128Array::from(vec![Some(3), Some(-300), None, None, Some(1 << 70)]));
        let batch = RecordBatch::try_from_iter([("float", floats), ("decimal", decimals)]).unwrap();
        let properties = WriterProperties::builder().set_max_row_group_row_count(Some(1)).build();
        let mut writer = ArrowWriter::try_new(Vec::new(), batch.schema(), Some(properties)).unwrap();
        writer.write(&batch).unwrap();
        let [float, decimal] = of_file(&writer.close().unwrap()).try_into().unwrap();
        assert_eq!((float.values, float.nulls, float.nans, float.max), (5, Some(1), Some(1), Some(Bound::Float(2.5))));
        assert!(matches!(float.min, Some(Bound::Float(zero)) if zero == 0.0 && zero.is_sign_negative()));
        assert_eq!((decimal.min, decimal.max), (Some(Bound::Decimal(-300)), Some(Bound::Decimal(1 << 70))));
    }
}
