//! The partitions of a topic, and where their logs begin and end.

use std::{
    collections::BTreeMap,
    thread,
    time::{Duration, Instant},
};

use rdkafka::{
    Offset, TopicPartitionList,
    client::{Client, ClientContext},
    consumer::{BaseConsumer, Consumer as _, ConsumerContext},
    error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code},
};

use crate::failure::{Meaning, code_of, meaning};

/// How long a leader that is new is left to become known, or to know.
const PAUSE: Duration = Duration::from_millis(20);

/// The first offset of a partition, and the one behind its last. When it was just made or has moved, it may be that somebody is asked
/// who does not lead it, or not for long enough to know what all replicas have (KIP-207): he is asked again. Blocks.
pub(crate) fn ends_of<C: ClientContext>(
    client: &Client<C>,
    (topic, partition): (&str, i32),
    timeout: Duration,
) -> KafkaResult<(i64, i64)> {
    let began = Instant::now();
    loop {
        match client.fetch_watermarks(topic, partition, timeout) {
            Err(error) if is_changing(code_of(&error)) && began.elapsed() < timeout => {
                // With the answer the client learns who leads it now; without one the next attempt tells why.
                let _ = client.fetch_metadata(Some(topic), timeout);
                thread::sleep(PAUSE);
            }
            ends => return ends,
        }
    }
}

/// The first or the end offsets of many partitions, with one request to each leader. Blocks.
pub(crate) fn list_offsets<C: ConsumerContext>(
    consumer: &BaseConsumer<C>,
    topic: &str,
    partitions: impl IntoIterator<Item = i32>,
    which: Offset,
    timeout: Duration,
) -> KafkaResult<BTreeMap<i32, i64>> {
    let (mut list, began) = (TopicPartitionList::new(), Instant::now());
    partitions.into_iter().try_for_each(|partition| list.add_partition_offset(topic, partition, which))?;
    if list.count() == 0 {
        return Ok(BTreeMap::new());
    }
    loop {
        match consumer.offsets_for_times(list.clone(), timeout).and_then(|found| checked_offsets(&found)) {
            Err(error) if is_changing(code_of(&error)) && began.elapsed() < timeout => {
                let _ = consumer.fetch_metadata(Some(topic), timeout);
                thread::sleep(PAUSE);
            }
            offsets => return offsets,
        }
    }
}

pub(crate) fn checked_offsets(list: &TopicPartitionList) -> KafkaResult<BTreeMap<i32, i64>> {
    list.elements().iter().try_for_each(|element| element.error())?;
    Ok(offsets_of(list))
}

/// The partitions of which an offset is known.
pub(crate) fn offsets_of(list: &TopicPartitionList) -> BTreeMap<i32, i64> {
    let offsets = list.elements().into_iter().filter_map(|element| match element.offset() {
        Offset::Offset(next) => Some((element.partition(), next)),
        _ => None,
    });
    offsets.collect()
}

/// Connects a new producer. Without a connection, librdkafka requests its producer id only every 500 ms. Blocks.
pub(crate) fn connect_early<C: ClientContext>(client: &Client<C>, topic: &str) {
    // The first response can come from the bootstrap connection, which is then closed. Later calls report any failure.
    let _ = (0..2).try_for_each(|_| client.fetch_metadata(Some(topic), Duration::from_millis(500)).map(drop));
}

const fn is_changing(code: Option<Code>) -> bool {
    matches!(code, Some(Code::NotLeaderForPartition | Code::LeaderNotAvailable | Code::OffsetNotAvailable))
}

/// How many partitions a topic has; `None` if there is no such topic. Blocks.
pub(crate) fn partitions_of<C: ClientContext>(
    client: &Client<C>,
    topic: &str,
    timeout: Duration,
) -> KafkaResult<Option<i32>> {
    let metadata = client.fetch_metadata(Some(topic), timeout)?;
    let Some(found) = metadata.topics().first() else { return Ok(None) };
    match found.error().map(Code::from) {
        None => Ok(i32::try_from(found.partitions().len()).ok()),
        Some(code) if meaning(code) == Meaning::Missing => Ok(None),
        Some(code) => Err(KafkaError::MetadataFetch(code)),
    }
}
