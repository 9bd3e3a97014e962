//! Encodes the manifest of an append.
//!
//! `ManifestWriter` in `iceberg` 0.11 is unsuitable for a long-running job: it leaks each partition field's name once per
//! file. It also writes UUID partitions with the wrong Avro type, and does not escape field names.

use std::cmp::Ordering;

use iceberg::spec::{
    Datum, FieldSummary, ManifestContentType, ManifestFile, PartitionField, PartitionSpec, PrimitiveLiteral,
    PrimitiveType, Schema, Type,
};
use ratified_lake::format::DataFile;
use ratified_runtime::SinkError;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::{
    avro::{self, Encoder},
    layout::{malformed_note, partition_type},
    metrics::ColumnMetrics,
    snapshot::NewSnapshot,
    value::Encoded,
};

const STATUS_ADDED: i64 = 1;
const CONTENT_DATA: i64 = 0;

/// Returns the manifest and its entry in the manifest list. It has format version 2, which version 3 tables accept too.
pub(crate) fn encode(
    snapshot: &NewSnapshot<'_>,
    schema: &Schema,
    spec: &PartitionSpec,
    files: &[DataFile],
) -> Result<(Vec<u8>, ManifestFile), SinkError> {
    let types = spec.fields().iter().map(|field| partition_type(field, schema)).collect::<Result<Vec<_>, _>>()?;
    let partitions = files.iter().map(|file| partition(file, &types)).collect::<Result<Vec<_>, _>>()?;
    let mut entries = Encoder::default();
    for (file, partition) in files.iter().zip(&partitions) {
        entry(&mut entries, snapshot, file, partition)?;
    }
    let header = [
        ("avro.schema", entry_schema(spec.fields(), &types).to_string()),
        ("avro.codec", "null".to_owned()),
        ("schema", json!(schema).to_string()),
        ("schema-id", schema.schema_id().to_string()),
        ("partition-spec", json!(spec.fields()).to_string()),
        ("partition-spec-id", spec.spec_id().to_string()),
        ("format-version", "2".to_owned()),
        ("content", "data".to_owned()),
    ];
    let bytes = entries.into_file(files.len(), &header);
    let summaries = (0..types.len()).map(|index| summary(partitions.iter().filter_map(|values| values.get(index))));
    let listed = ManifestFile {
        manifest_path: snapshot.manifest.clone(),
        manifest_length: bytes.len().try_into().map_err(malformed_note)?,
        partition_spec_id: spec.spec_id(),
        content: ManifestContentType::Data,
        sequence_number: snapshot.sequence_number,
        min_sequence_number: snapshot.sequence_number,
        added_snapshot_id: snapshot.id,
        added_files_count: Some(files.len().try_into().map_err(malformed_note)?),
        existing_files_count: Some(0),
        deleted_files_count: Some(0),
        added_rows_count: Some(files.iter().map(|file| file.rows).sum()),
        existing_rows_count: Some(0),
        deleted_rows_count: Some(0),
        // Readers disagree about the order of UUIDs, and a summary without bounds would mean that all values are null.
        partitions: if types.contains(&PrimitiveType::Uuid) {
            None
        } else {
            Some(summaries.collect::<Result<_, _>>()?)
        },
        key_metadata: None,
        first_row_id: None,
    };
    Ok((bytes, listed))
}

fn partition(file: &DataFile, types: &[PrimitiveType]) -> Result<Vec<Option<Datum>>, SinkError> {
    let values = Vec::<Option<Encoded>>::deserialize(&file.partition).map_err(malformed_note)?;
    if values.len() != types.len() {
        return Err(malformed_note("the partition values do not match the spec"));
    }
    let decode = |(value, kind): (Option<Encoded>, &PrimitiveType)| {
        value.map(|value| Datum::try_from_bytes(&value.0, kind.clone()).map_err(malformed_note)).transpose()
    };
    values.into_iter().zip(types).map(decode).collect()
}

fn summary<'a>(values: impl Iterator<Item = &'a Option<Datum>> + Clone) -> Result<FieldSummary, SinkError> {
    let ordered = || values.clone().flatten().filter(|value| !value.is_nan());
    let compare = |a: &&Datum, b: &&Datum| a.partial_cmp(b).unwrap_or(Ordering::Equal);
    let bytes = |bound: Option<&Datum>| bound.map(Datum::to_bytes).transpose().map_err(malformed_note);
    Ok(FieldSummary {
        contains_null: values.clone().any(Option::is_none),
        contains_nan: Some(values.clone().flatten().any(Datum::is_nan)),
        lower_bound: bytes(ordered().min_by(compare))?,
        upper_bound: bytes(ordered().max_by(compare))?,
    })
}

/// Writes the fields in the order of [`entry_schema`].
fn entry(
    out: &mut Encoder,
    snapshot: &NewSnapshot<'_>,
    file: &DataFile,
    partition: &[Option<Datum>],
) -> Result<(), SinkError> {
    out.long(STATUS_ADDED);
    out.present(true);
    out.long(snapshot.id);
    // Both sequence numbers are inherited from the manifest list.
    out.present(false);
    out.present(false);
    out.long(CONTENT_DATA);
    out.bytes(format!("{}/{}", snapshot.table.location(), file.path));
    out.bytes("PARQUET");
    for value in partition {
        out.present(value.is_some());
        value.iter().try_for_each(|value| partition_value(out, value))?;
    }
    out.count(file.rows);
    out.count(file.bytes);
    let columns: Vec<ColumnMetrics> = serde_json::from_str(file.statistics.get()).map_err(malformed_note)?;
    metric(out, &columns, |column| Some(column.bytes), Encoder::count);
    metric(out, &columns, |column| column.values, Encoder::count);
    metric(out, &columns, |column| column.nulls, Encoder::count);
    metric(out, &columns, |column| column.nans, Encoder::count);
    metric(out, &columns, |column| Some(&column.lower.as_ref()?.0), Encoder::bytes);
    metric(out, &columns, |column| Some(&column.upper.as_ref()?.0), Encoder::bytes);
    // No key metadata, split offsets, equality ids or sort order.
    (0..4).for_each(|_| out.present(false));
    Ok(())
}

