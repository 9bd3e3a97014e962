//! The writer schemas that a source has fetched from the registry, each resolved against its topic's reader schema.
//!
//! A reader schema starts as one version of the topic's subject, and *adopts* the fields that later versions add. The
//! job stores the ids of those versions in its position, so that a restart builds the same reader schema.
//! `KafkaTyped` decodes with a `Schemas` snapshot, without a lock, and replaces it when it lacks an id or is outdated.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use ratified_avro::{Adoption, NodeSet, ReadOptions, Readers, Schema};
use ratified_runtime::{Cause, spi::JobInfo};

use super::client::{Registered, SchemaRegistry};
use crate::{
    KafkaMessage,
    failure::shown,
    mutex::Mutex,
    source::readers::{Part, ReaderIds, Values},
};

/// How often to look for the first version of a subject, so that all copies of a job start with the same one.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(30);

impl ReaderIds {
    fn of(&self, part: Part) -> &[u64] {
        if part == Part::Key { &self.key } else { &self.value }
    }

    fn set(&mut self, part: Part, ids: &[u64]) {
        ids.clone_into(if part == Part::Key { &mut self.key } else { &mut self.value });
    }
}

impl Part {
    pub(super) fn subject(self, topic: &str) -> String {
        format!("{topic}-{}", if self == Self::Key { "key" } else { "value" })
    }
}

/// How to read the messages of one schema id in one topic.
pub(super) struct Plan {
    topic: Arc<str>,
    part: Part,
    pub(super) schema: Registered,
    /// The schema's nodes that the Rust type has not read yet. `None` if no reads can show that the type always fits.
    unread_nodes: Mutex<Option<NodeSet>>,
    fits_rust_type: AtomicBool,
}

impl Plan {
    /// Whether the Rust type fits every message of this schema.
    #[inline]
    pub(super) fn fits_rust_type(&self) -> bool {
        self.fits_rust_type.load(Relaxed)
    }

    pub(super) fn mark_read(&self, visited: NodeSet) {
        if let Some(unread_nodes) = &mut *self.unread_nodes.lock() {
            *unread_nodes &= !visited;
            self.fits_rust_type.store(*unread_nodes == 0, Relaxed);
        }
    }
}

/// The reader schema of a topic's keys or values.
#[derive(Default)]
struct Subject {
    /// The adopted versions, in order. `restore` can add some that `readers` lacks until the next `load`.
    ids: Vec<u64>,
    readers: Readers,
    has_checked_latest: bool,
}

impl Subject {
    /// Adds the versions of a stored position. If two partitions have started with different ones, the older wins.
    fn restore(&mut self, stored: &[u64]) {
        let mut ids = stored.to_vec();
        if self.ids.first().is_none_or(|own| ids.first().is_some_and(|first| first < own)) {
            std::mem::swap(&mut self.ids, &mut ids);
        }
        ids.retain(|id| !self.ids.contains(id));
        self.ids.append(&mut ids);
    }

    fn adopt(&mut self, name: &str, id: u32, schema: &Schema, is_newer: bool) {
        match self.readers.adopt(id.into(), schema, is_newer) {
            Adoption::Unchanged => return,
            Adoption::First => tracing::info!(subject = name, id, "chose the reader schema"),
            Adoption::Extended(first) => tracing::warn!(
                subject = name,
                "the reader schema changes: schema {id} adds to schema {first}, whose names and units stay"
            ),
        }
        self.ids = self.readers.ids().to_vec();
    }

    /// Fetches the stored versions and the newest one.
    async fn load(&mut self, registry: &SchemaRegistry, name: &str) -> Result<(), Cause> {
        if self.readers.ids() != self.ids {
            let mut readers = Readers::default();
            for id in &self.ids {
                match registry.by_id(*id as u32).await?.as_deref() {
                    Some(Registered::Avro(schema)) => drop(readers.adopt(*id, schema, true)),
                    _ => tracing::warn!(subject = name, "the reader schema changes: {registry} has lost schema {id}"),
                }
            }
            self.ids = readers.ids().to_vec();
            self.readers = readers;
        }
        if self.has_checked_latest {
            return Ok(());
        }
        let latest = async {
            let Some(latest) = registry.latest(name).await? else { return Ok::<_, Cause>(None) };
            Ok(registry.by_id(latest.id).await?.map(|schema| (latest.id, schema)))
        };
        match latest.await {
            Ok(Some((id, schema))) => {
                if let Registered::Avro(schema) = &*schema {
                    self.adopt(name, id, schema, true);
                }
            }
            Ok(None) => return Ok(()),
            Err(error) if error.is_temporary() && self.ids.is_empty() => return Err(error),
            Err(error) => tracing::warn!(
                subject = name, %error,
                "cannot read the newest schema, so only those of messages are used"
            ),
        }
        self.has_checked_latest = true;
        Ok(())
    }
}

