//! Collects the events of a topic's consumer: errors, ends of partitions, and the topic ids in librdkafka's log.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use rdkafka::{
    ClientContext, Statistics, TopicPartitionList,
    config::RDKafkaLogLevel,
    consumer::ConsumerContext,
    error::{KafkaError as DriverError, KafkaResult, RDKafkaErrorCode as Code},
};

use super::consumer::{COMMIT_FAILED, LogLimiter};
use crate::{
    debug_log::DebugLog,
    eof::LastEof,
    events::Events,
    failure::{code_of, error_text},
    login::LoginRejection,
    mutex::Mutex,
};

/// librdkafka reads a recreated topic at the old offsets, and only logs the new id. Only tests suppress that line.
#[derive(Default)]
pub(crate) struct EventContext {
    pub(crate) topic: Arc<str>,
    pub(crate) debug_log: Arc<DebugLog>,
    pub(crate) ids: Mutex<Ids>,
    pub(crate) commit_warnings: LogLimiter,
    pub(crate) rejection: LoginRejection,
    /// The brokers have denied access to the consumer group. Requests to the group then only time out.
    pub(crate) is_group_denied: AtomicBool,
    /// Whether the last poll has handled a log line.
    pub(crate) has_logged: AtomicBool,
    pub(crate) eof: LastEof, // Notes the offset of the last end of a partition, and passes each error on to `Events`.
}

#[derive(Debug, Default)]
pub(crate) struct Ids {
    pub(crate) first: Option<String>,
    pub(crate) changed: Option<String>,
    /// The topic has an id that the log did not report, so the log would not report a change either.
    pub(crate) is_unlogged: bool,
}

impl Ids {
    pub(crate) fn learn(&mut self, id: &str) {
        match &self.first {
            None => self.first = Some(id.to_owned()),
            Some(first) if first == id => {}
            Some(_) => self.changed = Some(id.to_owned()),
        }
    }
}

/// The id in `Topic orders changed id from AAAAAAAAAAAAAAAAAAAAAA to nRXt9oOXSiCQkI4XsvvnLw`.
fn id_in<'a>(message: &'a str, topic: &str) -> Option<&'a str> {
    let (before, ids) = message.split_once(" changed id from ")?;
    let (_, id) = ids.split_once(" to ")?;
    before.strip_suffix(topic)?.ends_with("Topic ").then(|| id.trim())
}

impl ClientContext for EventContext {
    fn log(&self, level: RDKafkaLogLevel, what: &str, message: &str) {
        self.has_logged.store(true, Ordering::Relaxed);
        if let Some(id) = id_in(message, &self.topic)
            && !self.debug_log.is_suppressed(message)
        {
            self.ids.lock().learn(id);
        }
        Events.log(level, what, message);
    }

    fn stats(&self, statistics: Statistics) {
        Events.stats(statistics);
    }

    fn error(&self, error: DriverError, reason: &str) {
        self.is_group_denied.fetch_or(code_of(&error) == Some(Code::GroupAuthorizationFailed), Ordering::Relaxed);
        self.rejection.record(&error, reason);
        self.eof.error(error, reason);
    }
}

impl ConsumerContext for EventContext {
    fn commit_callback(&self, result: KafkaResult<()>, _: &TopicPartitionList) {
        if let Err(error) = result {
            self.commit_warnings.warn(&self.topic, COMMIT_FAILED, &error_text(&error));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_logged_topic_id_is_kept_and_another_one_is_a_change() {
        let line = |topic: &str, id: &str| {
            format!("[thrd:main]: Topic {topic} changed id from AAAAAAAAAAAAAAAAAAAAAA to {id}")
        };
        let mut ids = Ids::default();
        for (topic, id, expected) in [
            ("other", "T0", (None, None)),
            ("my.orders", "T0", (None, None)),
            ("orders", "T1", (Some("T1"), None)),
            ("orders", "T1", (Some("T1"), None)),
            ("orders", "T/2", (Some("T1"), Some("T/2"))),
        ] {
            if let Some(id) = id_in(&line(topic, id), "orders") {
                ids.learn(id);
            }
            assert_eq!((ids.first.as_deref(), ids.changed.as_deref()), expected, "{topic} {id}");
        }
        assert_eq!(id_in("Topic orders partition count changed from 1 to 2", "orders"), None);
    }
}
