//! The sink: see the [crate](crate).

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

use std::{fmt, sync::Arc, time::Duration};

use async_trait::async_trait;
use ratified_runtime::{Capabilities, CheckpointHint, SinkError, TwoPhaseSink};

use self::{cluster::Layout, config::Settings, plain::SharedPlain, sweep::Sweeper};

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

    async fn look(&self) -> Result<Arc<Layout>, SinkError> {
        Ok(self.settings.keep_layout(cluster::open(&self.settings, self.plain.get()?).await?))
    }
}

#[async_trait]
impl TwoPhaseSink for KafkaSink {
    type Record = KafkaRecord;
    type Handle = KafkaHandle;
    type Writer = KafkaWriter;
    type Committer = KafkaCommitter;

    fn capabilities(&self) -> Capabilities {
        let (name, prefix) = (&self.settings.name, &self.settings.prefix);
        let place = self.settings.brokers.place(&format!("the sink {name:?} of {prefix:?}"));
        // Each commit takes several round trips, and consumers expect records soon.
        let hint = CheckpointHint::default().records(500_000).interval(Duration::from_secs(1));
        Capabilities::default().place(place).checkpoint_hint(hint)
    }

    ratified_runtime::deprecated_flags!(sink);

    /// # Errors
    /// [`SinkError::Rejected`] names the topic that is missing, or whose settings would lose rows.
    async fn writer(&self) -> Result<KafkaWriter, SinkError> {
        let layout = match self.settings.layout() {
            Some(layout) => layout,
            None => self.look().await?,
        };
        Ok(KafkaWriter::new(self.settings.clone(), layout, self.plain.clone()))
    }

    /// # Errors
    /// As [`writer`](Self::writer).
    async fn committer(&self) -> Result<KafkaCommitter, SinkError> {
        let layout = self.look().await?;
        Ok(KafkaCommitter::new(self.settings.clone(), layout, self.plain.clone(), self.sweeper.clone()))
    }
}
