//! Values of requests and responses: timeouts, labels, participant sets, short texts, payloads and timestamps.
//!
//! The protocol limits their sizes. Each type except [`Payload`] enforces its limit when it is created.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    time::{Duration, SystemTime},
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use thiserror::Error;

use crate::{
    ids::ParticipantName,
    json::{UniqueStringMap, bounded_vec, deserialize_from_str},
};

/// The maximum `timeoutMs` and `preparedTimeoutMs`: one week.
pub const MAX_TIMEOUT_MS: u64 = 604_800_000;
/// The maximum server-side wait in milliseconds. A larger `waitMs` is capped.
pub const MAX_WAIT_MS: u64 = 30_000;
/// The maximum number of labels on a transaction.
pub const MAX_LABELS: usize = 16;
/// The maximum length of a label's key, and of its value, in bytes.
pub const MAX_LABEL_BYTES: usize = 256;
/// The maximum number of participants in a transaction.
pub const MAX_PARTICIPANTS: usize = 100;
/// The maximum length of `owner`, `reason` and `actor`, in bytes.
pub const MAX_TEXT_BYTES: usize = 256;
/// The maximum size of a payload after base64 decoding, in bytes.
pub const MAX_PAYLOAD_BYTES: usize = 64 * 1024;
/// The maximum total payload bytes in a response. Further payloads are marked `payloadOmitted`.
pub const MAX_RESPONSE_PAYLOAD_BYTES: usize = 1024 * 1024;

/// A value exceeds a protocol limit.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ValueError {
    /// A timeout is out of range.
    #[error("must be 1..=604800000 milliseconds")]
    Timeout,
    /// Too many labels, or one is too long.
    #[error("must be at most 16 labels with keys and values of at most 256 bytes")]
    Labels,
    /// Too many participants.
    #[error("must be at most 100 participants")]
    Participants,
    /// A text is too long.
    #[error("must be at most 256 bytes")]
    Text,
    /// `maxChecks` is out of range.
    #[error("must be 1..=10000")]
    Checks,
}

/// A transaction timeout in milliseconds, 1..=604800000.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "u64", into = "u64")]
pub struct TimeoutMs(u64);

impl TimeoutMs {
    /// The default timeout of `begin`: one minute.
    pub const DEFAULT: Self = Self(60_000);
    pub(crate) const DEFAULT_CHECK_DELAY: Self = Self(6000);
    pub(crate) const DEFAULT_CHECK_INTERVAL: Self = Self(30_000);

    /// Returns the timeout in milliseconds.
    pub const fn as_millis(self) -> u64 {
        self.0
    }

    /// Returns the timeout as a duration.
    pub const fn as_duration(self) -> Duration {
        Duration::from_millis(self.0)
    }
}

impl Default for TimeoutMs {
    fn default() -> Self {
        Self::DEFAULT
    }
}

impl TryFrom<u64> for TimeoutMs {
    type Error = ValueError;
    fn try_from(millis: u64) -> Result<Self, ValueError> {
        if (1..=MAX_TIMEOUT_MS).contains(&millis) { Ok(Self(millis)) } else { Err(ValueError::Timeout) }
    }
}

impl From<TimeoutMs> for u64 {
    fn from(timeout: TimeoutMs) -> u64 {
        timeout.0
    }
}

/// User-defined transaction labels: at most 16, with keys and values of at most 256 bytes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "UniqueStringMap<MAX_LABELS>")]
pub struct Labels(BTreeMap<String, String>);

impl Labels {
    /// Returns the labels by key.
    pub fn as_map(&self) -> &BTreeMap<String, String> {
        &self.0
    }
}

impl TryFrom<UniqueStringMap<MAX_LABELS>> for Labels {
    type Error = ValueError;
    fn try_from(map: UniqueStringMap<MAX_LABELS>) -> Result<Self, ValueError> {
        map.0.try_into()
    }
}

