//! The encoding of source positions. The coordinator stores a position with the transaction that it belongs to.
//!
//! ```text
//! position  version u8 = 2  value
//! value     tag u8, then the data of that type; a sequence or map ends with a tag of its own
//! ```
//!
//! The encoding is self-describing, so positions may gain fields. It is also exact: floating-point numbers keep their
//! bits, `Some(None)` differs from `None`, and any value can be a map key.

mod checkpoint;
mod contents;
mod pieces;
mod read;
mod tag;
mod write;

#[cfg(test)]
mod tests;

use std::fmt;

pub(crate) use self::{
    checkpoint::{Checkpoint, RecentRejections, take_counted},
    contents::{digest, find_loss},
    pieces::Appended,
};
use ratified_protocol::beginning;
use serde::{Serialize, de::DeserializeOwned};
use thiserror::Error;

const VERSION: u8 = 2;
/// An early release stored positions as JSON. They are read, never written.
const JSON_VERSION: u8 = 1;
const MAX_EXCERPT_BYTES: usize = 1000;

/// A source position could not be encoded or decoded.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum PositionError {
    /// Serialization failed. Nothing was committed.
    #[error("the position {position} cannot be stored: {why}; fix its Serialize implementation")]
    Unwritable {
        /// The position.
        position: String,
        /// The cause.
        why: String,
    },
    /// The encoded position does not deserialize. Nothing was committed.
    #[error("the position {position} would not deserialize after a restart: {why}; fix its serde implementations")]
    Unreadable {
        /// The position.
        position: String,
        /// The cause.
        why: String,
    },
    /// The position deserializes to a different value, for example because of a skipped field or a NaN. Nothing was
    /// committed.
    #[error("the position {position} would be restored as {read}; remove skipped fields and NaN values from it")]
    Changed {
        /// The position.
        position: String,
        /// The deserialized value.
        read: String,
    },
    /// The stored position does not match the source's position type.
    #[error(
        "the stored position cannot be read by this version of the job: {why}; use the source and version that wrote it"
    )]
    Stored {
        /// The cause.
        why: String,
    },
}

/// Encodes a position and verifies that it decodes to an equal value. [`Job`](crate::job::Job) calls this at each
/// checkpoint. Call it yourself if you drive a [`JobSink`](crate::JobSink) or store positions in your own checkpoints.
///
/// # Errors
/// See [`PositionError`].
pub fn encode_position<P>(position: &P) -> Result<Vec<u8>, PositionError>
where
    P: Serialize + DeserializeOwned + PartialEq + fmt::Debug,
{
    let mut bytes = vec![VERSION];
    write::append(&mut bytes, position)
        .map_err(|error| PositionError::Unwritable { position: excerpt(position), why: error.to_string() })?;
    let read: P = decode(&bytes).map_err(|why| PositionError::Unreadable { position: excerpt(position), why })?;
    if read == *position {
        Ok(bytes)
    } else {
        Err(PositionError::Changed { position: excerpt(position), read: excerpt(&read) })
    }
}

/// Decodes a position written by [`encode_position`] of this or an earlier release.
///
/// # Errors
/// [`PositionError::Stored`], also for the position of a stateful job, which is valid only with its state.
pub fn decode_position<P: DeserializeOwned>(bytes: &[u8]) -> Result<P, PositionError> {
    let Checkpoint { position, state, .. } = Checkpoint::decode(bytes)?;
    let decoded = if state.is_empty() { decode(position) } else { Err("it includes a transform's state".to_owned()) };
    decoded.map_err(|why| PositionError::Stored { why })
}

pub(crate) fn encode_value(value: &impl Serialize) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    write::append(&mut bytes, value).map_err(|error| error.to_string())?;
    Ok(bytes)
}

pub(crate) fn decode_value<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    read::whole(bytes).map_err(|error| error.to_string())
}

/// Decodes a value as a type that may leave fields out, but must not have other fields in their place.
pub(crate) fn decode_part<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    read::whole_without_renames(bytes).map_err(|error| error.to_string())
}

fn decode<P: DeserializeOwned>(bytes: &[u8]) -> Result<P, String> {
    match bytes.split_first() {
        Some((&VERSION, value)) => decode_value(value),
        Some((&JSON_VERSION, json)) => serde_json::from_slice(json).map_err(|error| error.to_string()),
        Some((version, _)) => Err(format!("version {version} is unknown")),
        None => Err("it is empty".to_owned()),
    }
}

fn excerpt(position: &impl fmt::Debug) -> String {
    let mut text = format!("{position:?}");
    if text.len() > MAX_EXCERPT_BYTES {
        text.truncate(beginning(&text, MAX_EXCERPT_BYTES).len());
        text.push_str("...");
    }
    text
}