fn metric<'a, T: Copy>(
    out: &mut Encoder,
    columns: &'a [ColumnMetrics],
    select: impl Fn(&'a ColumnMetrics) -> Option<T>,
    encode: impl Fn(&mut Encoder, T),
) {
    let pairs: Vec<_> = columns.iter().filter_map(|column| Some((column.id, select(column)?))).collect();
    out.present(true);
    out.array(&pairs, |out, (id, value)| {
        out.long((*id).into());
        encode(out, *value);
    });
}

fn partition_value(out: &mut Encoder, value: &Datum) -> Result<(), SinkError> {
    match (value.literal(), value.data_type()) {
        (PrimitiveLiteral::Int(number), _) => out.long((*number).into()),
        (PrimitiveLiteral::Long(number), _) => out.long(*number),
        (PrimitiveLiteral::Int128(unscaled), PrimitiveType::Decimal { precision, .. }) => {
            out.fixed(unscaled.to_be_bytes().split_at(16 - decimal_size(*precision)).1);
        }
        (_, PrimitiveType::String | PrimitiveType::Binary) => out.bytes(value.to_bytes().map_err(malformed_note)?),
        // Avro and Iceberg encode booleans, floats and fixed-length values alike.
        _ => out.fixed(&value.to_bytes().map_err(malformed_note)?),
    }
    Ok(())
}

fn decimal_size(precision: u32) -> usize {
    Type::decimal_required_bytes(precision).map_or(16, |size| size as usize)
}

/// The names and field ids are those of the Iceberg specification.
fn entry_schema(fields: &[PartitionField], types: &[PrimitiveType]) -> Value {
    let record = |name: &str, fields: &[Value]| json!({"type": "record", "name": name, "fields": fields});
    let list = |id: i32, items: &str| json!({"type": "array", "items": items, "element-id": id});
    let map = |key: i32, kind: &str| {
        let pair = [required(key, "key", "int"), required(key + 1, "value", kind)];
        json!({"type": "array", "logicalType": "map", "items": record(&format!("k{key}_v{}", key + 1), &pair)})
    };
    let partition: Vec<_> = std::iter::zip(fields, types)
        .map(|(field, kind)| optional(field.field_id, &avro::name(&field.name), avro_type(field.field_id, kind)))
        .collect();
    let data_file = [
        required(134, "content", "int"),
        required(100, "file_path", "string"),
        required(101, "file_format", "string"),
        required(102, "partition", record("r102", &partition)),
        required(103, "record_count", "long"),
        required(104, "file_size_in_bytes", "long"),
        optional(108, "column_sizes", map(117, "long")),
        optional(109, "value_counts", map(119, "long")),
        optional(110, "null_value_counts", map(121, "long")),
        optional(137, "nan_value_counts", map(138, "long")),
        optional(125, "lower_bounds", map(126, "bytes")),
        optional(128, "upper_bounds", map(129, "bytes")),
        optional(131, "key_metadata", "bytes"),
        optional(132, "split_offsets", list(133, "long")),
        optional(135, "equality_ids", list(136, "int")),
        optional(140, "sort_order_id", "int"),
    ];
    let entry = [
        required(0, "status", "int"),
        optional(1, "snapshot_id", "long"),
        optional(3, "sequence_number", "long"),
        optional(4, "file_sequence_number", "long"),
        required(2, "data_file", record("r2", &data_file)),
    ];
    record("manifest_entry", &entry)
}

fn required(id: i32, name: &str, kind: impl Into<Value>) -> Value {
    json!({"name": name, "type": kind.into(), "field-id": id})
}

fn optional(id: i32, name: &str, kind: impl Into<Value>) -> Value {
    json!({"name": name, "type": ["null", kind.into()], "default": null, "field-id": id})
}

fn avro_type(id: i32, kind: &PrimitiveType) -> Value {
    let name = format!("fixed_{id}");
    let timestamp = |utc: bool| json!({"type": "long", "logicalType": "timestamp-micros", "adjust-to-utc": utc});
    match kind {
        PrimitiveType::Date => json!({"type": "int", "logicalType": "date"}),
        PrimitiveType::Time => json!({"type": "long", "logicalType": "time-micros"}),
        PrimitiveType::Timestamp => timestamp(false),
        PrimitiveType::Timestamptz => timestamp(true),
        PrimitiveType::Binary => json!("bytes"),
        PrimitiveType::Fixed(size) => json!({"type": "fixed", "name": name, "size": size}),
        PrimitiveType::Uuid => json!({"type": "fixed", "name": name, "size": 16, "logicalType": "uuid"}),
        PrimitiveType::Decimal { precision, scale } => json!({
            "type": "fixed", "name": name, "size": decimal_size(*precision),
            "logicalType": "decimal", "precision": precision, "scale": scale,
        }),
        same_name => json!(same_name),
    }
}
