//! The Kafka sink. It makes a transaction's rows visible in one Kafka transaction, which also writes a *commit marker*
//! to the compacted topic `<prefix>.markers`. The marker is the proof of the commit. There are two ways to commit:
//!
//! - A *direct* commit writes rows into an open Kafka transaction, whose commit is the decision. See `direct`,
//!   `session` and `settle`.
//! - A *staged* commit writes a *begin note* to the marker topic, and the rows to `<prefix>.staging` or a file
//!   (`writer`). After the decision, `committer` and `publish` copy the rows to their topics.
//!
//! Markers, transactional ids and fencing are per *owner*: one coordinator client in one named sink. To *fence* is to
//! open a new producer with the owner's transactional id. `markers` lists the records of the marker topic.
//!
//! *Claims* are the runtime's own records in that topic. They name the process that may write, and its last commits. A
//! job's direct commit checks and updates them through the runtime's *commit record*, `TxnContext::record`.

mod admin;
mod backlog;
pub(crate) mod builder;
mod chain;
mod claim_log;
mod claims;
mod cluster;
mod codec;
mod committer;
mod config;
mod counters;
mod delivered;
mod direct;
mod expiry;
mod handle;
mod incidents;
mod json;
#[cfg(feature = "avro")]
pub(crate) mod keys;
mod leftovers;
mod limits;
mod link;
mod marker_log;
mod markers;
mod names;
mod outputs;
mod owners;
mod partition;
mod plain;
mod proof;
mod publish;
mod read_back;
mod reader;
mod readers;
mod record;
mod repair;
mod reports;
mod routing;
mod scan_clock;
mod session;
mod settle;
mod slots;
mod spool;
mod sweep;
mod topics;
mod transactional;
mod writer;