impl TryFrom<BTreeMap<String, String>> for Labels {
    type Error = ValueError;
    fn try_from(map: BTreeMap<String, String>) -> Result<Self, ValueError> {
        let fits = |(key, value): (&String, &String)| key.len() <= MAX_LABEL_BYTES && value.len() <= MAX_LABEL_BYTES;
        if map.len() <= MAX_LABELS && map.iter().all(fits) { Ok(Self(map)) } else { Err(ValueError::Labels) }
    }
}

impl From<Labels> for BTreeMap<String, String> {
    fn from(labels: Labels) -> Self {
        labels.0
    }
}

/// The participants that `begin` registers, which must each acknowledge the outcome: a set of at most 100.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct ParticipantSet(BTreeSet<ParticipantName>);

impl<'de> Deserialize<'de> for ParticipantSet {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // The list may repeat names, so it can be longer than the set.
        let names: Vec<ParticipantName> = bounded_vec(deserializer, 2 * MAX_PARTICIPANTS, &ValueError::Participants)?;
        Self::try_from(names).map_err(de::Error::custom)
    }
}

impl ParticipantSet {
    /// Returns the names, sorted.
    pub fn as_set(&self) -> &BTreeSet<ParticipantName> {
        &self.0
    }
}

impl TryFrom<Vec<ParticipantName>> for ParticipantSet {
    type Error = ValueError;
    fn try_from(names: Vec<ParticipantName>) -> Result<Self, ValueError> {
        let set: BTreeSet<_> = names.into_iter().collect();
        if set.len() <= MAX_PARTICIPANTS { Ok(Self(set)) } else { Err(ValueError::Participants) }
    }
}

impl From<ParticipantName> for ParticipantSet {
    fn from(name: ParticipantName) -> Self {
        Self(BTreeSet::from([name]))
    }
}

impl From<ParticipantSet> for Vec<ParticipantName> {
    fn from(set: ParticipantSet) -> Self {
        set.0.into_iter().collect()
    }
}

/// Free text of at most 256 bytes: an owner, a reason, an actor.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ShortText(String);

impl ShortText {
    /// Returns the text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for ShortText {
    type Error = ValueError;
    fn try_from(text: String) -> Result<Self, ValueError> {
        if text.len() <= MAX_TEXT_BYTES { Ok(Self(text)) } else { Err(ValueError::Text) }
    }
}

impl From<ShortText> for String {
    fn from(text: ShortText) -> String {
        text.0
    }
}

impl fmt::Display for ShortText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Opaque bytes stored with a transaction, sent as standard padded base64. [`crate::decode_body`] enforces the 64 KiB
/// limit, because exceeding it has its own status (413).
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Payload(Bytes);

impl Payload {
    /// Creates a payload without checking its size. The caller must not exceed [`MAX_PAYLOAD_BYTES`].
    pub fn new(bytes: impl Into<Bytes>) -> Self {
        Self(bytes.into())
    }

    /// Returns the bytes.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the bytes, shared rather than copied.
    pub fn to_bytes(&self) -> Bytes {
        self.0.clone()
    }

    /// Returns the length in bytes.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns whether the length is zero. An empty payload differs from an absent one.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl fmt::Debug for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Payload({} bytes)", self.0.len())
    }
}

impl Serialize for Payload {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for Payload {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let decode = |text: &str| STANDARD.decode(text).map_err(|_| "must be standard, padded base64");
        deserialize_from_str(deserializer, decode).map(Self::new)
    }
}

/// Wall-clock time in milliseconds since the Unix epoch, sent as RFC 3339 UTC. It is for display only.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct WallTime(u64);

impl WallTime {
    /// Creates a time, saturating at the end of the year 9999.
    pub const fn from_unix_millis(millis: u64) -> Self {
        // RFC 3339 years have four digits, so a later time could not be formatted.
        const END_OF_YEAR_9999: u64 = 253_402_300_799_999;
        Self(if millis > END_OF_YEAR_9999 { END_OF_YEAR_9999 } else { millis })
    }

