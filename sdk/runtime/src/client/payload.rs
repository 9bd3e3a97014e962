//! Encodes and decodes a transaction's payload: the bytes that the coordinator stores with a prepare or a commit, and
//! returns during recovery. `LastCommit` gives the program the payload of its latest commit.

use ratified_protocol::{MAX_PAYLOAD_BYTES, Payload, TxnId};
use serde::{Serialize, de::DeserializeOwned};

use super::TxnError;
use crate::{connector::author::json_line, error::Cause, value::from_own_json as parse_json};

/// Encodes `value` as JSON. Rejects NaN and infinities, which JSON cannot represent.
pub(super) fn encode<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>, TxnError> {
    let mut line = Vec::new();
    json_line(value, &mut line).map_err(TxnError::Payload)?;
    // `json_line` ends with a newline.
    line.pop();
    Ok(line)
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, TxnError> {
    parse_json(bytes).map_err(|error| TxnError::Payload(Cause::new(error)))
}

pub(super) fn payload_within_limit(bytes: Vec<u8>) -> Result<Payload, TxnError> {
    if bytes.len() > MAX_PAYLOAD_BYTES {
        return Err(TxnError::PayloadTooLarge { bytes: bytes.len() });
    }
    Ok(Payload::new(bytes))
}

/// The id and payload of a client's latest commit. See [`Client::last_commit`](super::Client::last_commit).
#[derive(Debug, Clone)]
pub struct LastCommit {
    id: TxnId,
    payload: Payload,
}

impl LastCommit {
    pub(super) fn new(id: TxnId, payload: Option<Payload>) -> Self {
        Self { id, payload: payload.unwrap_or_default() }
    }

    /// Returns the transaction's id.
    pub const fn id(&self) -> TxnId {
        self.id
    }

    /// Decodes the payload from JSON.
    ///
    /// # Errors
    /// [`TxnError::Payload`] if it is not JSON of this type.
    pub fn payload<T: DeserializeOwned>(&self) -> Result<T, TxnError> {
        decode(self.payload_bytes())
    }

    /// Returns the payload's bytes.
    pub fn payload_bytes(&self) -> &[u8] {
        self.payload.as_bytes()
    }
}
