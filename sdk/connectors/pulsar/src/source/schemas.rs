//! Looks up the schema of each message, and decodes the message with it.

use std::{collections::BTreeMap, sync::Arc};

use magnetar_proto::pb::schema::Type;
use ratified_avro::{Adoption, Problem, ReadOptions, Readers, Schema, read_datum_with};
use ratified_files::parse_json_line;
use ratified_runtime::spi::JobInfo;
use serde::de::{DeserializeOwned, IntoDeserializer as _};

use super::record::Received;
use crate::{
    PulsarSchema,
    error::{Error, Result},
    topic::Topic,
    wire::Client,
};

/// A schema that messages were written with.
#[derive(Debug)]
pub(super) struct Written {
    schema: PulsarSchema,
    /// An Avro schema, resolved against the reader's.
    resolved: Option<Schema>,
    options: ReadOptions,
    /// The versions that make up that reader schema.
    pub(super) readers: Vec<u64>,
}

#[derive(Default)]
pub(super) struct Schemas {
    /// A raw source only passes schemas on.
    pub(super) is_raw: bool,
    /// The program's own reader schema.
    pub(super) reader: Option<Arc<Schema>>,
    /// Tells whether the job's sink would change a document.
    pub(super) job: JobInfo,
    readers: Readers, // Without `reader`: the topic's newest version at the first start, extended by later ones.
    latest: Option<u64>,
    pub(super) is_open: bool,
    /// `None` for a version that the broker has deleted.
    fetched: BTreeMap<u64, Option<PulsarSchema>>,
    written: BTreeMap<u64, Arc<Written>>,
}

impl Schemas {
    pub(super) fn ids(&self) -> &[u64] {
        self.readers.ids()
    }

    /// Restores the reader schema from a position's versions, and adds the topic's newest.
    pub(super) async fn open(&mut self, client: &Client, topic: &Topic, stored: &[u64]) -> Result<()> {
        *self = Self { is_raw: self.is_raw, reader: self.reader.take(), job: self.job.clone(), ..Self::default() };
        if self.is_raw {
            return Ok(());
        }
        // The `true` marks each version as newer than the reader schema, so that it may add to it.
        for version in stored.iter().filter(|_| self.reader.is_none()).copied().collect::<Vec<_>>() {
            match self.fetch(client, topic, version).await?.and_then(|schema| schema.parsed().ok()) {
                Some(schema) => drop(self.readers.adopt(version, &schema, true)),
                None => tracing::warn!(%topic, "the reader schema changes: the broker has lost version {version}"),
            }
        }
        if let Some((version, schema)) = client.schema(topic, None).await? {
            self.latest = Some(version);
            self.fetched.insert(version, Some(schema));
            self.written(client, topic, version).await?;
        }
        self.is_open = true;
        Ok(())
    }

    async fn fetch(&mut self, client: &Client, topic: &Topic, version: u64) -> Result<Option<PulsarSchema>> {
        if let Some(known) = self.fetched.get(&version) {
            return Ok(known.clone());
        }
        let schema = client.schema(topic, Some(version)).await?.map(|(_, schema)| schema);
        self.fetched.insert(version, schema.clone());
        Ok(schema)
    }

    async fn written(&mut self, client: &Client, topic: &Topic, version: u64) -> Result<Option<Arc<Written>>> {
        if let Some(known) = self.written.get(&version) {
            return Ok(Some(known.clone()));
        }
        let Some(schema) = self.fetch(client, topic, version).await? else { return Ok(None) };
        let mut resolved = None;
        if !self.is_raw {
            schema.require_supported(topic)?;
        }
        if !self.is_raw && schema.kind() == Type::Avro {
            let invalid = |cause| Error::Permanent(format!("cannot use schema version {version} of {topic}: {cause}"));
            resolved = Some(self.resolve(topic, version, &schema.parsed().map_err(invalid)?));
        }
        let mut options = ReadOptions::default();
        if resolved.as_ref().is_some_and(Schema::has_json_field) {
            options.rejects_quoted_json =
                self.job.sink_takes_json_text().await.map_err(|cause| match cause.is_temporary() {
                    true => Error::Unavailable(cause.to_string()),
                    false => Error::Permanent(cause.to_string()),
                })?;
        }
        let readers = self.ids().to_vec();
        let written = Arc::new(Written { schema, resolved, options, readers });
        Ok(Some(self.written.entry(version).or_insert(written).clone()))
    }

    fn resolve(&mut self, topic: &Topic, version: u64, writer: &Schema) -> Schema {
        if let Some(reader) = &self.reader {
            return writer.resolved(reader, true); // It is strict: a part that cannot be resolved is an error.
        }
        if let Adoption::Extended(first) = self.readers.adopt(version, writer, self.readers.is_after_first(version)) {
            tracing::warn!(%topic,
                "the reader schema changes: version {version} adds to version {first}, whose names and units stay");
            self.written.clear();
        }
        let resolved = self.readers.resolve(writer);
        if !resolved.lacking.is_empty() {
            let fields = format!("{:.500}", format!("{:?}", resolved.lacking));
            tracing::warn!(%topic, %fields, "schema version {version} lacks fields that have no default");
        }
        resolved
    }

    /// A message without a version is read with the topic's newest schema, as Apache's client does.
    pub(super) async fn attach(&mut self, client: &Client, topic: &Topic, received: &mut Received) -> Result<()> {
        let Some(version) = received.schema_version.or(self.latest) else { return Ok(()) };
        received.schema = self.written(client, topic, version).await?;
        let own = received.schema.as_ref().filter(|_| received.schema_version.is_some());
        received.message.schema = own.map(|written| written.schema.clone());
        Ok(())
    }
}

/// Reads Avro with its schema, and anything else as JSON.
pub(super) fn json<T: DeserializeOwned>(received: &Received) -> Result<T, Problem> {
    let value = received.message.value.as_deref();
    // Compaction takes an empty message for a tombstone too.
    let is_tombstone = value.is_none_or(|value| value.is_empty() && received.message.key.is_some());
    let as_json = || {
        let text = if is_tombstone { Ok("null") } else { str::from_utf8(received.value()) };
        let text = text.map_err(|_| Problem::Invalid("the message is not UTF-8, so it is not JSON".to_owned()))?;
        parse_json_line(text).map_err(Problem::Invalid)
    };
    let Some(Written { resolved: Some(schema), options, .. }) = received.schema.as_deref() else { return as_json() };
    // A message without a version may be older than the topic's schema.
    let is_json = || {
        received.schema_version.is_none() && serde_json::from_slice::<serde_json::Map<_, _>>(received.value()).is_ok()
    };
    if is_tombstone || is_json() {
        return as_json();
    }
    read_datum_with(schema, received.value(), *options).map(|(value, _)| value)
}

/// Like [`json`], but a message with a string schema is its text.
pub(super) fn typed<T: DeserializeOwned>(received: &Received) -> Result<T, Problem> {
    let is_text = received.schema.as_ref().is_some_and(|written| written.schema.kind() == Type::String);
    let Some(value) = received.message.value.as_deref().filter(|_| is_text) else { return json(received) };
    let text = str::from_utf8(value).map_err(|_| Problem::Invalid("the message is not UTF-8".to_owned()))?;
    T::deserialize(serde_json::Value::from(text).into_deserializer())
        .map_err(|error| Problem::Invalid(error.to_string()))
}