/// The state that the sources of all partitions in a process share.
#[derive(Default)]
struct Shared {
    subjects: tokio::sync::Mutex<Subjects>,
    /// Counts the changes of any subject's versions.
    changes: AtomicU64,
}

type Subjects = BTreeMap<(Arc<str>, Part), Subject>;

/// A snapshot. Each method that changes it returns the next one.
#[derive(Clone, Default)]
pub(crate) struct Schemas {
    pub(super) registry: Option<SchemaRegistry>,
    pub(super) avro_parts: Vec<Part>,
    has_connect_json: bool,
    /// The program's own reader schema for values.
    pub(super) reader: Option<Arc<Schema>>,
    /// The program's own choice for [`ReadOptions::values_as_written`].
    pub(super) chosen_as_written: Option<bool>,
    pub(super) options: ReadOptions,
    shared: Arc<Shared>,
    /// `Shared::changes` when this snapshot was taken.
    changes: u64,
    next_lookup: Option<Instant>,
    plans: BTreeMap<u32, Vec<Arc<Plan>>>,
    ids: BTreeMap<Arc<str>, Arc<ReaderIds>>,
}

impl Schemas {
    pub(super) fn reading_connect_json(self) -> Self {
        Self { has_connect_json: true, ..self }
    }

    #[inline]
    pub(super) fn plan(&self, id: u32, topic: &Arc<str>, part: Part) -> Option<&Plan> {
        self.plans.get(&id)?.iter().find(|plan| plan.part == part && plan.topic == *topic).map(Arc::as_ref)
    }

    pub(crate) fn ids(&self, topic: &str) -> Option<Arc<ReaderIds>> {
        self.ids.get(topic).cloned()
    }

    pub(crate) fn for_position(&self, topic: &str) -> Option<Arc<ReaderIds>> {
        let mut ids = self.ids(topic);
        if self.options.values_as_written {
            Arc::make_mut(ids.get_or_insert_default()).values = Values::AsWritten;
        }
        ids
    }

    /// Reads values as the job has so far, unless the program has chosen. `describe_values` explains both modes.
    pub(crate) fn with_values_mode(&self, recorded: Option<Values>) -> Self {
        let as_before = match recorded {
            Some(Values::AsWritten) => true,
            // 0.3.0 had no `reader_schema`.
            Some(Values::Unrecorded) => self.reader.is_none(),
            Some(Values::Converted) | None => false,
        };
        let mut schemas = self.clone();
        schemas.options.values_as_written = match self.avro_parts.is_empty() {
            true => self.has_connect_json && self.chosen_as_written == Some(true),
            false => self.chosen_as_written.unwrap_or(as_before),
        };
        schemas
    }

    /// For `status`. `None` unless the source reads Avro.
    pub(crate) fn describe_values(&self) -> Option<String> {
        let text = match self.options.values_as_written {
            true => "values_as_written(true): a serde_json::Value gets Avro messages as they were written",
            false => {
                "values_as_written(false): a serde_json::Value gets the reader schema's fields, and Debezium's types \
                 converted"
            }
        };
        (!self.avro_parts.is_empty()).then(|| text.to_owned())
    }

    /// Rejects the documents that the job's sink would change.
    pub(crate) async fn for_sink(&self, job: &JobInfo) -> Result<Self, Cause> {
        let mut schemas = self.clone();
        let has_documents = !self.avro_parts.is_empty() || self.has_connect_json;
        schemas.options.rejects_quoted_json = has_documents && job.sink_takes_json_text().await?;
        Ok(schemas)
    }

    pub(crate) fn is_outdated(&self) -> bool {
        self.changes != self.shared.changes.load(Relaxed) || self.next_lookup.is_some_and(|at| at <= Instant::now())
    }

