//! Blocking requests for a topic's metadata, its id, and the first and end offsets of its partitions. They are retried
//! while a leader changes.

use std::{collections::BTreeMap, time::Duration};

use rdkafka::{
    Offset, TopicPartitionList,
    client::{Client, ClientContext},
    consumer::{BaseConsumer, Consumer as _, ConsumerContext},
    error::{KafkaError, KafkaResult, RDKafkaErrorCode as Code},
    metadata::Metadata,
};

use crate::{attempts::with_fresh_metadata, failure::is_missing, ffi};

pub(crate) fn offset_list(
    topic: &str,
    offsets: impl IntoIterator<Item = (i32, i64)>,
) -> KafkaResult<TopicPartitionList> {
    let mut list = TopicPartitionList::new();
    for (partition, offset) in offsets {
        list.add_partition_offset(topic, partition, Offset::Offset(offset))?;
    }
    Ok(list)
}

pub(crate) fn ends_of<C: ClientContext>(
    client: &Client<C>,
    (topic, partition): (&str, i32),
    timeout: Duration,
) -> KafkaResult<(i64, i64)> {
    with_fresh_metadata(client, topic, timeout, |attempt| client.fetch_watermarks(topic, partition, attempt))
}

/// Returns the first or the end offsets of many partitions, with one request to each leader.
pub(crate) fn list_offsets<C: ConsumerContext>(
    consumer: &BaseConsumer<C>,
    topic: &str,
    partitions: impl IntoIterator<Item = i32>,
    which: Offset,
    timeout: Duration,
) -> KafkaResult<BTreeMap<i32, i64>> {
    let mut list = TopicPartitionList::new();
    partitions.into_iter().try_for_each(|partition| list.add_partition_offset(topic, partition, which))?;
    if list.count() == 0 {
        return Ok(BTreeMap::new());
    }
    with_fresh_metadata(consumer.client(), topic, timeout, |attempt| {
        checked_offsets(&consumer.offsets_for_times(list.clone(), attempt)?)
    })
}

pub(crate) fn checked_offsets(list: &TopicPartitionList) -> KafkaResult<BTreeMap<i32, i64>> {
    list.elements().iter().try_for_each(|element| element.error())?;
    Ok(offsets_of(list))
}

/// Returns the offsets in the list by partition, and omits partitions that have none.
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

pub(crate) fn metadata_of<C: ClientContext>(
    client: &Client<C>,
    topic: &str,
    timeout: Duration,
) -> KafkaResult<Metadata> {
    with_fresh_metadata(client, topic, timeout, |attempt| client.fetch_metadata(Some(topic), attempt))
}

/// Returns a topic's id, or `None` on brokers without topic ids. Blocks.
pub(crate) fn topic_id_of<C: ClientContext>(
    client: &Client<C>,
    topic: &str,
    timeout: Duration,
) -> KafkaResult<Option<String>> {
    with_fresh_metadata(client, topic, timeout, |attempt| {
        let metadata = client.fetch_metadata(Some(topic), attempt)?;
        // A leader has current metadata, and is running.
        let mut leaders = metadata.topics().iter().flat_map(|topic| topic.partitions()).map(|found| found.leader());
        ffi::topic_id(client, topic, leaders.find(|leader| *leader >= 0), attempt)
    })
}

/// Returns the number of a topic's partitions, or `None` if the topic does not exist. Blocks.
pub(crate) fn partitions_of<C: ClientContext>(
    client: &Client<C>,
    topic: &str,
    timeout: Duration,
) -> KafkaResult<Option<i32>> {
    let metadata = metadata_of(client, topic, timeout)?;
    let Some(found) = metadata.topics().first() else { return Ok(None) };
    match found.error().map(Code::from) {
        None => Ok(i32::try_from(found.partitions().len()).ok()),
        Some(code) if is_missing(code) => Ok(None),
        Some(code) => Err(KafkaError::MetadataFetch(code)),
    }
}