    /// Returns the milliseconds since the Unix epoch.
    pub const fn as_unix_millis(self) -> u64 {
        self.0
    }
}

impl fmt::Display for WallTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let instant = SystemTime::UNIX_EPOCH + Duration::from_millis(self.0);
        humantime::format_rfc3339_millis(instant).fmt(f)
    }
}

// A time is text in JSON, and a number in the store's binary format.
impl Serialize for WallTime {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() { serializer.collect_str(self) } else { self.0.serialize(serializer) }
    }
}

impl<'de> Deserialize<'de> for WallTime {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if !deserializer.is_human_readable() {
            return u64::deserialize(deserializer).map(Self::from_unix_millis);
        }
        let instant = deserialize_from_str(deserializer, humantime::parse_rfc3339)?;
        let since_epoch = instant.duration_since(SystemTime::UNIX_EPOCH).map_err(de::Error::custom)?;
        let millis = u64::try_from(since_epoch.as_millis()).map_err(de::Error::custom)?;
        Ok(Self::from_unix_millis(millis))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_are_accepted_within_their_limits() {
        for (millis, is_valid) in [(0, false), (1, true), (604_800_000, true), (604_800_001, false)] {
            assert_eq!(TimeoutMs::try_from(millis).is_ok(), is_valid, "{millis}");
        }
    }

    #[test]
    fn labels_are_accepted_within_their_limits() {
        let many = |n: usize| (0..n).map(|i| (i.to_string(), String::new())).collect::<BTreeMap<_, _>>();
        let long = |key_len: usize, value_len: usize| BTreeMap::from([("k".repeat(key_len), "v".repeat(value_len))]);
        assert!(Labels::try_from(many(16)).is_ok());
        assert_eq!(Labels::try_from(many(17)), Err(ValueError::Labels));
        assert!(Labels::try_from(long(256, 256)).is_ok());
        assert_eq!(Labels::try_from(long(257, 0)), Err(ValueError::Labels));
        assert_eq!(Labels::try_from(long(0, 257)), Err(ValueError::Labels));
    }

    #[test]
    fn participants_are_a_set_of_at_most_a_hundred() {
        let name = |i: usize| format!("p{i}").parse::<ParticipantName>();
        let names = |n: usize| (0..n).filter_map(|i| name(i).ok()).collect::<Vec<_>>();
        assert!(ParticipantSet::try_from(names(100)).is_ok());
        assert_eq!(ParticipantSet::try_from(names(101)), Err(ValueError::Participants));
        let duplicated = [names(1), names(1)].concat();
        assert_eq!(ParticipantSet::try_from(duplicated).map(|s| s.as_set().len()), Ok(1));
    }

    #[test]
    fn short_text_is_accepted_up_to_its_limit() {
        assert!(ShortText::try_from("x".repeat(256)).is_ok());
        assert_eq!(ShortText::try_from("x".repeat(257)), Err(ValueError::Text));
    }

    #[test]
    fn a_payload_is_standard_padded_base64() {
        let payload = Payload::new(vec![0xfb, 0xff]);
        assert_eq!(serde_json::to_string(&payload).ok().as_deref(), Some("\"+/8=\""));
        assert_eq!(serde_json::from_str::<Payload>("\"+/8=\"").ok(), Some(payload));
        for invalid in ["\"-_8=\"", "\"+/8\"", "\"!\"", "5"] {
            assert!(serde_json::from_str::<Payload>(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn wall_time_is_formatted_as_rfc_3339_utc() {
        let time = WallTime::from_unix_millis(1_517_363_399_650);
        assert_eq!(time.to_string(), "2018-01-31T01:49:59.650Z");
        assert_eq!(serde_json::from_str::<WallTime>("\"2018-01-31T01:49:59.650Z\"").ok(), Some(time));
        assert_eq!(WallTime::from_unix_millis(u64::MAX).to_string(), "9999-12-31T23:59:59.999Z");
    }
}
