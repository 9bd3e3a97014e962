//! Encodes the manifest of an append.
//!
//! `ManifestWriter` in `iceberg` 0.11 is unsuitable for a long-running job: it leaks each partition field's name once
//! per file. It also writes UUID partitions with the wrong Avro type, and does not escape field names.

use std::cmp::Ordering;

use iceberg::spec::{
    Datum, FieldSummary, FormatVersion, ManifestContentType, ManifestFile, PartitionField, PartitionSpec,
    PrimitiveLiteral, PrimitiveType, Schema, Type,
};
use ratified_lake::format::DataFile;
use ratified_runtime::SinkError;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::{
    avro::{self, Encoder},
    errors::malformed_note,
    layout::partition_types,
    metrics::ColumnMetrics,
    snapshot::NewSnapshot,
    value::Encoded,
};

const STATUS_ADDED: i64 = 1;
const CONTENT_DATA: i64 = 0;
/// Format version 1 requires a block size, which no reader uses.
const BLOCK_BYTES: i64 = 64 << 20;

/// Returns the manifest and its entry in the manifest list. A version 3 table gets a version 2 manifest. `extra` is
/// one more entry for the file's header.
pub(crate) fn encode(
    snapshot: &NewSnapshot<'_>,
    schema: &Schema,
    spec: &PartitionSpec,
    files: &[DataFile],
    extra: Option<(&str, String)>,
) -> Result<(Vec<u8>, ManifestFile), SinkError> {
    let types = partition_types(spec, schema)?;
    let partitions = files.iter().map(|file| partition(file, &types)).collect::<Result<Vec<_>, _>>()?;
    let mut entries = Encoder::default();
    for (file, partition) in files.iter().zip(&partitions) {
        entry(&mut entries, snapshot, file, partition)?;
    }
    let mut header = vec![
        ("avro.schema", entry_schema(spec.fields(), &types, snapshot.version).to_string()),
        ("avro.codec", "null".to_owned()),
        ("schema", json!(schema).to_string()),
        ("schema-id", schema.schema_id().to_string()),
        ("partition-spec", json!(spec.fields()).to_string()),
        ("partition-spec-id", spec.spec_id().to_string()),
        ("format-version", if snapshot.version == FormatVersion::V1 { "1" } else { "2" }.to_owned()),
        ("content", "data".to_owned()),
    ];
    header.extend(extra);
    let bytes = Encoder::container(&header, files.len(), entries.as_bytes());
    let summaries = (0..types.len()).map(|index| summary(partitions.iter().filter_map(|values| values.get(index))));
    let listed = ManifestFile {
        manifest_path: snapshot.manifest(0),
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
    let is_v1 = snapshot.version == FormatVersion::V1;
    if is_v1 {
        out.long(snapshot.id);
    } else {
        out.optional_long(Some(snapshot.id));
        // Both sequence numbers are inherited from the manifest list.
        out.optional_long(None);
        out.optional_long(None);
        out.long(CONTENT_DATA);
    }
    out.bytes(snapshot.table.absolute(&file.path));
    out.bytes("PARQUET");
    for value in partition {
        out.present(value.is_some());
        if let Some(value) = value {
            partition_value(out, value)?;
        }
    }
    out.count(file.rows);
    out.count(file.bytes);
    if is_v1 {
        out.long(BLOCK_BYTES);
    }
    let columns: Vec<ColumnMetrics> = serde_json::from_str(file.statistics.get()).map_err(malformed_note)?;
    metric(out, &columns, |column| Some(column.bytes), Encoder::count);
    metric(out, &columns, |column| column.values, Encoder::count);
    metric(out, &columns, |column| column.nulls, Encoder::count);
    metric(out, &columns, |column| column.nans, Encoder::count);
    metric(out, &columns, |column| Some(&column.lower.as_ref()?.0), Encoder::bytes);
    metric(out, &columns, |column| Some(&column.upper.as_ref()?.0), Encoder::bytes);
    out.present(false); // key_metadata
    out.present(false); // split_offsets
    if !is_v1 {
        out.present(false); // equality_ids
    }
    out.present(false); // sort_order_id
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
fn entry_schema(fields: &[PartitionField], types: &[PrimitiveType], version: FormatVersion) -> Value {
    let list = |id: i32, items: &str| json!({"type": "array", "items": items, "element-id": id});
    let map = |key: i32, kind: &str| {
        let pair = [required(key, "key", "int"), required(key + 1, "value", kind)];
        json!({"type": "array", "logicalType": "map", "items": record(&format!("k{key}_v{}", key + 1), &pair)})
    };
    let partition: Vec<_> = std::iter::zip(fields, types)
        .map(|(field, kind)| optional(field.field_id, &avro::name(&field.name), avro_type(field.field_id, kind)))
        .collect();
    let mut data_file = vec![
        required(134, "content", "int"),
        required(100, "file_path", "string"),
        required(101, "file_format", "string"),
        required(102, "partition", record("r102", &partition)),
        required(103, "record_count", "long"),
        required(104, "file_size_in_bytes", "long"),
        required(105, "block_size_in_bytes", "long"),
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
    let absent: &[i32] = if version == FormatVersion::V1 { &[134, 135] } else { &[105] };
    data_file.retain(|field| absent.iter().all(|id| field["field-id"] != *id));
    entry_type(record("r2", &data_file), version)
}

pub(crate) fn entry_type(data_file: Value, version: FormatVersion) -> Value {
    let mut fields = vec![required(0, "status", "int")];
    if version == FormatVersion::V1 {
        fields.push(required(1, "snapshot_id", "long"));
    } else {
        let numbers = [(1, "snapshot_id"), (3, "sequence_number"), (4, "file_sequence_number")];
        fields.extend(numbers.map(|(id, name)| optional(id, name, "long")));
    }
    fields.push(required(2, "data_file", data_file));
    record("manifest_entry", &fields)
}

fn record(name: &str, fields: &[Value]) -> Value {
    json!({"type": "record", "name": name, "fields": fields})
}

fn required(id: i32, name: &str, kind: impl Into<Value>) -> Value {
    json!({"name": name, "type": kind.into(), "field-id": id})
}

pub(crate) fn optional(id: i32, name: &str, kind: impl Into<Value>) -> Value {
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
