//! The partitions of a topic, and where their logs begin and end.

use std::{
    thread,
    time::{Duration, Instant},
};

use rdkafka::{
    client::{Client, ClientContext},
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
