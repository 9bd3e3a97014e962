//! The parts of a table's metadata that an append needs.
//!
//! Schemas and specs are parsed on demand, so a past commit can be proved after the table gains an unsupported feature.

use std::collections::BTreeMap;

use iceberg::spec::{FormatVersion, PartitionSpec, Schema, Transform};
use ratified_protocol::looks_like_url;
use ratified_runtime::SinkError;
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value, json};

use crate::{
    errors::{invalid, unsupported},
    properties::Properties,
    schema,
};

/// Counts the sink's appends to a table of format version 1, which has no sequence numbers.
pub(crate) const APPENDS: &str = "ratified.appends";

#[derive(Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Metadata {
    /// The location of the metadata file.
    #[serde(skip)]
    pub(crate) file: String,
    format_version: u32,
    #[serde(default)]
    pub(crate) table_uuid: String,
    location: String,
    #[serde(default)]
    pub(crate) last_sequence_number: i64,
    pub(crate) last_updated_ms: i64,
    #[serde(default)]
    pub(crate) last_column_id: i32,
    #[serde(default)]
    pub(crate) current_schema_id: i32,
    #[serde(default)]
    schemas: Vec<Value>,
    /// Format version 1 may have only the current schema and spec.
    schema: Option<Value>,
    partition_spec: Option<Value>,
    #[serde(default)]
    default_spec_id: i32,
    #[serde(default)]
    partition_specs: Vec<Value>,
    #[serde(default, deserialize_with = "null_as_default")]
    pub(crate) properties: Properties,
    current_snapshot_id: Option<i64>,
    #[serde(default, deserialize_with = "null_as_default")]
    pub(crate) snapshots: Vec<Snapshot>,
    #[serde(default, deserialize_with = "null_as_default")]
    refs: BTreeMap<String, Map<String, Value>>,
    #[serde(default, deserialize_with = "null_as_default")]
    pub(crate) next_row_id: u64,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Snapshot {
    pub(crate) snapshot_id: i64,
    pub(crate) manifest_list: Option<String>,
    #[serde(default, deserialize_with = "null_as_default")]
    pub(crate) summary: Properties,
}

pub(crate) fn null_as_default<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    from: D,
) -> Result<T, D::Error> {
    Option::deserialize(from).map(Option::unwrap_or_default)
}

impl Metadata {
    pub(crate) fn location(&self) -> &str {
        self.location.trim_end_matches('/')
    }

    pub(crate) fn writable_version(&self) -> Result<FormatVersion, SinkError> {
        if self.properties.contains_key("encryption.key-id") {
            return Err(unsupported("table encryption (encryption.key-id)", "use server-side encryption instead"));
        }
        let version = match self.format_version {
            1 => FormatVersion::V1,
            2 => FormatVersion::V2,
            3 => FormatVersion::V3,
            other => return Err(unsupported(format!("format version {other}"), "use a table of version 1 to 3")),
        };
        if self.current_snapshot()?.is_some_and(|snapshot| snapshot.manifest_list.is_none()) {
            return Err(unsupported("a snapshot without a manifest list", "rewrite the table's manifests"));
        }
        Ok(version)
    }

    pub(crate) fn schema(&self) -> Result<Schema, SinkError> {
        schema::parse(self.schema_json()?)
    }

    pub(crate) fn schema_json(&self) -> Result<&Value, SinkError> {
        find(&self.schemas, "schema-id", self.current_schema_id)
    }

    pub(crate) fn is_partition_name(&self, name: &str) -> bool {
        let mut fields = self.partition_specs.iter().filter_map(|spec| spec.get("fields")?.as_array()).flatten();
        fields.any(|field| field.get("name").is_some_and(|own| own == name))
    }

    pub(crate) fn next_schema_id(&self) -> i64 {
        self.schemas.iter().filter_map(|schema| schema.get("schema-id")?.as_i64()).max().map_or(0, |id| id + 1)
    }

    /// Fills in the lists that format version 1 may omit.
    pub(crate) fn normalize(&mut self) {
        if let Some(Value::Object(mut schema)) = self.schema.take().filter(|_| self.schemas.is_empty()) {
            schema.insert("schema-id".to_owned(), self.current_schema_id.into());
            self.schemas.push(schema.into());
        }
        if let Some(fields) = self.partition_spec.take().filter(|_| self.partition_specs.is_empty()) {
            self.partition_specs.push(json!({"spec-id": self.default_spec_id, "fields": fields}));
        }
    }