use std::{
    fmt,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use async_trait::async_trait;
use ratified_runtime::{
    CheckpointHint, ClientName, SinkCommitter as _, SinkError, TwoPhaseSink,
    author::{Capabilities, blocking},
    spi::{CapabilitiesExt as _, Decider},
};

pub(crate) use self::{
    admin::{is_compacted, tombstone_retention},
    names::is_topic,
};
pub use self::{
    builder::{
        DEFAULT_MAX_TRANSACTION_BYTES, DEFAULT_MIN_RETENTION, DEFAULT_TRANSACTION_TIMEOUT, KafkaSinkBuilder,
        KafkaTuning, MAX_TOPICS, MAX_TRANSACTION_BYTES, MAX_TRANSACTION_TIMEOUT,
    },
    committer::KafkaCommitter,
    config::{KafkaStep, Staging},
    handle::KafkaHandle,
    json::{KafkaTypedSink, KafkaTypedWriter},
    names::{DEFAULT_PREFIX, MAX_PREFIX_CHARS, MAX_SINK_NAME_CHARS, MAX_TOPIC_CHARS},
    proof::KEPT_COMMITS,
    publish::ORIGINAL_TIMESTAMP_HEADER,
    record::{KafkaRecord, MAX_HEADERS},
    writer::KafkaWriter,
};
use self::{
    cluster::InternalTopics, config::Settings, direct::DirectWriter, owners::Owners, plain::SharedPlain,
    routing::Layout, sweep::Sweeper,
};

/// The threads of a transactional producer with one broker.
const PRODUCER_THREADS: usize = 5;

/// Writes records to Kafka topics exactly once. See the [crate documentation](crate).
///
/// Needs the feature `kafka`.
///
/// # Partitions
///
/// A record's partition is chosen when the record is written. Keys are hashed as in the Java producer, and records
/// without a key are spread round-robin. Added partitions are used within about a second.
///
/// # Rejected records
///
/// A record is a dead letter if it:
///
/// - is too large;
/// - lacks a key, and the topic is compacted;
/// - has a timestamp out of range, a negative partition or over 1,000 headers.
///
/// With compression, a value of up to 64 MiB is accepted if its compressed size plus 25% fits `max.message.bytes`.
///
/// A broker can still reject a batch, for example after a topic's limit was lowered. The job then aborts the Kafka
/// transaction and searches the checkpoint for the record. A missing topic, partition or permission stops the job.
///
/// # Lost output
///
/// The job stops if an output topic was recreated. It also stops if a partition ends before the job's records, as it
/// can after an unclean leader election. Retention and compaction do not count as a loss.
///
/// The sink checks this at startup and before each commit. It omits the check if the last one is under a second old and
/// the commit's records directly follow the earlier ones.
///
/// The check covers up to 1,000 partitions. It misses a truncated partition that other producers have already refilled.
/// Topics of dead letters are not checked.
///
/// # Aborts
///
/// Before an abort, a direct writer waits up to 250 ms for the brokers to acknowledge its rows. If any row remains
/// unacknowledged, the sink takes a new producer epoch. Otherwise Kafka could discard later rows as duplicates.
///
/// # Missed aborts
///
/// Kafka can miss a transaction's abort in a partition, when that has no leader or the transaction coordinator moves.
/// The producer's next commit there would publish the old rows too.
///
/// After a start or an abort, the sink therefore checks each partition the first time that it writes to it. If an
/// earlier transaction stays open there for a second, the sink aborts its rows once and writes them again. That ends
/// its own old rows, and does not affect another producer's. Consumers of uncommitted data see the batch twice.
///
/// For this, a direct commit keeps a copy of its first 8 MiB until every partition has been checked.
///
/// # Missed commits
///
/// Rows whose commit Kafka has missed stay open, and the producer's next commit there publishes them. An abort discards
/// them instead. After a start or an abort, the sink therefore reads its last commit back. If rows were discarded, the
/// job stops and names their offsets. This check needs the permission to read the output topics.
///
/// # Markers
///
/// The sink creates its internal topics once the job has passed its startup checks. If a broker policy rejects a
/// setting, the sink omits it, logs a warning and checks the resulting topic. Only a sink that stages in a topic
/// creates or checks `<prefix>.staging`.
///
/// A start reads the client's partition of the marker topic. That has no deadline while records arrive, and logs its
/// progress.
///
/// A running job reuses a few keys, so compaction shrinks the marker topic's closed segments. Kafka never compacts the
/// active segment, which grows by 1.6 kB a commit. The sink therefore creates the topic with `segment.bytes=16777216`
/// and `segment.ms=3600000`. Use these settings if you create it yourself.
///
/// For `<prefix>.staging`, set `message.timestamp.type=LogAppendTime`. Also set `segment.bytes=134217728`, because disk
/// space is freed by segment.
///
/// A repeated commit is recognised after any number of later commits, until its client has also aborted 1,024 later
/// transactions.
///
/// # Broker failures
///
/// If a commit or an abort gets no response, the job takes a new producer epoch, so the late request cannot end its
/// next transaction. The sink reads only from leaders, even with `client.rack`.
#[derive(Clone)]
pub struct KafkaSink {
    settings: Arc<Settings>,
    plain: Arc<SharedPlain>, // The non-transactional producer, which all sinks on a cluster share.
    sweeper: Arc<Sweeper>,   // Deletes finished transactions' rows from the staging topic.
    owners: Arc<Owners>,     // Each owner's state that outlives a writer or a restart of the job.
}

impl fmt::Debug for KafkaSink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KafkaSink").field("brokers", &self.settings.brokers).finish_non_exhaustive()
    }
}

impl KafkaSink {
    fn new(settings: Settings) -> Self {
        let plain = settings.brokers.sink_clients.plain.get_or(|| SharedPlain::new(settings.brokers.clone()));
        let settings = Arc::new(settings);
        let sweeper = Arc::new(Sweeper::new(settings.clone(), plain.clone()));
        Self { settings, plain, sweeper, owners: Arc::default() }
    }

    ratified_runtime::if_drill! {
        /// For tests: returns the client's partition in the marker and staging topics.
        pub fn partition_of(&self, client: &ClientName) -> i32 {
            self.settings.owner(client).partition()
        }
    }

    async fn check_cluster(&self, internal: InternalTopics) -> Result<Arc<Layout>, SinkError> {
        Ok(self.settings.keep_layout(cluster::open(&self.settings, self.plain.get()?, internal).await?))
    }

    fn committer_with(&self, layout: Arc<Layout>) -> KafkaCommitter {
        let Self { settings, plain, sweeper, owners } = self.clone();
        KafkaCommitter::new(settings, layout, plain, sweeper, owners)
    }

    /// Checks the topics, and the permission to write claims. Any use of the transactional id would fence its owner.
    async fn check_start(self, client: ClientName) -> Result<(), SinkError> {
        for claims in self.committer().await?.claims(&client) {
            claims.probe().await?;
        }
        Ok(())
    }

