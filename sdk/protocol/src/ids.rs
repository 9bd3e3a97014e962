//! Identifiers: names, transaction ids, epochs and the other numbers that requests carry.
//!
//! A name or id is validated once, when it is parsed. Code that holds one of these types need not check it again.

use std::{
    borrow::Borrow,
    cmp::Ordering,
    fmt,
    hash::{Hash, Hasher},
    str::FromStr,
    sync::Arc,
};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use thiserror::Error;
use uuid::{Uuid, Variant};

use crate::json::{deserialize_from_str, impl_string_conversions};

/// The maximum length of a client or participant name, in characters (all ASCII).
pub const MAX_NAME_CHARS: usize = 200;

/// An identifier failed to parse.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum IdError {
    /// A client, participant or caller name is invalid.
    #[error("must be 1..=200 characters of A-Z a-z 0-9 . _ : @ ~ - and start with a letter or digit")]
    Name,
    /// A transaction id is not a UUIDv7 in lower-case hyphenated form.
    #[error("must be a UUIDv7 in lower-case hyphenated form")]
    TxnId,
    /// A `StoreId`, which identifies the coordinator's database and counts its starts (*loads*), is malformed.
    #[error("must be <clusterId>.<loads>, or <clusterId>.<p>:<loads> with a pair per partition, ascending")]
    StoreId,
    /// A `LoadNonce`, the random value that identifies one such start, is malformed.
    #[error("must be 32 lower-case hexadecimal digits")]
    LoadNonce,
    /// A `Ratified-Known` header, the store id and nonce that a client last saw, is malformed.
    #[error("must be <clusterId>.<loads>.<nonce>, or <clusterId>.<p>:<loads>.<nonce>")]
    KnownStore,
    /// A name pattern in the token file is malformed.
    #[error("must be a name, a prefix that ends in one of . _ : @ ~ - with a star (`orders.*`), or `*`")]
    NamePattern,
    /// A token is malformed or fails its checksum.
    #[error("must be `rtf1_` followed by 48 characters with a valid checksum; check that the token was copied in full")]
    Token,
}

fn parse_name(text: &str) -> Result<Arc<str>, IdError> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._:@~-".contains(&byte);
    let starts_alphanumeric = text.as_bytes().first().is_some_and(u8::is_ascii_alphanumeric);
    if starts_alphanumeric && text.len() <= MAX_NAME_CHARS && text.bytes().all(is_allowed) {
        Ok(Arc::from(text))
    } else {
        Err(IdError::Name)
    }
}

macro_rules! name_type {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone)]
        pub struct $name(Arc<str>);

        // Names compare by their text. Clones share one allocation, so equal pointers save the string comparison.
        impl PartialEq for $name {
            fn eq(&self, other: &Self) -> bool {
                Arc::ptr_eq(&self.0, &other.0) || self.0 == other.0
            }
        }

        impl Eq for $name {}

        impl Ord for $name {
            fn cmp(&self, other: &Self) -> Ordering {
                if Arc::ptr_eq(&self.0, &other.0) { Ordering::Equal } else { self.0.cmp(&other.0) }
            }
        }

        impl PartialOrd for $name {
            fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
                Some(self.cmp(other))
            }
        }

        impl Hash for $name {
            fn hash<H: Hasher>(&self, state: &mut H) {
                self.0.hash(state);
            }
        }

        impl $name {
            /// Returns the name as text.
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        // A name sorts like its text, so a sorted map of names can be searched with a `&str` prefix.
        impl Borrow<str> for $name {
            fn borrow(&self) -> &str {
                &self.0
            }
        }

        impl FromStr for $name {
            type Err = IdError;
            fn from_str(text: &str) -> Result<Self, IdError> {
                parse_name(text).map(Self)
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(&self.0)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                deserialize_from_str(deserializer, str::parse)
            }
        }

        impl_string_conversions!($name, IdError);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:?}", &*self.0)
            }
        }
    };
}

