//! How rows become data files under one schema and partition spec.

use std::sync::Arc;

use arrow_array::{Array, ArrayRef, BooleanArray, NullArray, RecordBatch, cast::AsArray, types::Int32Type};
use arrow_cast::display::array_value_to_string;
use arrow_schema::SchemaRef;
use iceberg::spec::{Literal, PartitionField, PartitionSpec, PrimitiveType, Schema, Transform, Type};
use parquet::basic::{Compression, GzipLevel, ZstdLevel};
use ratified_lake::format::{ColumnStatistics, Layout, Partition, partition_directory};
use ratified_runtime::SinkError;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{
    errors::{malformed_note, unsupported},
    metadata::{Metadata, is_url},
    metrics::{ColumnMetrics, Modes},
    properties::{Properties, has_value},
    schema,
    transform::{self, Failure},
    value::{self, Encoded},
};

/// The format of `StagedLayout`, and of the partition values and metrics in the same note. Version 2 is written only if
/// the note's paths are URLs, so that earlier releases can commit all other notes.
const VERSION: u64 = 2;

/// The schema and spec of staged files, as the note stores them.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct StagedLayout {
    version: u64,
    pub(crate) schema: Schema,
    pub(crate) spec: PartitionSpec,
}

impl StagedLayout {
    pub(crate) fn parse(stored: &Value) -> Result<Self, SinkError> {
        match stored.get("version").and_then(Value::as_u64) {
            Some(version) if version > VERSION => Err(SinkError::unusable(format!(
                "the staged Iceberg files have layout version {version}, and this release reads up to {VERSION}; \
                 finish the transaction with the newer release"
            ))),
            _ => Self::deserialize(stored).map_err(malformed_note),
        }
    }
}

pub(crate) fn partition_types(spec: &PartitionSpec, schema: &Schema) -> Result<Vec<PrimitiveType>, SinkError> {
    spec.fields().iter().map(|field| partition_type(field, schema)).collect()
}

fn partition_type(field: &PartitionField, schema: &Schema) -> Result<PrimitiveType, SinkError> {
    match schema.field_by_id(field.source_id).map(|source| field.transform.result_type(&source.field_type)) {
        Some(Ok(Type::Primitive(kind))) => Ok(kind),
        // A void field outlives its column.
        _ if field.transform == Transform::Void => Ok(PrimitiveType::Int),
        _ => Err(undefined(field)),
    }
}

fn undefined(field: &PartitionField) -> SinkError {
    let feature = format!("the transform {} on the source of partition field {:?}", field.transform, field.name);
    unsupported(feature, "change the partition spec")
}

pub(crate) struct FileLayout {
    staged: StagedLayout,
    arrow: SchemaRef,
    data_directory: String,
    properties: Properties,
    modes: Modes, // Which metrics a manifest has for each column, by `write.metadata.metrics.*`.
}

impl FileLayout {
    pub(crate) fn new(metadata: &Metadata) -> Result<Self, SinkError> {
        metadata.writable_version()?;
        let properties = metadata.properties.clone();
        if has_value(&properties, "write.upsert.enabled", "true") {
            return Err(unsupported("upserts (write.upsert.enabled)", "unset the property to allow plain appends"));
        }
        if let Some(format) = properties.get("write.format.default").filter(|f| !f.eq_ignore_ascii_case("parquet")) {
            return Err(unsupported(format!("{format:?} files (write.format.default)"), "set the property to parquet"));
        }
        let schema = metadata.schema()?;
        let spec = metadata.default_spec()?;
        partition_types(&spec, &schema)?;
        let data_directory = metadata.data_directory()?;
        let layout = Self {
            arrow: Arc::new(arrow_schema::Schema::new(schema::to_arrow(schema.as_struct())?)),
            modes: Modes::new(&schema, &properties),
            staged: StagedLayout { version: if is_url(&data_directory) { VERSION } else { 1 }, schema, spec },
            data_directory,
            properties,
        };
        // Reports an undefined transform now instead of at the first record.
        layout.partition_keys(&RecordBatch::new_empty(layout.schema()))?;
        Ok(layout)
    }

