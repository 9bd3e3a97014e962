//! The builder of a [`KafkaSink`], with the defaults and bounds of its settings.

use std::{fmt, sync::Once, time::Duration};

use ratified_runtime::{Cause, job::IntoSink, spi::SinkContext};

use super::{
    KafkaSink,
    config::{Settings, Staging},
    names::{self, DEFAULT_PREFIX, MAIN},
    readers::Readers,
};
use crate::connection::{Brokers, KafkaError};

/// The maximum number of topics in one sink.
pub const MAX_TOPICS: usize = 128;
/// The default of [`KafkaSinkBuilder::max_transaction_bytes`]: 1 GiB.
pub const DEFAULT_MAX_TRANSACTION_BYTES: u64 = 1024 * 1024 * 1024;
/// The maximum of [`KafkaSinkBuilder::max_transaction_bytes`]: 64 GiB.
pub const MAX_TRANSACTION_BYTES: u64 = 64 * 1024 * 1024 * 1024;
/// The default of [`KafkaSinkBuilder::transaction_timeout`]: one minute.
pub const DEFAULT_TRANSACTION_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum transaction timeout: 15 minutes, the brokers' default limit.
pub const MAX_TRANSACTION_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// The default of [`KafkaSinkBuilder::min_retention`]: seven days.
pub const DEFAULT_MIN_RETENTION: Duration = Duration::from_secs(7 * 24 * 60 * 60);
const DEFAULT_SWEEP_EVERY: Duration = Duration::from_secs(60);
const MAX_SWEEP_EVERY: Duration = Duration::from_secs(24 * 60 * 60);
const MAX_MIN_RETENTION: Duration = Duration::from_secs(10 * 366 * 24 * 60 * 60);

/// Configures a [`KafkaSink`]. Created by [`KafkaSink::builder`].
pub struct KafkaSinkBuilder {
    pub(super) settings: Settings,
}

impl fmt::Debug for KafkaSinkBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KafkaSinkBuilder").field("brokers", &self.settings.brokers).finish_non_exhaustive()
    }
}

impl KafkaSink {
    /// Configures a sink for these topics, which must exist.
    pub fn builder<T: Into<String>>(brokers: Brokers, topics: impl IntoIterator<Item = T>) -> KafkaSinkBuilder {
        let settings = Settings {
            readers: brokers.sink_clients.readers.get_or(|| Readers::new(&brokers)),
            brokers,
            topics: topics.into_iter().map(Into::into).collect(),
            staging: None,
            name: MAIN.into(),
            prefix: DEFAULT_PREFIX.into(),
            max_transaction_bytes: DEFAULT_MAX_TRANSACTION_BYTES,
            transaction_timeout: DEFAULT_TRANSACTION_TIMEOUT,
            min_retention: DEFAULT_MIN_RETENTION,
            throughput: Default::default(),
            begun_here: Default::default(),
            read_back: Default::default(),
            ends: Default::default(),
            sweep_every: DEFAULT_SWEEP_EVERY,
            strict_timestamps: false,
            replication_warning: Once::new(),
            has_marker_topic: false.into(),
            has_staging_topic: false.into(),
            claim_logs: Default::default(),
            slots: Default::default(),
            backlogs: Default::default(),
            is_dead_letters: false,
            layout: Default::default(),
            step_hook: None,
        };
        KafkaSinkBuilder { settings }
    }
}

impl IntoSink for KafkaSinkBuilder {
    type Sink = KafkaSink;

    /// A dead-letter sink's default name is `dead-letters`, so that it can share a cluster with the output.
    fn into_sink(mut self, context: &SinkContext) -> Result<KafkaSink, Cause> {
        self.settings.is_dead_letters = context.is_dead_letters;
        let builder =
            if context.is_dead_letters && &*self.settings.name == MAIN { self.name("dead-letters") } else { self };
        builder.build().map_err(Cause::new)
    }
}

impl KafkaSinkBuilder {
    /// Makes rows wait in a staging area until the commit decision. One short Kafka transaction then publishes them.
    ///
    /// Without this call, `Job::named` commits *directly*: it writes rows once, in a Kafka transaction that stays open
    /// for the whole checkpoint. A `JobSinkBuilder` does so only with `direct_commit(true)`.
    ///
    /// Some uses cannot commit directly, and default to [`Staging::Topic`]: stream engines, half messages
    /// (`docs/guides/half-messages.md`), dead-letter sinks, and a `Composite` member if an earlier one commits
    /// directly.
    ///
    /// You can add, change or remove this call while transactions are pending. The sink still finishes those.
    #[must_use]
    pub fn staging(mut self, staging: Staging) -> Self {
        self.settings.staging = Some(staging);
        self
    }