name_type! {
    /// The stable name of a writer, such as a job's sink, like Kafka's transactional id. It stays the same across
    /// restarts, hosts and job ids (PIP-255 `clientName`).
    ClientName
}

name_type! {
    /// The name of a participant: a resource that applies outcomes and acknowledges them. A sink that the SDK runs is
    /// a participant with the same name as its client.
    ParticipantName
}

name_type! {
    /// The name of an authenticated caller, as listed in the coordinator's token file.
    CallerName
}

impl ClientName {
    /// Returns the name that sorts first.
    pub fn first() -> Self {
        Self(Arc::from("0"))
    }
}

impl From<&ClientName> for ParticipantName {
    fn from(client: &ClientName) -> Self {
        Self(client.0.clone())
    }
}

/// A transaction id: a UUIDv7 that the client generates and persists before its first request, which makes `begin`
/// idempotent. Ids are ordered as bytes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TxnId(Uuid);

impl TxnId {
    /// The id that sorts first. Only its version and variant bits are set.
    pub const FIRST: Self = Self(Uuid::from_u128(0x7000 << 64 | 0x8000 << 48));

    /// Returns the sixteen bytes by which ids are ordered.
    pub fn as_bytes(&self) -> &[u8; 16] {
        self.0.as_bytes()
    }

    /// Creates an id from sixteen bytes. Fails with [`IdError::TxnId`] if they are not a UUIDv7.
    pub fn from_bytes(bytes: [u8; 16]) -> Result<Self, IdError> {
        Self::try_from(Uuid::from_bytes(bytes))
    }

    /// Returns the id as a UUID.
    pub fn as_uuid(&self) -> Uuid {
        self.0
    }

    /// Returns the greatest id with this Unix timestamp in milliseconds.
    pub fn last_of(unix_ms: u64) -> Self {
        const MAX_UNIX_MS: u64 = (1 << 48) - 1;
        let time = u128::from(unix_ms.min(MAX_UNIX_MS)) << TIME_SHIFT;
        // Every bit after the timestamp is set, as far as version 7 and the RFC 4122 variant allow.
        Self(Uuid::from_u128(time | 0x7fff << 64 | 0xbfff_ffff_ffff_ffff))
    }

    /// Adds `millis` to the id's timestamp, saturating at the greatest id.
    #[must_use]
    pub fn plus_millis(self, millis: u64) -> Self {
        let last = Self::last_of(u64::MAX);
        let max_millis = (last.0.as_u128() - self.0.as_u128()) >> TIME_SHIFT;
        let millis = u128::from(millis);
        if millis > max_millis { last } else { Self(Uuid::from_u128(self.0.as_u128() + (millis << TIME_SHIFT))) }
    }
}

/// The number of bits that follow the 48-bit timestamp of a `UUIDv7`.
const TIME_SHIFT: u32 = 80;

impl TryFrom<Uuid> for TxnId {
    type Error = IdError;
    fn try_from(uuid: Uuid) -> Result<Self, IdError> {
        let is_v7 = uuid.get_version_num() == 7 && uuid.get_variant() == Variant::RFC4122;
        if is_v7 { Ok(Self(uuid)) } else { Err(IdError::TxnId) }
    }
}

impl FromStr for TxnId {
    type Err = IdError;
    fn from_str(text: &str) -> Result<Self, IdError> {
        let uuid = Uuid::try_parse(text).map_err(|_| IdError::TxnId)?;
        // `try_parse` also accepts braces, URNs, upper case and missing hyphens, but an id must have only one spelling.
        if uuid.hyphenated().encode_lower(&mut Uuid::encode_buffer()) != text {
            return Err(IdError::TxnId);
        }
        Self::try_from(uuid)
    }
}

// An id is text in JSON, and sixteen bytes in the store's binary format.
impl Serialize for TxnId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            serializer.serialize_str(self.0.hyphenated().encode_lower(&mut Uuid::encode_buffer()))
        } else {
            self.as_bytes().serialize(serializer)
        }
    }
}

