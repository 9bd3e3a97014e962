//! What a participant keeps on its own disk about a transaction.

use std::borrow::Cow;

use ratified_protocol::{ClientName, Epoch};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::value::RawValue;

use super::error::ParticipantError;
use crate::connector::{erased::AnyHandle, handle};

/// The only version there is.
const VERSION: u8 = 1;

/// An entry of the pending store. With a handle, the transaction is flushed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct PendingEntry<H> {
    pub(super) client: ClientName,
    pub(super) epoch: Epoch,
    pub(super) handle: Option<H>,
}

#[derive(Serialize, Deserialize)]
struct Wire<'a> {
    version: u8,
    client: ClientName,
    epoch: Epoch,
    handle: Option<Cow<'a, RawValue>>,
}

impl<H: AnyHandle + DeserializeOwned> PendingEntry<H> {
    pub(super) fn encode(&self) -> Result<Vec<u8>, ParticipantError> {
        let handle =
            self.handle.as_ref().map(|handle| handle::encode(handle)).transpose().map_err(undecodable)?.map(Cow::Owned);
        let wire = Wire { version: VERSION, client: self.client.clone(), epoch: self.epoch, handle };
        serde_json::to_vec(&wire).map_err(|error| undecodable(error.to_string()))
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, ParticipantError> {
        let wire: Wire<'_> = serde_json::from_slice(bytes).map_err(|error| undecodable(error.to_string()))?;
        if wire.version != VERSION {
            let why = format!("version {} is unknown", wire.version);
            return Err(ParticipantError::Undecodable { why });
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
    fn the_format_is_this_text() {
        for (handle, text) in [
            (None, r#"{"version":1,"client":"c","epoch":7,"handle":null}"#),
            (Some((1, "x".to_owned())), r#"{"version":1,"client":"c","epoch":7,"handle":[1,"x"]}"#),
        ] {
            let entry = PendingEntry::<(u8, String)> { client: "c".parse().unwrap(), epoch: Epoch::new(7), handle };
            assert_eq!(String::from_utf8(entry.encode().unwrap()).unwrap(), text);
            assert_eq!(PendingEntry::decode(text.as_bytes()).unwrap(), entry);
        }
    }

    #[test]
    fn a_handle_that_would_come_back_as_another_is_refused_before_it_is_kept() {
        let entry = |handle| PendingEntry { client: "c".parse().unwrap(), epoch: Epoch::new(7), handle: Some(handle) };
        assert!(entry(Some(Some(1.0))).encode().is_ok());
        let refused = entry(Some(Some(f64::NAN))).encode().unwrap_err().to_string();
        assert!(refused.contains("deserializes to a different value"), "{refused}");
    }

    #[test]
    fn what_is_of_another_version_or_kind_is_refused() {
        for (text, why) in [
            (r#"{"version":2,"client":"c","epoch":7,"handle":null}"#, "version 2 is unknown"),
            (r#"{"version":1,"client":"c","epoch":7,"handle":"x"}"#, "invalid type"),
            ("", "EOF"),
        ] {
            let error = PendingEntry::<u64>::decode(text.as_bytes()).unwrap_err();
            assert!(error.to_string().contains(why), "{error}");
        }
    }
}