    /// Names the sink, if a client has several in one cluster: 1..=24 characters of `A-Z a-z 0-9 _ -`. Never change it
    /// for an existing job. Default: `main`, or `dead-letters` for a job's dead letters.
    #[must_use]
    pub fn name(mut self, name: &str) -> Self {
        self.settings.name = name.into();
        self
    }

    /// Sets the prefix of `<prefix>.markers`, `<prefix>.staging` and the transactional ids. Jobs that share a prefix
    /// can read each other's staged rows. Never change it for an existing job. Default: [`DEFAULT_PREFIX`].
    #[must_use]
    pub fn prefix(mut self, prefix: &str) -> Self {
        self.settings.prefix = prefix.into();
        self
    }

    /// Limits the bytes that one transaction writes, 1..=[`MAX_TRANSACTION_BYTES`]. A job checkpoints early to stay
    /// within it. Default: 1 GiB.
    #[must_use]
    pub fn max_transaction_bytes(mut self, bytes: u64) -> Self {
        self.settings.max_transaction_bytes = bytes;
        self
    }

    /// Sets the timeout of Kafka transactions, 1 s..=[`MAX_TRANSACTION_TIMEOUT`]. Default: one minute.
    ///
    /// A killed job blocks consumers of its topics until it restarts, or until this time has passed since its
    /// transaction began. The brokers take up to 10 seconds more to notice
    /// (`transaction.abort.timed.out.transaction.cleanup.interval.ms`).
    ///
    /// A job that commits directly checkpoints after a third of the timeout, even if its `checkpoint_interval` is
    /// longer.
    ///
    /// Some checkpoints cannot end early, such as one that holds a large source transaction. After two timeouts in a
    /// row, the sink uses twice the time that the last attempt took. A killed job then blocks consumers for that longer
    /// time. The next short checkpoint restores this setting. If the brokers' `transaction.max.timeout.ms` is too short
    /// for the checkpoint, the job stops.
    ///
    /// A job that is killed during a commit can delay the restart of another job with the same
    /// [`prefix`](Self::prefix), by at most its timeout. Running jobs are not delayed.
    #[must_use]
    pub fn transaction_timeout(mut self, timeout: Duration) -> Self {
        self.settings.transaction_timeout = timeout;
        self
    }

    /// Sets the retention that the staging topic must have, from one minute to ten years. It must exceed any outage of
    /// the job or its coordinator. Default: seven days.
    #[must_use]
    pub fn min_retention(mut self, retention: Duration) -> Self {
        self.settings.min_retention = retention;
        self
    }

    /// Chooses what happens if a staged record outlives its topic's `message.timestamp.before.max.ms`, as it can during
    /// an outage, and the broker rejects it after the commit decision.
    ///
    /// With `false`, the default, the sink logs a warning and publishes the record with the current time. It keeps the
    /// original in the header [`ratified.timestamp`](crate::ORIGINAL_TIMESTAMP_HEADER). It does the same for the
    /// transaction's records that would expire within a minute. With `true`, the job stops until the limit is raised.
    #[must_use]
    pub fn strict_timestamps(mut self, is_strict: bool) -> Self {
        self.settings.strict_timestamps = is_strict;
        self
    }

    ratified_runtime::if_drill! {
        /// Registers a test hook, called at each [`KafkaStep`](super::KafkaStep).
        #[must_use]
        pub fn on_step(mut self, hook: impl Fn(super::KafkaStep) + Send + Sync + 'static) -> Self {
            self.settings.step_hook = Some(std::sync::Arc::new(hook));
            self
        }
    }

    /// Builds the sink without connecting.
    ///
    /// # Errors
    /// A [`KafkaError`] that names the invalid setting.
    pub fn build(mut self) -> Result<KafkaSink, KafkaError> {
        let settings = &mut self.settings;
        settings.name = names::sink_name(&settings.name)?;
        settings.prefix = names::prefix(&settings.prefix)?;
        if let Some(invalid) = settings.topics.iter().find(|topic| !names::is_topic(topic)) {
            return Err(KafkaError::Topic(invalid.clone()));
        }
        settings.topics.sort_unstable();
        settings.topics.dedup();
        let second = Duration::from_secs(1);
        let minute = Duration::from_secs(60);
        let timeouts = second..=MAX_TRANSACTION_TIMEOUT;
        let bytes = 1..=MAX_TRANSACTION_BYTES;
        let is_unicode = settings.directory().is_none_or(|root| root.to_str().is_some());
        for (is_valid, key, bounds) in [
            ((1..=MAX_TOPICS).contains(&settings.topics.len()), "the number of topics", "1..=128"),
            (bytes.contains(&settings.max_transaction_bytes), "max_transaction_bytes", "1..=68719476736"),
            (timeouts.contains(&settings.transaction_timeout), "transaction_timeout", "1 s..=15 min"),
            ((minute..=MAX_MIN_RETENTION).contains(&settings.min_retention), "min_retention", "a minute to ten years"),
            (settings.sweep_every <= MAX_SWEEP_EVERY, "sweep_every", "at most a day"),
            (is_unicode, "the directory of staged files", "a path of Unicode characters"),
        ] {
            if !is_valid {
                return Err(KafkaError::OutOfBounds { key, bounds });
            }
        }
        Ok(KafkaSink::new(self.settings))
    }
}

