//! The encoding that all values in etcd share: a version byte, followed by the data in postcard format.
//!
//! A writer uses the lowest version that can represent the value. A reader accepts every known version, and rejects
//! unknown data instead of skipping it.

use bytes::Bytes;
use serde::{Deserialize, Serialize, Serializer, de::DeserializeOwned};
use thiserror::Error;

pub(super) const VERSION: u8 = 1;

/// Data in etcd is corrupt or has an unknown format.
///
/// The caller must not serve it. Corrupt data has to be restored from a backup.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("damaged or unknown data at {place}: {problem}")]
pub struct CorruptRecord {
    /// The etcd key, with non-ASCII bytes escaped.
    pub place: String,
    /// A description of the defect.
    pub problem: String,
}

impl CorruptRecord {
    pub(crate) fn at_key(key: &[u8], problem: impl Into<String>) -> Self {
        Self { place: key.escape_ascii().to_string(), problem: problem.into() }
    }
}

/// A decoded value together with its stored bytes, which a later transaction needs for its compare.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Stored<T> {
    /// The decoded value.
    pub record: T,
    /// The bytes in etcd.
    pub bytes: Bytes,
}

/// A value that is stored in etcd with a version byte.
pub trait Record: Sized {
    /// Encodes the value. Equal values have equal bytes, which compares rely on.
    fn encode(&self) -> Bytes;

    /// Decodes a value. `key` is only used in error messages.
    ///
    /// # Errors
    /// The version is unknown, or the bytes are corrupt.
    fn decode(key: &[u8], bytes: &[u8]) -> Result<Self, CorruptRecord>;

    /// Decodes a value, and keeps its bytes for a later compare.
    ///
    /// # Errors
    /// See [`Record::decode`].
    fn see(key: &[u8], bytes: &Bytes) -> Result<Stored<Self>, CorruptRecord> {
        Ok(Stored { record: Self::decode(key, bytes)?, bytes: bytes.clone() })
    }
}

/// Marks a type whose [`Record`] encoding is its serde form in postcard.
pub(super) trait PostcardRecord: Serialize + DeserializeOwned {}

impl<T: PostcardRecord> Record for T {
    fn encode(&self) -> Bytes {
        let mut bytes = vec![VERSION];
        encode_into(&mut bytes, self);
        bytes.into()
    }

    fn decode(key: &[u8], bytes: &[u8]) -> Result<Self, CorruptRecord> {
        let mut rest = strip_version(key, bytes)?;
        let record = decode_next(key, &mut rest)?;
        if rest.is_empty() {
            Ok(record)
        } else {
            Err(CorruptRecord::at_key(key, format!("{} trailing bytes", rest.len())))
        }
    }
}

pub(super) fn strip_version<'a>(key: &[u8], bytes: &'a [u8]) -> Result<&'a [u8], CorruptRecord> {
    match bytes.split_first() {
        Some((&VERSION, rest)) => Ok(rest),
        Some((version, _)) => {
            Err(CorruptRecord::at_key(key, format!("unknown version {version} of this record; upgrade ratifyd")))
        }
        None => Err(CorruptRecord::at_key(key, "the value is empty")),
    }
}

pub(super) fn encode_into<T: Serialize + ?Sized>(bytes: &mut Vec<u8>, value: &T) {
    let buffer = std::mem::take(bytes);
    // Serializing numbers, strings and lists of them into memory cannot fail.
    *bytes = postcard::to_extend(value, buffer).unwrap_or_default();
}

/// Decodes one postcard value from the front of `rest`, and advances `rest` past it.
pub(super) fn decode_next<'a, T: Deserialize<'a>>(key: &[u8], rest: &mut &'a [u8]) -> Result<T, CorruptRecord> {
    let (value, remaining) =
        postcard::take_from_bytes(rest).map_err(|error| CorruptRecord::at_key(key, error.to_string()))?;
    *rest = remaining;
    Ok(value)
}

/// Serializes a byte slice with a single copy. serde's default would write it element by element.
pub(super) struct RawBytes<'a>(pub(super) &'a [u8]);

impl Serialize for RawBytes<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.0)
    }
}
