//! The payload that the coordinator stores with a transaction: all that another process needs to finish it.
//!
//! ```text
//! payload   version u8 = 1  kind u8  slot u32  handleLength u32  handle (JSON)
//!           kind 2: positionLength u32  position, too
//!           kind 3: positionLength u32  position, instead of the handle: nothing was written
//!           kinds 2 and 3 may end with: lineageLength u32  lineage (JSON)
//!           version 2, a direct commit: kind 2, with  nameLength u32  name of the deciding sink  after the slot
//! ```

use ratified_protocol::{MAX_PAYLOAD_BYTES, Payload, deciding_sink};
use serde::de::DeserializeOwned;

use super::bytes::{Reader, Writer};
use crate::{
    commit::error::{Result, RuntimeError},
    connector::{Slot, TxnContext, erased::AnyHandle, handle},
};

const HANDLE: u8 = 1;
const HANDLE_AND_POSITION: u8 = 2;
const POSITION: u8 = 3;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Envelope {
    pub(crate) slot: Slot, // The index of the worker that began the transaction.
    /// The sink that decides a direct commit. It needs a handle and a position.
    pub(crate) decider: Option<String>,
    /// The sink's encoded handle. `None` if the transaction wrote nothing to the sink.
    pub(crate) handle: Option<Vec<u8>>,
    /// The source position, for jobs that take their own checkpoints.
    pub(crate) position: Option<Vec<u8>>,
    /// A job's encoded [`Lineage`](super::Lineage), which names the previous commit. It needs a position.
    pub(crate) lineage: Option<Vec<u8>>,
}

impl Envelope {
    pub(crate) const fn new(slot: Slot, handle: Option<Vec<u8>>, position: Option<Vec<u8>>) -> Self {
        Self { slot, decider: None, handle, position, lineage: None }
    }

    pub(crate) fn to_payload(&self) -> Result<Payload> {
        let mut writer = Writer::default();
        let kind = match (&self.handle, &self.position) {
            (None, _) => POSITION,
            (Some(_), None) => HANDLE,
            (Some(_), Some(_)) => HANDLE_AND_POSITION,
        };
        // Earlier releases reject version 2. They would otherwise presume that a prepared direct commit has aborted.
        writer.u8(if self.decider.is_some() { 2 } else { 1 }).u8(kind).u32(self.slot.as_u32());
        if let Some(decider) = &self.decider {
            writer.counted(decider.as_bytes());
        }
        for part in self.handle.iter().chain(&self.position).chain(&self.lineage) {
            writer.counted(part);
        }
        let bytes = writer.finish();
        if bytes.len() > MAX_PAYLOAD_BYTES {
            return Err(RuntimeError::PayloadTooLarge { bytes: bytes.len() });
        }
        Ok(Payload::new(bytes))
    }

    pub(crate) fn from_payload(payload: &Payload) -> Result<Self> {
        let (version, mut reader) = Reader::up_to(2, "payload", payload.as_bytes())?;
        let kind = reader.u8()?;
        let slot = Slot::new(reader.u32()?);
        let decider = match (version, kind) {
            (1, _) => None,
            (_, HANDLE_AND_POSITION) => {
                let name = String::from_utf8(reader.counted()?.to_vec());
                Some(name.map_err(|_| reader.undecodable("the deciding sink's name is not UTF-8"))?)
            }
            _ => return Err(reader.undecodable(format!("kind {kind} is unknown in version 2"))),
        };
        let (handle, position) = match kind {
            HANDLE => (Some(reader.counted()?.to_vec()), None),
            HANDLE_AND_POSITION => (Some(reader.counted()?.to_vec()), Some(reader.counted()?.to_vec())),
            POSITION => (None, Some(reader.counted()?.to_vec())),
            other => return Err(reader.undecodable(format!("kind {other} is unknown"))),
        };
        let lineage = if position.is_some() && !reader.is_at_end() { Some(reader.counted()?.to_vec()) } else { None };
        reader.end()?;
        Ok(Self { slot, decider, handle, position, lineage })
    }
}

/// Encodes a handle and verifies the round trip, so that an undecodable handle fails before the decision.
pub(crate) fn encode_handle(handle: &dyn AnyHandle) -> Result<Vec<u8>> {
    let encoded: Box<str> = handle::encode(handle).map_err(undecodable_handle)?.into();
    Ok(encoded.into_boxed_bytes().into_vec())
}

pub(crate) fn decode_handle<H: DeserializeOwned>(bytes: &[u8]) -> Result<H> {
    handle::decode(bytes).map_err(undecodable_handle)
}

