//! The offset of a consumer's end-of-partition event.
//!
//! The event means only that one broker has no more records for now. A follower, or a leader that was just elected, can
//! lag behind the end that the leader has listed. Readers therefore compare the two offsets.
//!
//! `rdkafka` passes on the event's offset only in its text. The consumer's position cannot replace it, because that
//! does not pass aborted or compacted records.

use std::sync::atomic::{AtomicI64, Ordering::Relaxed};

use rdkafka::{
    ClientContext, Statistics,
    config::RDKafkaLogLevel,
    consumer::{BaseConsumer, Consumer as _, ConsumerContext},
    error::{KafkaError, RDKafkaErrorCode as Code},
};

use crate::{debug_log::Expected, ends::offsets_of, events::Events, failure::code_of};

const UNKNOWN: i64 = -1;

static OFFSET_TEXT: Expected = Expected::new();

/// The context of a consumer that reads one topic at a time.
#[derive(Debug, Default)]
pub(crate) struct LastEof(AtomicI64);

impl LastEof {
    /// Call it directly after `poll` has returned the event. All records before this offset have been delivered.
    pub(crate) fn offset<C: ConsumerContext>(&self, consumer: &BaseConsumer<C>, partition: i32) -> i64 {
        match self.0.load(Relaxed) {
            // Another version of librdkafka may use other words. The position is never too high.
            UNKNOWN => {
                OFFSET_TEXT.set_missing("the end of a partition", "a read that ends in aborted records may time out");
                consumer.position().ok().and_then(|list| offsets_of(&list).remove(&partition)).unwrap_or(UNKNOWN)
            }
            offset => offset,
        }
    }
}

impl ClientContext for LastEof {
    fn log(&self, level: RDKafkaLogLevel, what: &str, message: &str) {
        Events.log(level, what, message);
    }

    fn stats(&self, statistics: Statistics) {
        Events.stats(statistics);
    }

    fn error(&self, error: KafkaError, reason: &str) {
        if code_of(&error) == Some(Code::PartitionEOF) {
            self.0.store(offset_in(reason).unwrap_or(UNKNOWN), Relaxed);
        }
        Events.error(error, reason);
    }
}

impl ConsumerContext for LastEof {}

/// Reads `Fetch from broker 2 reached end of partition at offset 12 (HighwaterMark 14)`.
fn offset_in(reason: &str) -> Option<i64> {
    let (_, rest) = reason.split_once(" at offset ")?;
    rest.split(' ').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_in_other_words_does_not_inherit_the_last_offset() {
        let eof = LastEof::default();
        for (reason, offset) in [("reached end of partition at offset 12 (HighwaterMark 14)", 12), ("end: 3", UNKNOWN)]
        {
            eof.error(KafkaError::Global(Code::PartitionEOF), reason);
            assert_eq!(eof.0.load(Relaxed), offset);
        }
    }
}
