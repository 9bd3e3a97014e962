//! Reads the newest key of an output topic, whose schema id later keys must keep.

use std::sync::Arc;

use ratified_runtime::{Cause, SinkError, author::blocking};
use rdkafka::Message as _;

use super::{KafkaTypedSink, builder::KafkaSinkBuilder, reader::Reader};
use crate::connection::Brokers;

/// The end of a partition has transaction markers, which are no records.
const TAIL_OFFSETS: i64 = 64;
const MAX_PARTITIONS: usize = 8;

#[derive(Clone)]
pub(crate) struct KeyProbe {
    brokers: Brokers,
    topic: Arc<str>,
}

impl<T> KafkaTypedSink<T, KafkaSinkBuilder> {
    pub(crate) fn key_probe(&self) -> KeyProbe {
        KeyProbe { brokers: self.sink.settings.brokers.clone(), topic: self.format.topic.clone() }
    }
}

impl KeyProbe {
    /// `None` if the topic has no key, or the job may not read it.
    pub(crate) async fn newest_key(&self) -> Result<Option<Vec<u8>>, Cause> {
        let probe = self.clone();
        match blocking(move || probe.read()).await {
            Err(error @ SinkError::Retry { .. }) => Err(Cause::temporary(error)),
            Err(error) => {
                tracing::warn!(topic = %self.topic, %error, "cannot read the topic's keys to keep their schema");
                Ok(None)
            }
            Ok(key) => Ok(key),
        }
    }

    /// Includes open transactions, which would hide the records after them.
    fn read(&self) -> Result<Option<Vec<u8>>, SinkError> {
        let reader = Reader::uncommitted(&self.brokers)?;
        let ends = reader.ends_of(&self.topic, 0..reader.partitions(&self.topic)?.unwrap_or(0))?;
        let mut newest = None;
        for partition in ends.into_iter().filter(|(_, end)| *end > 0).map(|(number, _)| number).take(MAX_PARTITIONS) {
            let (low, high) = reader.ends((&self.topic, partition))?;
            let read = reader.read_range((&self.topic, partition), low.max(high - TAIL_OFFSETS)..high, |record| {
                let found = record.key().map(|key| (record.timestamp().to_millis(), key.to_vec()));
                newest = newest.take().max(found);
                Ok(())
            });
            read.map_err(super::reader::Stop::into_error)?;
        }
        Ok(newest.map(|(_, key)| key))
    }
}