pub(crate) fn undecodable_handle(why: impl ToString) -> RuntimeError {
    RuntimeError::Undecodable { what: "handle", why: why.to_string() }
}

/// Whether the payload is that of a direct commit, which one sink's own transaction decides.
pub(crate) fn is_direct(payload: &Payload) -> bool {
    deciding_sink(payload.as_bytes()).is_some()
}

/// The encoded handle in the payload of a transaction that must be published.
pub(crate) fn required_handle(txn: &TxnContext, payload: Option<&Payload>) -> Result<Vec<u8>> {
    let lost = || RuntimeError::HandleLost { client: txn.client.clone(), txn_id: txn.txn_id };
    Envelope::from_payload(payload.ok_or_else(lost)?)?.handle.ok_or_else(lost)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn envelope(position: Option<&[u8]>) -> Envelope {
        Envelope::new(Slot::new(3), Some(b"\"h\"".to_vec()), position.map(<[u8]>::to_vec))
    }

    #[test]
    fn the_format_is_these_bytes() {
        let without = envelope(None).to_payload().unwrap();
        assert_eq!(without.as_bytes(), b"\x01\x01\x03\0\0\0\x03\0\0\0\"h\"");
        let with = envelope(Some(b"pos")).to_payload().unwrap();
        assert_eq!(with.as_bytes(), b"\x01\x02\x03\0\0\0\x03\0\0\0\"h\"\x03\0\0\0pos");
        let alone = Envelope { handle: None, ..envelope(Some(b"pos")) }.to_payload().unwrap();
        assert_eq!(alone.as_bytes(), b"\x01\x03\x03\0\0\0\x03\0\0\0pos");
    }

    #[test]
    fn a_direct_commit_is_version_2_and_names_its_sink() {
        let direct = Envelope { decider: Some("db".into()), ..envelope(Some(b"\x017")) };
        let payload = direct.to_payload().unwrap();
        assert_eq!(payload.as_bytes(), b"\x02\x02\x03\0\0\0\x02\0\0\0db\x03\0\0\0\"h\"\x02\0\0\0\x017");
        assert_eq!(Envelope::from_payload(&payload).unwrap(), direct);
        assert_eq!(ratified_protocol::deciding_sink(payload.as_bytes()), Some("db"));
        assert_eq!(ratified_protocol::describe_position(payload.as_bytes()).as_deref(), Some("7"));
    }

    #[test]
    fn a_payload_round_trips_and_truncated_or_extended_bytes_are_rejected() {
        let alone = Envelope { handle: None, ..envelope(Some(b"pos")) };
        for whole in [envelope(None), envelope(Some(b"")), envelope(Some(b"pos")), alone] {
            let payload = whole.to_payload().unwrap();
            assert_eq!(Envelope::from_payload(&payload).unwrap(), whole);
            for length in 0..payload.len() {
                let cut = Payload::new(payload.as_bytes()[..length].to_vec());
                assert!(Envelope::from_payload(&cut).is_err(), "{length}");
            }
            let longer = Payload::new([payload.as_bytes(), b"x"].concat());
            assert!(Envelope::from_payload(&longer).is_err());
        }
    }

    #[test]
    fn unknown_versions_and_kinds_are_rejected() {
        for (bytes, why) in [(&b"\x03\x01\0\0\0\0\0\0\0\0"[..], "version 3"), (b"\x01\x04\0\0\0\0\0\0\0\0", "kind 4")] {
            let error = Envelope::from_payload(&Payload::new(bytes.to_vec())).unwrap_err();
            assert!(error.to_string().contains(why), "{error}");
        }
    }

    #[test]
    fn a_handle_that_does_not_round_trip_is_rejected() {
        assert_eq!(encode_handle(&Some(1.5)).unwrap(), b"1.5");
        let error = encode_handle(&Some(f64::NEG_INFINITY)).unwrap_err();
        assert!(matches!(error, RuntimeError::Undecodable { what: "handle", .. }), "{error}");
    }

    #[test]
    fn a_payload_is_accepted_up_to_its_size_limit() {
        let of = |bytes: usize| Envelope::new(Slot::new(0), Some(vec![b'1'; bytes]), None);
        assert_eq!(of(65_526).to_payload().map(|p| p.len()).ok(), Some(65_536));
        assert!(matches!(of(65_527).to_payload(), Err(RuntimeError::PayloadTooLarge { bytes: 65_537 })));
    }
}
