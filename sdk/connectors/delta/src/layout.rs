//! Maps a table's columns to data files and partition values.

use std::{num::NonZero, sync::Arc};

use arrow_array::{ArrayRef, RecordBatch, make_array};
use arrow_schema::{ArrowError, DataType, Field, FieldRef, Schema, SchemaRef};
use delta_kernel::{
    Snapshot,
    arrow::array::ArrayData,
    engine::arrow_conversion::{TryFromKernel as _, scalar::extract_primitive_scalar},
    expressions::Scalar,
    partition::serialization::serialize_partition_value,
    schema::{DataType as DeltaType, PrimitiveType, StructField},
    table_features::{ColumnMappingMode, TableFeature},
};
use ratified_lake::{
    COLUMN_DEFAULT,
    format::{ColumnStatistics, Layout, Partition},
};
use ratified_runtime::{SinkError, spi::VersionUpTo};
use serde_json::{Map, Value, json};

use crate::{
    create::can_partition_by,
    evolution::StoredLayout,
    paths,
    sql::{Constraints, default_value},
    statistics::{self, DAYS, MICROS},
};

pub(crate) struct DeltaLayout {
    /// The columns under the names that queries and records use.
    logical: SchemaRef,
    /// The same columns, under their names in files and in the log.
    physical: Schema,
    file_schema: SchemaRef,
    /// Indexes into both schemas, like `partition_columns`.
    file_columns: Vec<usize>,
    partition_columns: Vec<usize>,
    file_bytes: Option<u64>,
    constraints: Constraints,        // The table's SQL conditions, which every row must meet.
    pub(crate) stored: StoredLayout, // Saved with the staged files, so the commit can check the table against it.
}

impl DeltaLayout {
    /// The error names the unsupported feature.
    pub(crate) fn new(snapshot: &Snapshot) -> Result<Self, String> {
        let text = |error: ArrowError| error.to_string();
        let table = snapshot.table_configuration();
        snapshot.schema().fields().try_for_each(check_field)?;
        let logical = Schema::try_from_kernel(&*snapshot.schema()).map_err(text)?;
        let logical = Schema::new(logical.fields().iter().map(with_defaults).collect::<Vec<_>>());
        let constraints = Constraints::new(table.metadata().configuration(), logical.fields())?;
        let physical = Schema::try_from_kernel(&*table.physical_schema()).map_err(text)?;
        let partition_columns = table.logical_partition_columns().iter().map(|name| logical.index_of(name));
        let partition_columns: Vec<_> = partition_columns.collect::<Result<_, _>>().map_err(text)?;
        let mut fields = partition_columns.iter().map(|index| logical.field(*index));
        if let Some(field) = fields.find(|field| !can_partition_by(field.data_type())) {
            return Err(format!("partition column {:?} of type {}", field.name(), field.data_type()));
        }
        // The values of partition columns are only in the log, unless one of these features is on.
        let features =
            [TableFeature::MaterializePartitionColumns, TableFeature::IcebergCompatV2, TableFeature::IcebergCompatV3];
        let in_files = features.iter().any(|feature| table.is_feature_enabled(feature));
        let mut file_columns: Vec<_> = (0..logical.fields().len()).filter(|i| !partition_columns.contains(i)).collect();
        if file_columns.is_empty() {
            return Err("a schema without data columns".to_owned());
        }
        if in_files {
            file_columns.extend(&partition_columns);
        }
        let mut names: Vec<_> = partition_columns.iter().map(|index| physical.field(*index).name().clone()).collect();
        names.sort();
        Ok(Self {
            stored: StoredLayout {
                // Only partition directories need version 2, so earlier releases can commit all other files.
                version: VersionUpTo::clamped(if names.is_empty() { 1 } else { 2 }),
                schema: json!(*snapshot.schema()),
                partition_columns: names,
                column_mapping: table.column_mapping_mode() != ColumnMappingMode::None,
                partition_columns_in_files: in_files,
                constraints: constraints.texts(),
            },
            file_schema: Arc::new(physical.project(&file_columns).map_err(text)?),
            file_bytes: snapshot.table_properties().target_file_size.map(NonZero::get),
            logical: Arc::new(logical),
            physical,
            constraints,
            file_columns,
            partition_columns,
        })
    }
}

impl Layout for DeltaLayout {
    fn schema(&self) -> SchemaRef {
        self.logical.clone()
    }

    fn stored(&self) -> Value {
        json!(self.stored)
    }

    fn partitioning(&self) -> Value {
        json!([self.stored.partition_columns, self.partition_columns])
    }

    fn validate(&self, batch: &RecordBatch) -> Result<(), SinkError> {
        self.constraints.check(batch)
    }

    fn file_bytes(&self) -> Option<u64> {
        self.file_bytes
    }