/// Options of a [`KafkaSinkBuilder`] that this project's tests change. Other programs keep the defaults.
pub trait KafkaTuning: Sized {
    /// Sets the interval of *sweeps*, which delete finished rows from the staging topic. It is at most a day, and zero
    /// sweeps after each commit. Default: one minute.
    ///
    /// A pending sweep also runs when the Tokio runtime shuts down. A sweep stops at the oldest unfinished transaction
    /// in the partition. Without the DELETE permission, rows stay until retention removes them.
    #[must_use]
    fn sweep_every(self, time: Duration) -> Self;
}

impl KafkaTuning for KafkaSinkBuilder {
    fn sweep_every(mut self, time: Duration) -> Self {
        self.settings.sweep_every = time;
        self
    }
}

#[cfg(test)]
mod tests {
    use ratified_runtime::TwoPhaseSink as _;

    use super::*;

    fn builder(topics: usize) -> KafkaSinkBuilder {
        KafkaSink::builder(Brokers::new("nowhere:9092").unwrap(), (0..topics).map(|n| format!("t{n}")))
    }

    fn build_error(builder: KafkaSinkBuilder) -> Option<String> {
        builder.build().err().map(|error| error.to_string())
    }

    #[test]
    fn settings_are_accepted_within_their_bounds() {
        for (topics, is_accepted) in [(0, false), (1, true), (128, true), (129, false)] {
            assert_eq!(build_error(builder(topics)).is_none(), is_accepted, "{topics} topics");
        }
        for (bytes, is_accepted) in [(0, false), (1, true), (68_719_476_736, true), (68_719_476_737, false)] {
            assert_eq!(build_error(builder(1).max_transaction_bytes(bytes)).is_none(), is_accepted, "{bytes}");
        }
        let ms = Duration::from_millis;
        for (timeout, is_accepted) in [(999, false), (1000, true), (900_000, true), (900_001, false)] {
            assert_eq!(build_error(builder(1).transaction_timeout(ms(timeout))).is_none(), is_accepted, "{timeout} ms");
        }
        for (retention, is_accepted) in
            [(59_999, false), (60_000, true), (316_224_000_000, true), (316_224_000_001, false)]
        {
            assert_eq!(build_error(builder(1).min_retention(ms(retention))).is_none(), is_accepted, "{retention} ms");
        }
        for (every, is_accepted) in [(0, true), (86_400_000, true), (86_400_001, false)] {
            assert_eq!(build_error(builder(1).sweep_every(ms(every))).is_none(), is_accepted, "{every} ms");
        }
        let topic = KafkaSink::builder(Brokers::new("nowhere").unwrap(), ["a b"]);
        assert_eq!(
            build_error(topic).unwrap(),
            "invalid Kafka topic name \"a b\"; use 1..=249 characters of A-Z a-z 0-9 . _ -"
        );
    }

    #[test]
    fn sinks_of_one_name_and_prefix_in_one_cluster_are_in_one_place() {
        let place = |builder: KafkaSinkBuilder| builder.build().unwrap().capabilities().places;
        assert_eq!(place(builder(1)), place(builder(2)));
        assert_ne!(place(builder(1)), place(builder(1).name("sums")));
        assert_ne!(place(builder(1)), place(builder(1).prefix("team")));
    }

    #[test]
    fn the_transactional_id_has_the_prefix_the_client_and_the_sink_name() {
        let id = |builder: KafkaSinkBuilder| {
            let sink = builder.build().unwrap();
            sink.settings.transactional_id(&sink.settings.owner(&"shop.sink.0".parse().unwrap()))
        };
        assert_eq!(id(builder(1)), "ratified.shop.sink.0");
        assert_eq!(id(builder(1).name("sums").prefix("team")), "team.shop.sink.0/sums");
    }
}
