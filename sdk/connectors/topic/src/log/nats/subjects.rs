//! Validates the name of a topic in NATS, and derives its stream and subjects from it.

use std::{fmt::Write as _, str::FromStr, sync::Arc};

use ratified_topic_core::LaneName;
use thiserror::Error;

const MAX_TOPIC_CHARS: usize = 64;

/// An invalid topic name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("a topic in NATS must be 1..=64 characters of A-Z a-z 0-9 _ -")]
pub struct NatsTopicError;

/// The name of a topic in NATS: 1..=64 characters of `A-Z a-z 0-9 _ -`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NatsTopic(Arc<str>);

impl FromStr for NatsTopic {
    type Err = NatsTopicError;

    fn from_str(text: &str) -> Result<Self, NatsTopicError> {
        let is_valid = (1..=MAX_TOPIC_CHARS).contains(&text.len()) && text.bytes().all(is_safe_in_subject);
        if is_valid { Ok(Self(text.into())) } else { Err(NatsTopicError) }
    }
}

const fn is_safe_in_subject(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-')
}

impl NatsTopic {
    pub(super) fn stream_name(&self) -> String {
        format!("ratified-{}", self.0)
    }

    pub(super) fn wildcard_subject(&self) -> String {
        format!("ratified.{}.>", self.0)
    }

    /// Returns a lane's subject: `ratified.<topic>.l.<client>` or `ratified.<topic>.c.<consumer>`.
    ///
    /// Special characters of the name are escaped as `=XX` in hex. A dot, for example, would split the subject's token.
    pub(super) fn subject(&self, lane: &LaneName) -> String {
        let kind = match lane {
            LaneName::Client(_) => "l",
            LaneName::Consumer(_) => "c",
        };
        let mut subject = format!("ratified.{}.{kind}.", self.0);
        for byte in lane.name().as_str().bytes() {
            if is_safe_in_subject(byte) {
                subject.push(char::from(byte));
            } else {
                let _ = write!(subject, "={byte:02X}");
            }
        }
        subject
    }

    /// Returns the lane that has this subject, or `None` if the subject is not a lane of this topic.
    pub(super) fn parse_lane(&self, subject: &str) -> Option<LaneName> {
        let rest = subject.strip_prefix("ratified.")?.strip_prefix(&*self.0)?.strip_prefix('.')?;
        let (kind, mut escaped) = rest.split_once('.')?;
        let mut name = String::new();
        while let Some((plain, after_escape)) = escaped.split_once('=') {
            name.push_str(plain);
            name.push(char::from(u8::from_str_radix(after_escape.get(..2)?, 16).ok()?));
            escaped = after_escape.get(2..)?;
        }
        name.push_str(escaped);
        // Accept only the canonical spelling, so that no two subjects map to the same lane.
        format!("{kind}.{name}").parse().ok().filter(|lane| self.subject(lane) == subject)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lanes_round_trip_through_their_subjects() {
        let topic: NatsTopic = "orders".parse().unwrap();
        // In a lane's text form, `l.` marks a client and `c.` a consumer. `=2E` is an escaped dot.
        for (lane, subject) in [
            ("l.shop.sink.0", "ratified.orders.l.shop=2Esink=2E0"),
            ("c.shop.sink.0", "ratified.orders.c.shop=2Esink=2E0"),
            ("l.A_b-1~@:", "ratified.orders.l.A_b-1=7E=40=3A"),
        ] {
            let lane: LaneName = lane.parse().unwrap();
            assert_eq!((topic.subject(&lane).as_str(), topic.parse_lane(subject)), (subject, Some(lane)));
        }
        // These have another topic, an unknown kind of lane, an empty name, and an incomplete escape.
        for foreign in ["ratified.order.l.a", "ratified.orders.x.a", "ratified.orders.l.", "ratified.orders.l.a=2"] {
            assert_eq!(topic.parse_lane(foreign), None, "{foreign}");
        }
    }

    #[test]
    fn topic_names_are_limited_to_64_safe_characters() {
        let longest = "a".repeat(64);
        assert!(["a", "A-z_0", &longest].iter().all(|name| name.parse::<NatsTopic>().is_ok()));
        for invalid in ["", "a.b", "a b", "a*", "ä", &"a".repeat(65)] {
            assert_eq!(invalid.parse::<NatsTopic>(), Err(NatsTopicError), "{invalid:?}");
        }
    }
}
