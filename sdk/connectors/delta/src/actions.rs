//! The log actions of a commit: an `add` action per file, and two `txn` actions for the *head*, which is the id of the
//! client's latest transaction. A `txn` action holds only one signed 64-bit version, so the id takes two.

use std::{
    fmt::Write as _,
    sync::Arc,
    time::{SystemTime, UNIX_EPOCH},
};

use arrow_schema::{DataType, Field, Schema};
use delta_kernel::{
    EngineData, KernelResult,
    arrow::json::ReaderBuilder,
    engine::{arrow_conversion::TryFromKernel as _, arrow_data::ArrowEngineData},
    schema::StructType,
};
use ratified_lake::format::DataFile;
use ratified_runtime::TxnId;
use serde_json::json;

pub(crate) fn application_ids(key: &str) -> [String; 2] {
    [format!("{key}.v1.high"), format!("{key}.v1.low")]
}

/// Splits the 122 variable bits of a UUIDv7 into two non-negative application versions.
pub(crate) fn split(txn: TxnId) -> [i64; 2] {
    let id = txn.as_uuid().as_u128();
    // A UUIDv7 has 48 bits of time, 4 of version, 12 variable ones, 2 of variant and 62 variable ones.
    let bits = (id >> 80) << 74 | low_bits(id >> 64, 12) << 62 | low_bits(id, 62);
    [bits >> 61, low_bits(bits, 61)].map(|half| half as i64)
}

/// The inverse of [`split`]. `None` if a half is out of range.
pub(crate) fn join(halves: [i64; 2]) -> Option<TxnId> {
    let [high, low] = halves.map(|half| u128::try_from(half).ok().filter(|half| half >> 61 == 0));
    let bits = high? << 61 | low?;
    let id = (bits >> 74) << 80 | low_bits(bits >> 62, 12) << 64 | low_bits(bits, 62);
    TxnId::from_bytes((id | TxnId::FIRST.as_uuid().as_u128()).to_be_bytes()).ok()
}

fn low_bits(value: u128, count: u32) -> u128 {
    value & ((1 << count) - 1)
}

pub(crate) fn unix_millis(time: SystemTime) -> i64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |since| i64::try_from(since.as_millis()).unwrap_or(i64::MAX))
}

/// Keeps the statistics of the columns in `statistics`, which are those that the table indexes now.
pub(crate) fn add_files(files: &[DataFile], statistics: &StructType) -> KernelResult<Vec<Box<dyn EngineData>>> {
    let key = Field::new("key", DataType::Utf8, false);
    let value = Field::new("value", DataType::Utf8, true);
    let schema = Schema::new(vec![
        Field::new("path", DataType::Utf8, false),
        Field::new_map("partitionValues", "key_value", key, value, false, false),
        Field::new("size", DataType::Int64, false),
        Field::new("modificationTime", DataType::Int64, false),
        Field::new_struct("stats", Schema::try_from_kernel(statistics)?.fields, true),
    ]);
    let mut lines = String::new();
    let now = unix_millis(SystemTime::now());
    for DataFile { path, partition, bytes, statistics, .. } in files {
        let path = json!(crate::paths::uri(path));
        let _ = write!(lines, r#"{{"path":{path},"partitionValues":{partition},"size":{bytes},"#);
        let _ = writeln!(lines, r#""modificationTime":{now},"stats":{statistics}}}"#);
    }
    let reader = ReaderBuilder::new(Arc::new(schema)).with_batch_size(files.len().clamp(1, 256));
    reader.build(lines.as_bytes())?.map(|batch| Ok(Box::new(ArrowEngineData::new(batch?)) as _)).collect()
}

pub(crate) const ENGINE_INFO: &str = concat!("ratified/", env!("CARGO_PKG_VERSION"));

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_head_has_a_stable_encoding_that_keeps_every_bit() {
        assert_eq!(application_ids("k"), ["k.v1.high", "k.v1.low"]);
        assert_eq!(split("00000000-0001-7002-a000-000000000003".parse().unwrap()), [8197, 3]);
        assert_eq!(split(TxnId::last_of(u64::MAX)), [(1 << 61) - 1; 2]);
        for halves in (0..61).flat_map(|bit| [[1 << bit, 0], [0, 1 << bit]]) {
            assert_eq!(split(join(halves).unwrap()), halves);
        }
        assert_eq!((join([-1, 0]), join([0, 1 << 61])), (None, None));
    }
}
