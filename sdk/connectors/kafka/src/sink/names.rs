//! Validates the names of sinks and topics, and the prefix of the sink's internal topics.

use std::sync::Arc;

use crate::connection::KafkaError;

pub(super) const MAIN: &str = "main";
/// The default prefix of the sink's internal topics and transactional ids.
pub const DEFAULT_PREFIX: &str = "ratified";
/// The longest name of a sink, in characters.
pub const MAX_SINK_NAME_CHARS: usize = 24;
/// The longest prefix, in characters.
pub const MAX_PREFIX_CHARS: usize = 100;
/// The longest name of a topic, in characters: Kafka's bound.
pub const MAX_TOPIC_CHARS: usize = 249;

pub(super) fn sink_name(name: &str) -> Result<Arc<str>, KafkaError> {
    let legal = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_' || byte == b'-';
    if (1..=MAX_SINK_NAME_CHARS).contains(&name.len()) && name.bytes().all(legal) {
        return Ok(name.into());
    }
    Err(KafkaError::OutOfBounds { key: "the name of a sink", bounds: "1..=24 characters of A-Z a-z 0-9 _ -" })
}

pub(super) fn prefix(prefix: &str) -> Result<Arc<str>, KafkaError> {
    if prefix.len() <= MAX_PREFIX_CHARS && is_topic(prefix) {
        return Ok(prefix.into());
    }
    Err(KafkaError::OutOfBounds { key: "prefix", bounds: "1..=100 characters of A-Z a-z 0-9 . _ -, not only dots" })
}

pub(crate) fn is_topic(name: &str) -> bool {
    let legal = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    (1..=MAX_TOPIC_CHARS).contains(&name.len()) && name.bytes().all(legal) && name != "." && name != ".."
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_accepted_within_their_bounds() {
        assert!(sink_name(&"n".repeat(24)).is_ok() && sink_name("a_B-7").is_ok());
        for invalid in ["", "a.b", "a/b", &"n".repeat(25)] {
            assert!(sink_name(invalid).unwrap_err().to_string().starts_with("the name of a sink must be 1..=24"));
        }
        assert!(prefix(&"p".repeat(100)).is_ok() && prefix("team.ratified").is_ok());
        for invalid in ["", "..", "a b", &"p".repeat(101)] {
            assert!(prefix(invalid).unwrap_err().to_string().starts_with("prefix must be 1..=100"), "{invalid}");
        }
        assert!(is_topic(&"t".repeat(249)) && !is_topic(&"t".repeat(250)) && !is_topic("ä") && !is_topic("."));
    }
}