    /// Takes over the versions of a stored position, and chooses reader schemas for the topics that have none. If the
    /// registry is unavailable, a message that needs it reports that.
    pub(crate) async fn refreshed(&self, topics: &[Arc<str>], stored: impl Fn(&str) -> Option<Arc<ReaderIds>>) -> Self {
        let mut subjects = self.shared.subjects.lock().await;
        let mut is_registry_up = true;
        let mut has_all_readers = true;
        for topic in topics {
            let stored = stored(topic).unwrap_or_default();
            for part in self.avro_parts.iter().copied().filter(|part| *part == Part::Key || self.reader.is_none()) {
                let subject = subjects.entry((topic.clone(), part)).or_default();
                let before = subject.ids.clone();
                subject.restore(stored.of(part));
                let should_load = is_registry_up && subject.ids.is_empty();
                if should_load && let Some(registry) = &self.registry {
                    is_registry_up = subject.load(registry, &part.subject(topic)).await.is_ok();
                }
                has_all_readers &= subject.has_checked_latest || !subject.ids.is_empty();
                if subject.ids != before {
                    self.shared.changes.fetch_add(1, Relaxed);
                }
            }
        }
        let next_lookup = (!has_all_readers).then(|| Instant::now() + LOOKUP_INTERVAL);
        Self { next_lookup, ..self.snapshot(&subjects) }
    }

    /// These schemas and the one that `message` needs.
    pub(crate) async fn with_writer_schema(&self, part: Part, id: u32, message: &KafkaMessage) -> Result<Self, Cause> {
        let registry = self.registry.as_ref().ok_or_else(|| Cause::new("the source has no registry"))?;
        let written = registry.await_id(id).await?.ok_or_else(|| {
            Cause::new(format!(
                "{} has schema id {id}, which {registry} does not know; check that this is the producers' registry, or \
                 make such records dead letters with {DEAD_LETTER_OPTION}({id})",
                message.place()
            ))
        })?;
        let mut subjects = self.shared.subjects.lock().await;
        let schema = match (&*written, self.reader.as_ref().filter(|_| part == Part::Value)) {
            (Registered::Other(kind), _) => Registered::Other(kind.clone()),
            (Registered::Avro(writer), Some(reader)) => Registered::Avro(writer.resolved(reader, true)),
            (Registered::Avro(writer), None) => {
                let name = part.subject(&message.topic);
                let subject = subjects.entry((message.topic.clone(), part)).or_default();
                let before = subject.ids.clone();
                // `is_after_first` compares ids. Only the subject's versions show whether a smaller id is newer.
                let is_age_known = subject.ids.contains(&id.into()) || subject.readers.is_after_first(id.into());
                subject.has_checked_latest &= is_age_known;
                subject.load(registry, &name).await?;
                let is_newer = subject.readers.is_after_first(id.into());
                subject.adopt(&name, id, writer, is_newer);
                if subject.ids != before {
                    self.shared.changes.fetch_add(1, Relaxed);
                }
                let resolved = subject.readers.resolve(writer);
                if !resolved.lacking.is_empty() {
                    let fields = shown(&format!("{:?}", resolved.lacking));
                    tracing::warn!(subject = name, %fields, "schema {id} lacks fields that have no default");
                }
                Registered::Avro(resolved)
            }
        };
        // A Rust type that has read each `deciding` node once fits the whole schema.
        let unread_nodes = if let Registered::Avro(schema) = &schema { schema.deciding } else { None };
        let topic = message.topic.clone();
        let plan = Plan { topic, part, schema, unread_nodes: Mutex::new(unread_nodes), fits_rust_type: false.into() };
        let mut schemas = self.snapshot(&subjects);
        schemas.plans.entry(id).or_default().push(Arc::new(plan));
        Ok(schemas)
    }

    fn snapshot(&self, subjects: &Subjects) -> Self {
        let mut schemas = Self { changes: self.shared.changes.load(Relaxed), ..self.clone() };
        // A plan is resolved against a reader schema, so a change of one invalidates the plans.
        if schemas.changes != self.changes {
            schemas.plans.clear();
            for ((topic, part), subject) in subjects.iter().filter(|(_, subject)| !subject.ids.is_empty()) {
                Arc::make_mut(schemas.ids.entry(topic.clone()).or_default()).set(*part, &subject.ids);
            }
        }
        schemas
    }
}

pub(super) const DEAD_LETTER_OPTION: &str = "SchemaRegistry::dead_letter_schema";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_agree_on_the_oldest_first_version() {
        let mut subject = Subject::default();
        for (stored, expected) in
            [(&[5, 7][..], &[5, 7][..]), (&[], &[5, 7]), (&[7, 9], &[5, 7, 9]), (&[2], &[2, 5, 7, 9])]
        {
            subject.restore(stored);
            assert_eq!(subject.ids, expected);
        }
    }
}