    fn to_file(&self, batch: RecordBatch) -> Result<RecordBatch, SinkError> {
        let columns = self.file_columns.iter().zip(self.file_schema.fields()).map(|(index, field)| {
            let column = batch.column(*index);
            if column.data_type() == field.data_type() {
                return Ok(column.clone());
            }
            rename(column.to_data(), field.data_type()).map(make_array)
        });
        let columns = columns.collect::<Result<_, _>>();
        columns.and_then(|columns| RecordBatch::try_new(self.file_schema.clone(), columns)).map_err(SinkError::unusable)
    }

    fn partition_keys(&self, batch: &RecordBatch) -> Result<Vec<ArrayRef>, SinkError> {
        Ok(self.partition_columns.iter().map(|index| batch.column(*index).clone()).collect())
    }

    fn partition(&self, keys: &[ArrayRef], row: usize) -> Result<Partition, SinkError> {
        let mut segments = Vec::new();
        let mut values = Map::new();
        for (index, key) in self.partition_columns.iter().zip(keys) {
            let scalar = extract_primitive_scalar(key, row).map_err(SinkError::unusable)?;
            let value = partition_value(&scalar).map_err(|why| {
                SinkError::invalid_record(format!("partition column {:?}: {why}", self.logical.field(*index).name()))
            })?;
            let name = self.physical.field(*index).name();
            values.insert(name.clone(), json!(value));
            segments.push((name.as_str(), value));
        }
        Ok(Partition::new(paths::directory(&segments), values.into()))
    }

    fn statistics(&self, rows: u64, columns: &[ColumnStatistics]) -> Result<Value, SinkError> {
        Ok(statistics::encode(self.file_schema.fields(), rows, columns))
    }
}

fn partition_value(value: &Scalar) -> Result<Option<String>, String> {
    const YEARS: &str = "the year must be between 1 and 9999";
    match value {
        Scalar::String(text) if text.is_empty() || text == "__HIVE_DEFAULT_PARTITION__" => {
            Err(format!("Delta readers would return {text:?} as null; write null or another value"))
        }
        Scalar::Date(days) if !DAYS.contains(&i64::from(*days)) => Err(YEARS.to_owned()),
        Scalar::Timestamp(time) | Scalar::TimestampNtz(time) if !MICROS.contains(time) => Err(YEARS.to_owned()),
        _ => serialize_partition_value(value).map_err(|error| error.to_string()),
    }
}

/// Translates SQL defaults to the JSON that the conversion of records reads. Empty text marks an unsupported one.
fn with_defaults(field: &FieldRef) -> FieldRef {
    let mut field = Field::clone(field);
    if let DataType::Struct(children) = field.data_type() {
        field.set_data_type(DataType::Struct(children.iter().map(with_defaults).collect()));
    }
    if let Some(sql) = field.metadata().get("CURRENT_DEFAULT") {
        let json = default_value(sql, field.data_type()).map(|value| value.to_string());
        field.metadata_mut().insert(COLUMN_DEFAULT, json.unwrap_or_default());
    }
    Arc::new(field)
}

/// Rejects column rules that this sink would not enforce, and types that it cannot write.
fn check_field(field: &StructField) -> Result<(), String> {
    let rules = [
        ("delta.generationExpression", "generatedColumns"),
        ("delta.identity.", "identityColumns"),
        ("__CHAR_VARCHAR_TYPE_STRING", "CHAR or VARCHAR length"),
    ];
    match rules.iter().find(|(prefix, _)| field.metadata().keys().any(|key| key.starts_with(prefix))) {
        Some((_, feature)) => Err(format!("{feature} (column {:?})", field.name())),
        None => check_type(field.name(), field.data_type()),
    }
}

fn check_type(column: &str, data_type: &DeltaType) -> Result<(), String> {
    use PrimitiveType::{IntervalDayTime, IntervalYearMonth, Void};

    match data_type {
        DeltaType::Struct(fields) => fields.fields().try_for_each(check_field),
        DeltaType::Array(array) => check_type(column, array.element_type()),
        DeltaType::Map(map) => check_type(column, map.key_type()).and(check_type(column, map.value_type())),
        DeltaType::Primitive(primitive) if !matches!(primitive, Void | IntervalDayTime | IntervalYearMonth) => Ok(()),
        other => Err(format!("type {other} (column {column:?})")),
    }
}

/// Gives nested fields their physical names and ids.
fn rename(data: ArrayData, wanted: &DataType) -> Result<ArrayData, ArrowError> {
    let fields = match wanted {
        DataType::Struct(fields) => &fields[..],
        DataType::List(field) | DataType::Map(field, _) => std::slice::from_ref(field),
        _ => return Ok(data),
    };
    let children = data.child_data().iter().zip(fields).map(|(child, field)| rename(child.clone(), field.data_type()));
    let children = children.collect::<Result<_, _>>()?;
    data.into_builder().data_type(wanted.clone()).child_data(children).build()
}