    /// Whether a topic has ever had a record. Consumers may have read those that have expired.
    async fn has_output(self) -> Result<bool, SinkError> {
        let layout = self.check_cluster(InternalTopics::CheckOnly).await?;
        let reader = self.settings.readers.uncommitted.for_queries()?;
        let has_records = move || {
            for target in layout.targets.iter().map(|target| target.known()) {
                if reader.ends_of(&target.name, 0..target.partitions)?.values().any(|end| *end > 0) {
                    return Ok(true);
                }
            }
            Ok(false)
        };
        blocking(has_records).await
    }

    async fn overwrites(self) -> Result<bool, SinkError> {
        Ok(self.check_cluster(InternalTopics::CheckOnly).await?.targets.iter().any(|target| target.known().needs_keys))
    }

    async fn cluster_id(self) -> Result<Option<String>, SinkError> {
        cluster::id(&self.settings, self.plain.get()?).await
    }

    fn destination(&self) -> String {
        let Settings { topics, brokers, .. } = &*self.settings;
        let noun = if topics.len() == 1 { "topic" } else { "topics" };
        format!("Kafka {noun} {} at {}", topics.join(", "), brokers.sorted_servers())
    }
}

#[async_trait]
impl TwoPhaseSink for KafkaSink {
    type Record = KafkaRecord;
    type Handle = KafkaHandle;
    type Writer = KafkaWriter;
    type Committer = KafkaCommitter;

    fn capabilities(&self) -> Capabilities {
        let is_direct = self.settings.staging.is_none();
        // Each commit takes several round trips, and consumers expect records soon.
        let hint = CheckpointHint::default().records(500_000).interval(Duration::from_secs(1)).prompt(is_direct);
        let longest = self.settings.transaction_timeout / direct::TIMEOUT_DIVISOR;
        let checked = self.clone();
        let identified = self.clone();
        let probed = self.clone();
        let compacted = self.clone();
        let settings = self.settings.clone();
        let catch_up = move |client| {
            let settings = settings.clone();
            blocking(move || settings.backlogs.catch_up(&settings, &settings.owner(&client)))
        };
        let mut capabilities = Capabilities::default()
            .catch_up(catch_up)
            .has_output(move || probed.clone().has_output())
            .record_content(|record: &KafkaRecord| record.value.as_deref().map(<[u8]>::to_vec))
            .overwrites(move || compacted.clone().overwrites())
            .start_check(move |client| checked.clone().check_start(client))
            .system_id(move || identified.clone().cluster_id())
            .threads_per_client(if self.settings.is_dead_letters { 0 } else { PRODUCER_THREADS })
            .place(self.settings.place())
            .destination(self.destination())
            .holds_transaction(is_direct)
            .checkpoint_hint(if is_direct { hint.max_interval(longest) } else { hint });
        capabilities.targets.clone_from(&self.settings.topics);
        capabilities.local_dirs.extend(self.settings.directory().map(ToOwned::to_owned));
        capabilities
    }

    /// Creates the internal topics if they are missing.
    ///
    /// # Errors
    /// [`SinkError::Rejected`] names the topic that is missing, or whose settings would lose rows.
    async fn writer(&self) -> Result<KafkaWriter, SinkError> {
        let settings = &self.settings;
        let can_stage = settings.directory().is_some() || settings.has_staging_topic.load(Ordering::Relaxed);
        let layout = match settings.layout() {
            Some(layout) if can_stage && settings.has_marker_topic.load(Ordering::Relaxed) => layout,
            _ => self.check_cluster(InternalTopics::CreateAll).await?,
        };
        Ok(KafkaWriter::new(settings.clone(), layout, self.plain.clone(), None))
    }

    /// Returns a writer unless the program has chosen a [`Staging`]. It does not use the staging topic.
    ///
    /// # Errors
    /// As [`writer`](Self::writer).
    async fn direct_writer(&self) -> Result<Option<Decider<KafkaWriter>>, SinkError> {
        if self.settings.staging.is_some() {
            return Ok(None);
        }
        let layout = match self.settings.layout() {
            Some(layout) if self.settings.has_marker_topic.load(Ordering::Relaxed) => layout,
            _ => self.check_cluster(InternalTopics::CreateMarkers).await?,
        };
        let direct = DirectWriter::new(self.committer_with(layout.clone()));
        let writer = KafkaWriter::new(self.settings.clone(), layout, self.plain.clone(), Some(direct));
        Ok(Some(Decider::new(writer, self.destination()).with_record(self.settings.place())))
    }

    /// # Errors
    /// As [`writer`](Self::writer).
    async fn committer(&self) -> Result<KafkaCommitter, SinkError> {
        Ok(self.committer_with(self.check_cluster(InternalTopics::CheckOnly).await?))
    }
}
