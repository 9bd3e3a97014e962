//! The sink: see the [crate](crate).

mod claims;
mod cluster;
mod codec;
mod committer;
mod config;
mod handle;
mod json;
mod limits;
mod link;
mod marker_log;
mod markers;
mod names;
mod outputs;
mod partition;
mod plain;
mod proof;
mod publish;
mod reader;
mod record;
mod routing;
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
use ratified_runtime::{Capabilities, CheckpointHint, SinkError, TwoPhaseSink};

use self::{
    cluster::{Layout, OwnTopics},
    config::Settings,
    plain::SharedPlain,
    sweep::Sweeper,
};

#[cfg(feature = "drill")]
pub use self::config::KafkaStep;
pub(crate) use self::names::is_topic;
pub use self::{
    committer::KafkaCommitter,
    config::{
        DEFAULT_MAX_TRANSACTION_BYTES, DEFAULT_MIN_RETENTION, DEFAULT_SWEEP_EVERY, DEFAULT_TRANSACTION_TIMEOUT,
        KafkaSinkBuilder, MAX_SWEEP_EVERY, MAX_TOPICS, MAX_TRANSACTION_BYTES, MAX_TRANSACTION_TIMEOUT, Staging,
    },
    handle::KafkaHandle,
    json::{KafkaJsonSink, KafkaJsonWriter},
    names::{DEFAULT_PREFIX, MAX_PREFIX_CHARS, MAX_SINK_NAME_CHARS, MAX_TOPIC_CHARS},
    proof::KEPT_COMMITS,
    publish::ORIGINAL_TIMESTAMP_HEADER,
    record::{KafkaRecord, MAX_HEADERS},
    writer::KafkaWriter,
};

/// Writes records to Kafka topics exactly once. See the [crate documentation](crate).
#[derive(Clone)]
pub struct KafkaSink {
    settings: Arc<Settings>,
    plain: Arc<SharedPlain>,
    sweeper: Arc<Sweeper>,
}

impl fmt::Debug for KafkaSink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KafkaSink").field("brokers", &self.settings.brokers).finish_non_exhaustive()
    }
}

impl KafkaSink {
    fn new(settings: Settings) -> Self {
        let plain = Arc::new(SharedPlain::new(settings.brokers.clone()));
        let settings = Arc::new(settings);
        Self { sweeper: Arc::new(Sweeper::new(settings.clone(), plain.clone())), settings, plain }
    }

    /// For tests: returns the client's partition in the marker and staging topics.
    #[cfg(feature = "drill")]
    pub fn partition_of(&self, client: &ratified_runtime::ClientName) -> i32 {
        self.settings.owner(client).partition()
    }

    async fn look(&self, own: OwnTopics) -> Result<Arc<Layout>, SinkError> {
        Ok(self.settings.keep_layout(cluster::open(&self.settings, self.plain.get()?, own).await?))
    }
}

#[async_trait]
impl TwoPhaseSink for KafkaSink {
    type Record = KafkaRecord;
    type Handle = KafkaHandle;
    type Writer = KafkaWriter;
    type Committer = KafkaCommitter;

    fn capabilities(&self) -> Capabilities {
        let Settings { topics, brokers, .. } = &*self.settings;
        let noun = if topics.len() == 1 { "topic" } else { "topics" };
        let destination = format!("Kafka {noun} {} at {}", topics.join(", "), brokers.sorted_servers());
        // Each commit takes several round trips, and consumers expect records soon.
        let hint = CheckpointHint::default().records(500_000).interval(Duration::from_secs(1));
        Capabilities::default().place(self.settings.place()).destination(destination).checkpoint_hint(hint)
    }

    ratified_runtime::deprecated_flags!(sink);

    /// Creates the internal topics if they are missing.
    ///
    /// # Errors
    /// [`SinkError::Rejected`] names the topic that is missing, or whose settings would lose rows.
    async fn writer(&self) -> Result<KafkaWriter, SinkError> {
        let layout = match self.settings.layout() {
            Some(layout) if self.settings.has_own_topics.load(Ordering::Relaxed) => layout,
            _ => self.look(OwnTopics::Create).await?,
        };
        Ok(KafkaWriter::new(self.settings.clone(), layout, self.plain.clone()))
    }

    /// # Errors
    /// As [`writer`](Self::writer).
    async fn committer(&self) -> Result<KafkaCommitter, SinkError> {
        let layout = self.look(OwnTopics::CheckOnly).await?;
        Ok(KafkaCommitter::new(self.settings.clone(), layout, self.plain.clone(), self.sweeper.clone()))
    }
}
