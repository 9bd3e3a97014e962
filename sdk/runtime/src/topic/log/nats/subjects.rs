//! Names of topics, and the subject of each lane.

use std::{fmt::Write as _, str::FromStr, sync::Arc};

use ratified_topic::LaneName;
use thiserror::Error;

/// Longest name of a topic, in characters.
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
        let is_taken = (1..=MAX_TOPIC_CHARS).contains(&text.len()) && text.bytes().all(is_plain);
        if is_taken { Ok(Self(text.into())) } else { Err(NatsTopicError) }
    }
}

const fn is_plain(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-')
}

impl NatsTopic {
    /// The stream that holds it.
    pub(super) fn stream_name(&self) -> String {
        format!("ratified-{}", self.0)
    }

    /// The subjects of all its lanes.
    pub(super) fn wildcard_subject(&self) -> String {
        format!("ratified.{}.>", self.0)
    }

    /// The subject of a lane: `ratified.<topic>.l.<client>`, `ratified.<topic>.c.<consumer>`. A dot of the name would part it.
    pub(super) fn subject(&self, lane: &LaneName) -> String {
        let kind = match lane {
            LaneName::Client(_) => "l",
            LaneName::Consumer(_) => "c",
        };
        let mut subject = format!("ratified.{}.{kind}.", self.0);
        for byte in lane.name().as_str().bytes() {
            if is_plain(byte) {
                subject.push(char::from(byte));
            } else {
                let _ = write!(subject, "={byte:02X}");
            }
        }
        subject
    }

    /// The lane that has this subject.
    pub(super) fn parse_lane(&self, subject: &str) -> Option<LaneName> {
        let rest = subject.strip_prefix("ratified.")?.strip_prefix(&*self.0)?.strip_prefix('.')?;
        let (kind, mut escaped) = rest.split_once('.')?;
        let mut name = String::new();
        while let Some((plain, coded)) = escaped.split_once('=') {
            name.push_str(plain);
            name.push(char::from(u8::from_str_radix(coded.get(..2)?, 16).ok()?));
            escaped = coded.get(2..)?;
        }
        name.push_str(escaped);
        format!("{kind}.{name}").parse().ok().filter(|lane| self.subject(lane) == subject)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lane_has_a_subject_of_its_own_and_is_read_back_from_it() {
        let topic: NatsTopic = "orders".parse().unwrap();
        for (lane, subject) in [
            ("l.shop.sink.0", "ratified.orders.l.shop=2Esink=2E0"),
            ("c.shop.sink.0", "ratified.orders.c.shop=2Esink=2E0"),
            ("l.A_b-1~@:", "ratified.orders.l.A_b-1=7E=40=3A"),
        ] {
            let lane: LaneName = lane.parse().unwrap();
            assert_eq!((topic.subject(&lane).as_str(), topic.parse_lane(subject)), (subject, Some(lane)));
        }
        for strange in ["ratified.order.l.a", "ratified.orders.x.a", "ratified.orders.l.", "ratified.orders.l.a=2"] {
            assert_eq!(topic.parse_lane(strange), None, "{strange}");
        }
    }

    #[test]
    fn topics_are_taken_up_to_their_bound() {
        let longest = "a".repeat(64);
        assert!(["a", "A-z_0", &longest].iter().all(|name| name.parse::<NatsTopic>().is_ok()));
        for wrong in ["", "a.b", "a b", "a*", "ä", &"a".repeat(65)] {
            assert_eq!(wrong.parse::<NatsTopic>(), Err(NatsTopicError), "{wrong:?}");
        }
    }
}