    pub(crate) fn appends(&self) -> u64 {
        self.properties.get(APPENDS).and_then(|count| count.parse().ok()).unwrap_or(0)
    }

    pub(crate) fn default_spec(&self) -> Result<PartitionSpec, SinkError> {
        let spec = find(&self.partition_specs, "spec-id", self.default_spec_id)?;
        let fields = spec.get("fields").and_then(Value::as_array).into_iter().flatten();
        for name in fields.filter_map(|field| field.get("transform")?.as_str()) {
            if matches!(name.parse(), Err(_) | Ok(Transform::Unknown)) {
                return Err(unsupported(format!("the partition transform {name:?}"), "change the partition spec"));
            }
        }
        PartitionSpec::deserialize(spec).map_err(invalid)
    }

    /// A spec that partitions rows as `staged` does. An id is not enough: maintenance removes unused specs, and their
    /// ids are reused.
    pub(crate) fn equivalent_spec(&self, staged: &PartitionSpec) -> Option<PartitionSpec> {
        let shape = |spec: &PartitionSpec| Vec::from_iter(spec.fields().iter().map(|f| (f.source_id, f.transform)));
        let specs = self.partition_specs.iter().filter_map(|spec| PartitionSpec::deserialize(spec).ok());
        specs.filter(|spec| shape(spec) == shape(staged)).max_by_key(|spec| spec.spec_id() == staged.spec_id())
    }

    /// The reference `main`, with its retention settings.
    pub(crate) fn main_branch(&self) -> Option<&Map<String, Value>> {
        self.refs.get("main")
    }

    pub(crate) fn tagged(&self, tag: &str) -> Option<&Snapshot> {
        let id = self.refs.get(tag)?.get("snapshot-id")?.as_i64()?;
        self.snapshots.iter().find(|snapshot| snapshot.snapshot_id == id)
    }

    pub(crate) fn current_snapshot(&self) -> Result<Option<&Snapshot>, SinkError> {
        let main = self.main_branch().and_then(|branch| branch.get("snapshot-id")?.as_i64());
        // Some writers store -1 for a table without snapshots.
        let Some(id) = main.or(self.current_snapshot_id.filter(|id| *id != -1)) else { return Ok(None) };
        let found = self.snapshots.iter().find(|snapshot| snapshot.snapshot_id == id);
        found.map(Some).ok_or_else(|| invalid(format!("the current snapshot {id} is missing")))
    }

    /// The directory for data files: relative to the table if it is inside, and otherwise a URL.
    pub(crate) fn data_directory(&self) -> Result<String, SinkError> {
        let keys = ["write.data.path", "write.object-storage.path", "write.folder-storage.path"];
        let Some((key, path)) = keys.into_iter().find_map(|key| self.properties.get_key_value(key)) else {
            return Ok("data".to_owned());
        };
        match self.relative(path) {
            Some(inside) => Ok(inside.to_owned()),
            None if path.starts_with('/') => Ok(format!("file://{}", path.trim_end_matches('/'))),
            None if is_url(path) => Ok(path.trim_end_matches('/').to_owned()),
            None => Err(unsupported(format!("a relative data directory ({key} = {path:?})"), "make it absolute")),
        }
    }

    /// The location of a file in the [data directory](Self::data_directory).
    pub(crate) fn absolute(&self, path: &str) -> String {
        if is_url(path) { path.to_owned() } else { format!("{}/{path}", self.location()) }
    }

    pub(crate) fn manifest_directory(&self) -> String {
        match self.properties.get("write.metadata.path") {
            Some(path) => path.trim_end_matches('/').to_owned(),
            None => format!("{}/metadata", self.location()),
        }
    }

    /// The path of a location inside the table's directory.
    pub(crate) fn relative<'a>(&self, location: &'a str) -> Option<&'a str> {
        let rest = location.strip_prefix(self.location())?;
        (rest.is_empty() || rest.starts_with('/')).then(|| rest.trim_matches('/'))
    }
}

pub(crate) fn is_url(path: &str) -> bool {
    path.starts_with("file:/") || looks_like_url(path)
}

fn find<'a>(items: &'a [Value], key: &str, id: i32) -> Result<&'a Value, SinkError> {
    let found = items.iter().find(|item| item.get(key).is_some_and(|value| value == id));
    found.ok_or_else(|| invalid(format!("{key} {id} is missing")))
}
