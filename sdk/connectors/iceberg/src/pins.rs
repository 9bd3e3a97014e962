//! Data that the table refers to, so that the removal of orphan files leaves it.
//!
//! A *record* is a table property, and holds a job's latest position. A *group* is the state store of one sink. Its
//! objects are in the snapshot of the tag `ratified-state-<group>`, which has no parent and no rows. Each object is the
//! header `ratified.object`, in base64, of an empty manifest named `ratified-<8 hex digits>-<name>.avro`.

use async_trait::async_trait;
use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use iceberg::spec::ManifestFile;
use ratified_lake::format::{Attempt, Pins};
use ratified_runtime::SinkError;
use serde_json::json;
use uuid::Uuid;

use crate::{
    avro::Decoder,
    errors::invalid,
    manifest,
    snapshot::{Commit, NewSnapshot, parse_list},
    table::LoadedTable,
};

const HEADER: &str = "ratified.object";

fn tag(group: &str) -> String {
    format!("ratified-state-{group}")
}

fn name_of(manifest: &ManifestFile) -> Option<&str> {
    let file = manifest.manifest_path.rsplit('/').next()?;
    Some(file.strip_prefix("ratified-")?.strip_suffix(".avro")?.split_once('-')?.1)
}

impl LoadedTable {
    async fn pinned(&self, group: &str) -> Result<Vec<ManifestFile>, SinkError> {
        let Some(list) = self.metadata.tagged(&tag(group)).and_then(|snapshot| snapshot.manifest_list.as_deref())
        else {
            return Ok(Vec::new());
        };
        let parsed = parse_list(&self.read(list).await?, self.metadata.writable_version()?);
        parsed.map_err(|error| invalid(format!("cannot read the manifest list {list:?}: {error}")))
    }
}

#[async_trait]
impl Pins for LoadedTable {
    fn record(&self, key: &str) -> Option<&str> {
        self.metadata.properties.get(key).map(String::as_str)
    }

    /// No requirement can guard a property, so the last writer wins.
    async fn set_record(&self, key: &str, value: &str) -> Result<Attempt, SinkError> {
        self.commit(&Commit {
            requirements: json!([{"type": "assert-table-uuid", "uuid": self.metadata.table_uuid}]),
            updates: json!([{"action": "set-properties", "updates": {key: value}}]),
        })
        .await
    }

    async fn objects(&self, group: &str) -> Result<Vec<String>, SinkError> {
        Ok(self.pinned(group).await?.iter().filter_map(name_of).map(str::to_owned).collect())
    }

    async fn read_object(&self, group: &str, name: &str) -> Result<Option<Vec<u8>>, SinkError> {
        let pinned = self.pinned(group).await?;
        let Some(manifest) = pinned.iter().find(|manifest| name_of(manifest) == Some(name)) else { return Ok(None) };
        let bytes = self.read(&manifest.manifest_path).await?;
        let object =
            Decoder::container(&bytes).and_then(|(header, _)| BASE64_STANDARD.decode(header.get(HEADER)?).ok());
        object.map(Some).ok_or_else(|| invalid(format!("the file {:?} is damaged", manifest.manifest_path)))
    }

    async fn replace_objects(
        &self,
        group: &str,
        removed: &[String],
        added: Vec<(String, Bytes)>,
    ) -> Result<Attempt, SinkError> {
        let table = &self.metadata;
        let attempt = Uuid::new_v4();
        let mut snapshot = NewSnapshot::new(table, attempt)?;
        snapshot.parent = None;
        let schema = table.schema()?;
        let spec = table.default_spec()?;
        let mut manifests = self.pinned(group).await?;
        manifests.retain(|manifest| !removed.iter().any(|name| name_of(manifest) == Some(name)));
        for (name, object) in added {
            let header = (HEADER, BASE64_STANDARD.encode(object));
            let (bytes, mut listed) = manifest::encode(&snapshot, &schema, &spec, &[], Some(header))?;
            let directory = table.manifest_directory();
            let unique = attempt.as_fields().0;
            listed.manifest_path = format!("{directory}/ratified-{unique:08x}-{name}.avro");
            self.write(&listed.manifest_path, bytes.into()).await?;
            manifests.push(listed);
        }
        let list = snapshot.encode_list(manifests).await.map_err(invalid)?;
        self.write(&snapshot.manifest_list, list.bytes).await?;
        self.commit(&snapshot.tag(&tag(group), list.assigned_rows)).await
    }
}