impl<'de> Deserialize<'de> for TxnId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            return deserialize_from_str(deserializer, str::parse);
        }
        Self::from_bytes(<[u8; 16]>::deserialize(deserializer)?).map_err(de::Error::custom)
    }
}

impl fmt::Display for TxnId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0.hyphenated(), f)
    }
}

impl fmt::Debug for TxnId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A client's fencing token. It starts at 1, increases with each `open`, and is never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Epoch(u64);

impl Epoch {
    /// The epoch that a client's first `open` returns.
    pub const FIRST: Self = Self(1);

    /// Creates an epoch. Zero is never assigned and sorts before every real epoch.
    pub const fn new(number: u64) -> Self {
        Self(number)
    }

    /// Returns the epoch as a number.
    pub const fn as_u64(self) -> u64 {
        self.0
    }

    /// Returns the next epoch, or `None` on overflow.
    pub const fn next(self) -> Option<Self> {
        match self.0.checked_add(1) {
            Some(number) => Some(Self(number)),
            None => None,
        }
    }
}

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Defines distinct types for numbers that must not be confused.
macro_rules! number_types {
    ($($(#[$doc:meta])* $name:ident)*) => {$(
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(u64);

        impl $name {
            /// Wraps a number.
            pub const fn new(number: u64) -> Self {
                Self(number)
            }

            /// Returns the number.
            pub const fn as_u64(self) -> u64 {
                self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    )*};
}

number_types! {
    /// The number of one of a job's checkpoints.
    CheckpointId

    /// An optional fencing token that a stream engine supplies itself, such as an attempt number or a consumer group's
    /// generation. A greater value identifies a newer owner.
    Generation
}

/// The idempotency key of one `open` request. Reuse it only to retry that request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Incarnation(Uuid);

impl Incarnation {
    /// Creates an incarnation from a random UUID.
    pub const fn new(uuid: Uuid) -> Self {
        Self(uuid)
    }

    /// Returns the incarnation as a UUID.
    pub const fn as_uuid(self) -> Uuid {
        self.0
    }
}

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0.hyphenated(), f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_names_are_accepted() {
        let longest = "a".repeat(200);
        for name in ["a", "0", "orders-job.sink.3", "A._:@~-z", longest.as_str()] {
            assert_eq!(name.parse::<ClientName>().map(|n| n.to_string()), Ok(name.to_owned()));
            assert_eq!(name.parse::<ParticipantName>().map(|n| n.to_string()), Ok(name.to_owned()));
        }
    }

    #[test]
    fn invalid_names_are_rejected() {
        let too_long = "a".repeat(201);
        for name in ["", ".a", "-a", "a/b", "a b", "a%2Fb", "ä", "a\n", too_long.as_str()] {
            assert_eq!(name.parse::<ClientName>(), Err(IdError::Name), "{name:?}");
        }
    }

    #[test]
    fn txn_id_accepts_only_a_lower_case_hyphenated_uuid_v7() {
        let id = "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f";
        assert_eq!(id.parse::<TxnId>().map(|i| i.to_string()), Ok(id.to_owned()));
        for invalid in [
            // Other spellings of the valid id.
            "0190F2C4-7A61-7C3E-9D0A-0D0F6B1C2E3F",
            "0190f2c47a617c3e9d0a0d0f6b1c2e3f",
            "{0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f}",
            "urn:uuid:0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f",
            // Version 4, as the first digit of the third group shows.
            "0190f2c4-7a61-4c3e-9d0a-0d0f6b1c2e3f",
            // Not the RFC 4122 variant, in which the fourth group starts with 8, 9, a or b.
            "0190f2c4-7a61-7c3e-1d0a-0d0f6b1c2e3f",
            "",
        ] {
            assert_eq!(invalid.parse::<TxnId>(), Err(IdError::TxnId), "{invalid}");
        }
    }

    #[test]
    fn epochs_never_wrap() {
        assert_eq!(Epoch::FIRST.next(), Some(Epoch::new(2)));
        assert_eq!(Epoch::new(u64::MAX).next(), None);
    }
}
