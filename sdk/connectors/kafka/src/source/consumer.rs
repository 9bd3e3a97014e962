//! The configuration, errors and warnings that all consumers of a source have in common.

use std::time::{Duration, Instant};

use ratified_runtime::{Cause, author::traced_blocking};
use rdkafka::{
    ClientConfig,
    error::{KafkaError as DriverError, RDKafkaErrorCode as Code},
};

use crate::{
    connection::Brokers,
    failure::{FailureKind, code_of, describe, error_text, kind_of},
    mutex::Mutex,
};

pub(crate) const COMMIT_FAILED: &str = "cannot commit group offsets; lag monitoring is out of date";
/// The minimum interval between two warnings about a recurring failure.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Limits a recurring warning to one per [`LOG_INTERVAL`].
#[derive(Debug, Default)]
pub(crate) struct LogLimiter(Mutex<Option<Instant>>);

impl LogLimiter {
    pub(crate) fn warn(&self, topic: &str, what: &str, error: &str) {
        self.log(|| tracing::warn!(topic, error, "{what}"));
    }

    pub(crate) fn log(&self, log: impl FnOnce()) {
        let mut at = self.0.lock();
        if at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            *at = Some(Instant::now());
            log();
        }
    }
}

pub(crate) fn consumer_config(brokers: &Brokers, group: &str) -> ClientConfig {
    let defaults = [
        // Brokers serve what is on disk without checking it.
        ("check.crcs", "true"),
        // librdkafka needs about 300 bytes for each queued record, which the limit in bytes does not count.
        ("queued.min.messages", "20000"),
        // Also the limit of one fetch.
        ("queued.max.messages.kbytes", "4096"),
        ("fetch.wait.max.ms", "100"),
        // By default, librdkafka pauses for a second once the queue is full.
        ("fetch.queue.backoff.ms", "3"),
    ];
    let mut config = brokers.with_defaults(&defaults).config();
    config
        .set("group.id", group)
        .set("enable.auto.commit", "false")
        .set("enable.auto.offset.store", "false")
        .set("auto.offset.reset", "error")
        .set("isolation.level", "read_committed")
        .set("enable.partition.eof", "true");
    config
}

/// Describes a failed operation, and decides whether the job retries it.
///
/// A rejected login is temporary here. The retry connects again, which reports wrong credentials.
pub(crate) fn cannot(doing: &str, error: &DriverError) -> Cause {
    let text = describe(doing, error);
    match (kind_of(error), code_of(error)) {
        (_, Some(Code::GroupAuthorizationFailed)) => {
            Cause::new(format!("{text}; grant Read on the group (AlterGroup and DescribeGroup in MSK's IAM)"))
        }
        (_, Some(Code::UnsupportedVersion | Code::InvalidTopic)) => Cause::new(text),
        _ if matches!(error, DriverError::MessageConsumptionFatal(_)) => Cause::new(text),
        (FailureKind::Transient | FailureKind::Missing, _) => Cause::temporary(text),
        _ => Cause::new(text),
    }
}

pub(crate) fn missing(topic: &str) -> Cause {
    Cause::new(format!("Kafka topic {topic} does not exist; create it or correct the name"))
}

pub(crate) fn to_cause(error: DriverError) -> Cause {
    Cause::new(error_text(&error))
}

pub(super) async fn off_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Cause> + Send + 'static,
) -> Result<T, Cause> {
    tokio::task::spawn_blocking(traced_blocking(work)).await.map_err(Cause::new)?
}
