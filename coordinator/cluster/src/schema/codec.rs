//! What lies in etcd: each value is a version byte and the record. A record is written in the lowest version that can hold
//! it, every version is read, and what is unknown is refused, never skipped.

use bytes::Bytes;
use serde::{Deserialize, Serialize, Serializer, de::DeserializeOwned};
use thiserror::Error;

pub(super) const VERSION: u8 = 1;

/// What is in etcd cannot be what a node wrote. The caller must not serve it: a backup has to be restored.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("damaged or unknown data at {place}: {problem}")]
pub struct CorruptRecord {
    /// The key.
    pub place: String,
    /// What is wrong there.
    pub problem: String,
}

impl CorruptRecord {
    pub(crate) fn at_key(key: &[u8], problem: impl Into<String>) -> Self {
        Self { place: key.escape_ascii().to_string(), problem: problem.into() }
    }
}

/// A record as it was read, with its bytes: they are what it is compared by.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Stored<T> {
    /// What it says.
    pub record: T,
    /// How it is written.
    pub bytes: Bytes,
}

/// A record that is written with its version and read back.
pub trait Record: Sized {
    /// The record as bytes; the same record is the same bytes.
    fn encode(&self) -> Bytes;

    /// Reads it back; `key` is where it lies, for the error.
    ///
    /// # Errors
    /// An unknown version, or bytes that are not what was written.
    fn decode(key: &[u8], bytes: &[u8]) -> Result<Self, CorruptRecord>;

    /// Reads it back, and keeps its bytes.
    ///
    /// # Errors
    /// See [`Record::decode`].
    fn see(key: &[u8], bytes: &Bytes) -> Result<Stored<Self>, CorruptRecord> {
        Ok(Stored { record: Self::decode(key, bytes)?, bytes: bytes.clone() })
    }
}

/// Records in postcard form.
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

/// Appends something in postcard form.
pub(super) fn encode_into<T: Serialize + ?Sized>(bytes: &mut Vec<u8>, what: &T) {
    let before = std::mem::take(bytes);
    // Neither numbers nor texts nor lists of them can fail to be written to memory.
    *bytes = postcard::to_extend(what, before).unwrap_or_default();
}

/// Takes something in postcard form off the front.
pub(super) fn decode_next<'a, T: Deserialize<'a>>(key: &[u8], rest: &mut &'a [u8]) -> Result<T, CorruptRecord> {
    let (what, behind) = postcard::take_from_bytes(rest).map_err(|e| CorruptRecord::at_key(key, e.to_string()))?;
    *rest = behind;
    Ok(what)
}

/// Bytes that are written as a whole, not one after the other.
pub(super) struct RawBytes<'a>(pub(super) &'a [u8]);

impl Serialize for RawBytes<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.0)
    }
}
