//! The names of a consumer group's coordinator clients: one for each partition, and one for each topic's plan.

use std::{fmt, process};

use ratified_protocol::ShortText;
use ratified_runtime::{ClientName, job::JobError};

use super::errors::invalid;

/// A longer topic name is shortened in client names.
const TOPIC_CHARS: usize = 80;
/// Stands in place of the partition number in the name of the client that stores a plan.
pub(super) const PLAN_SUFFIX: &str = "start";

/// Part of the stored format: a changed name is a new client without a position.
pub(super) fn client_name(job: &str, topic: &str, suffix: impl fmt::Display) -> String {
    if topic.len() <= TOPIC_CHARS {
        return format!("{job}.{topic}-{suffix}");
    }
    format!("{job}.{topic:.TOPIC_CHARS$}.{:08x}-{suffix}", crc32fast::hash(topic.as_bytes()))
}

pub(crate) fn parse_client(name: &str) -> Result<ClientName, JobError> {
    name.parse().map_err(|why| invalid(format!("the client name {name:?} {why}")))
}

/// The group that a `KafkaSource` job corresponds to: `billing` for `billing` and for its split `billing.0`.
pub(crate) fn group_of(job: &ClientName) -> &str {
    let split = job.as_str().rsplit_once('.').filter(|(_, number)| number.parse::<u32>().is_ok());
    split.map_or(job.as_str(), |(group, _)| group)
}

/// The host and process, with a random suffix because containers can share both.
pub(super) fn owner() -> ShortText {
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let suffix = uuid::Uuid::new_v4().as_fields().0;
    ShortText::try_from(format!("{host}:{}:{suffix:08x}", process::id())).unwrap_or_default()
}

pub(super) fn plan_client(group: &str, topic: &str) -> Result<ClientName, JobError> {
    parse_client(&client_name(group, topic, PLAN_SUFFIX))
}
