//! The entry that a participant keeps for each joined transaction in its local pending store, and its JSON format.
//! After a crash, the next process recovers the transaction from this entry.

use std::borrow::Cow;

use ratified_protocol::{ClientName, Epoch};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::value::RawValue;

use super::error::ParticipantError;
use crate::connector::{erased::AnyHandle, handle};

const VERSION: u8 = 1;

/// A joined transaction. Its id is the entry's key in the pending store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PendingEntry<H> {
    /// The client that owns the transaction.
    pub(super) client: ClientName,
    pub(super) epoch: Epoch,
    /// The sink's description of the staged records. `None` until they are flushed.
    pub(super) handle: Option<H>,
}

/// The stored form of a [`PendingEntry`].
#[derive(Serialize, Deserialize)]
struct Wire<'a> {
    version: u8,
    client: ClientName,
    epoch: Epoch,
    handle: Option<Cow<'a, RawValue>>,
}

impl<H: AnyHandle + DeserializeOwned> PendingEntry<H> {
    /// Encodes the entry. Fails if the handle would not decode to an equal value.
    pub(super) fn encode(&self) -> Result<Vec<u8>, ParticipantError> {
        let handle = match &self.handle {
            Some(handle) => Some(Cow::Owned(handle::encode(handle).map_err(undecodable)?)),
            None => None,
        };
        let wire = Wire { version: VERSION, client: self.client.clone(), epoch: self.epoch, handle };
        serde_json::to_vec(&wire).map_err(|error| undecodable(error.to_string()))
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, ParticipantError> {
        let wire: Wire<'_> = serde_json::from_slice(bytes).map_err(|error| undecodable(error.to_string()))?;
        if wire.version != VERSION {
            return Err(undecodable(format!("version {} is unknown", wire.version)));
        }
        let handle = wire.handle.map(|raw| handle::decode(raw.get().as_bytes())).transpose().map_err(undecodable)?;
        Ok(Self { client: wire.client, epoch: wire.epoch, handle })
    }
}

fn undecodable(why: String) -> ParticipantError {
    ParticipantError::Undecodable { why }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_format_is_stable() {
        for (handle, text) in [
            // The entry before the flush, and after it. The handle here is a tuple of a number and a string.
            (None, r#"{"version":1,"client":"c","epoch":7,"handle":null}"#),
            (Some((1, "x".to_owned())), r#"{"version":1,"client":"c","epoch":7,"handle":[1,"x"]}"#),
        ] {
            let entry = PendingEntry::<(u8, String)> { client: "c".parse().unwrap(), epoch: Epoch::new(7), handle };
            assert_eq!(String::from_utf8(entry.encode().unwrap()).unwrap(), text);
            assert_eq!(PendingEntry::decode(text.as_bytes()).unwrap(), entry);
        }
    }

    #[test]
    fn a_handle_that_does_not_round_trip_is_rejected_when_encoded() {
        let entry = |handle| PendingEntry { client: "c".parse().unwrap(), epoch: Epoch::new(7), handle: Some(handle) };
        assert!(entry(Some(Some(1.0))).encode().is_ok());
        // JSON has no NaN. It is written as `null`, which would decode as `None`, so recovery would get another handle.
        let error = entry(Some(Some(f64::NAN))).encode().unwrap_err().to_string();
        assert!(error.contains("deserializes to a different value"), "{error}");
    }

    #[test]
    fn an_unknown_version_or_malformed_entry_is_rejected() {
        for (text, why) in [
            (r#"{"version":2,"client":"c","epoch":7,"handle":null}"#, "version 2 is unknown"),
            // The handle's type is `u64`, so a string is invalid.
            (r#"{"version":1,"client":"c","epoch":7,"handle":"x"}"#, "invalid type"),
            ("", "EOF"),
        ] {
            let error = PendingEntry::<u64>::decode(text.as_bytes()).unwrap_err();
            assert!(error.to_string().contains(why), "{error}");
        }
    }
}