    /// The source column of a partition field. A nested value is null wherever an enclosing struct is.
    fn source(&self, field: &PartitionField, batch: &RecordBatch) -> Option<ArrayRef> {
        if field.transform == Transform::Void {
            return Some(Arc::new(NullArray::new(batch.num_rows())));
        }
        let position = schema::position(self.staged.schema.as_struct(), field.source_id)?;
        let (first, rest) = position.split_first()?;
        rest.iter().try_fold(Arc::clone(batch.columns().get(*first)?), |parent, index| {
            let child = parent.as_struct_opt()?.columns().get(*index)?;
            match parent.nulls() {
                Some(valid) => arrow_select::nullif::nullif(child, &BooleanArray::new(!valid.inner(), None)).ok(),
                None => Some(Arc::clone(child)),
            }
        })
    }
}

impl Layout for FileLayout {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.arrow)
    }

    fn stored(&self) -> Value {
        json!(self.staged)
    }

    fn partitioning(&self) -> Value {
        json!([self.staged.spec, self.data_directory])
    }

    fn bound_bytes(&self) -> usize {
        self.modes.bound_bytes()
    }

    /// Every reader supports Iceberg's default, Zstandard, so it also replaces the codecs that are not built in.
    fn compression(&self) -> Compression {
        let level = self.properties.get("write.parquet.compression-level");
        match self.properties.get("write.parquet.compression-codec").map(|name| name.to_ascii_lowercase()).as_deref() {
            Some("uncompressed") => Compression::UNCOMPRESSED,
            Some("snappy") => Compression::SNAPPY,
            Some("gzip") => Compression::GZIP(GzipLevel::default()),
            _ => Compression::ZSTD(level.and_then(|n| ZstdLevel::try_new(n.parse().ok()?).ok()).unwrap_or_default()),
        }
    }

    fn file_bytes(&self) -> Option<u64> {
        self.properties.get("write.target-file-size-bytes")?.parse().ok().filter(|bytes| *bytes > 0)
    }

    fn partition_keys(&self, batch: &RecordBatch) -> Result<Vec<ArrayRef>, SinkError> {
        let key = |field: &PartitionField| {
            let source = self.source(field, batch).ok_or_else(|| undefined(field))?;
            transform::apply(field.transform, &source).map_err(|failure| match failure {
                Failure::Undefined => undefined(field),
                Failure::OutOfRange(row) => SinkError::invalid_record(format!(
                    "the value is out of range for the transform {} of partition field {:?}",
                    field.transform, field.name
                ))
                .at_record(row),
            })
        };
        self.staged.spec.fields().iter().map(key).collect()
    }

    fn partition(&self, keys: &[ArrayRef], row: usize) -> Result<Partition, SinkError> {
        let mut directory = self.data_directory.clone();
        let mut values = Vec::new();
        for (field, key) in self.staged.spec.fields().iter().zip(keys) {
            let mut bytes = Vec::new();
            value::encode(key, row, &mut bytes).ok_or_else(|| undefined(field))?;
            values.push(key.is_valid(row).then_some(Encoded(bytes)));
            directory.push('/');
            directory.push_str(&partition_directory(&field.name, Some(&label(field.transform, key, row))));
        }
        Ok(Partition::new(directory.trim_start_matches('/').to_owned(), json!(values)))
    }

    fn statistics(&self, _rows: u64, columns: &[ColumnStatistics]) -> Result<Value, SinkError> {
        let metrics = |column| ColumnMetrics::new(column, &self.staged.schema, &self.modes);
        Ok(json!(columns.iter().filter_map(metrics).collect::<Vec<_>>()))
    }
}

/// A partition value for the directory name, which readers ignore.
fn label(transform: Transform, key: &ArrayRef, row: usize) -> String {
    match key.as_primitive_opt::<Int32Type>().map(|ordinals| ordinals.value(row)) {
        _ if key.is_null(row) => "null".to_owned(),
        // The library panics on a day outside chrono's range.
        Some(ordinal) if transform::date(ordinal).is_some() => {
            transform.to_human_string(&Type::Primitive(PrimitiveType::Int), Some(&Literal::int(ordinal)))
        }
        _ => array_value_to_string(key, row).unwrap_or_else(|_| "other".to_owned()),
    }
}
