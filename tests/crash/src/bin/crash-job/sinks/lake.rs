//! The Delta Lake and Iceberg sinks.

use std::sync::Arc;

use ratified_crash::job::{Row, Workload};
#[cfg(feature = "delta")]
use ratified_delta::DeltaTable;
#[cfg(feature = "iceberg")]
use ratified_iceberg::IcebergTable;
use ratified_lake::{
    LakeSink,
    arrow::schema::{DataType, Field, Schema},
    format::TableFormat,
};
use serde::Serialize;

/// NaN becomes null, which the column does not allow.
#[derive(Serialize)]
pub(super) struct LakeRow {
    n: i64,
    value: Option<f64>,
    parity: i64,
}

impl From<Row> for LakeRow {
    fn from(Row { n, value }: Row) -> Self {
        Self { n: n as i64, value: (!value.is_nan()).then_some(value), parity: n as i64 % 2 }
    }
}

pub(super) fn sink<F: TableFormat>(job: &Workload, part: &'static str, table: F) -> LakeSink<F, LakeRow> {
    let columns = [("n", DataType::Int64), ("value", DataType::Float64), ("parity", DataType::Int64)];
    let schema = Schema::new(columns.map(|(name, kind)| Field::new(name, kind, false)).to_vec());
    let pass = job.steps(part);
    LakeSink::records(table)
        .create_table_with(Arc::new(schema))
        .partition_by(["parity"])
        .on_step(move |step| pass(&step))
}

#[cfg(feature = "delta")]
pub(super) fn delta(job: &Workload, part: &'static str) -> LakeSink<DeltaTable, LakeRow> {
    sink(job, part, DeltaTable::at(job.spec.dir.join(part).display().to_string()))
}

#[cfg(feature = "iceberg")]
pub(super) fn iceberg(job: &Workload, part: &'static str, url: &str) -> LakeSink<IcebergTable, LakeRow> {
    let table = IcebergTable::rest(url, format!("crash.{}", job.spec.location(part)));
    sink(job, part, table).staging_prefix(job.spec.dir.join(part).display().to_string())
}
