//! The encoding of keys and values.
//!
//! | Record | Key | Value |
//! |---|---|---|
//! | meta | name | Layout version, cluster id, load count, last batch, uptime, the last 1,024 loads and nonces, restores |
//! | client | client | Epoch, last 16 incarnations, owners, generation, eviction watermark, newest id, last commit |
//! | transaction | client, id | State, epoch, timeouts, checkpoint, labels, participants, decision, check-back settings |
//! | ack | client, id, participant | Empty |
//! | payload | client, id | Up to 64 KiB. Deleted with the transaction, except for the client's last commit |
//! | outcome | client, id | Outcome, reason, checkpoint, end time |
//! | participant | name | Retirement and its reason |
//! | audit | number | An operator action, written in the same batch as its effect |
//!
//! A client's stored newest id may lag. Loading raises it to the greatest id that has a record.
//!
//! # Keys
//!
//! A key is a tag byte followed by a name. If an id follows, a zero byte ends the name, and the id takes sixteen bytes. An
//! acknowledgement's key ends with the participant. An audit record's key has its number, big-endian. In key order, the meta
//! records come first, then clients, participants, outcomes, and transactions with their dependent records.
//!
//! # Values
//!
//! A value is a version byte followed by a postcard record. A record is written in the lowest version that can hold it, and
//! every version is read. An unknown tag or version is an error and is never skipped.
//!
//! | Record | Version | Content |
//! |---|---|---|
//! | client | 2 | Version 1, then the generation |
//! | client | 3 | Version 1, an optional generation, then the opener |
//! | client | 4 | Version 1, an optional generation and opener, then the restore state |
//! | client | 5 | As version 4, for a decision that came from a check-back |
//! | transaction | 2 | Version 1, then the check-back settings |
//! | outcome | 2 | A decision that came from a check-back |

use ratified_cluster::schema::{Layout, Placement};
use ratified_core::{
    CheckBackRecord, ClientRecord, Key, Lineage, Origin, OutcomeRecord, Record, TransactionRecord, Uptime, Write,
};
use ratified_protocol::{ClientName, EndReason, Generation, LoadNonce, ParticipantName, ShortText, StoreId, TxnId};
use serde::{Serialize, de::DeserializeOwned};
use uuid::Uuid;

use super::{Change, StoreError};

/// The version of the layout as a whole, in the `format` record.
pub const FORMAT: u64 = 1;

const META: u8 = 1;
const CLIENT: u8 = 2;
const PARTICIPANT: u8 = 3;
const OUTCOME: u8 = 4;
const TRANSACTION: u8 = 5;
const ACK: u8 = 6;
const PAYLOAD: u8 = 7;
const AUDIT: u8 = 8;

const VERSION: u8 = 1;
/// Of a client that was opened with a generation.
const WITH_GENERATION: u8 = 2;
/// Of a client of which is known who opened it.
const WITH_OPENED_BY: u8 = 3;
/// Of a client that a backup told of.
const WITH_ORIGIN: u8 = 4;
/// Of a client whose last commit was decided by a check.
const COMMITTED_BY_CHECK: u8 = 5;
/// Of a transaction whose group is asked for the outcome.
const WITH_CHECK_BACK: u8 = 2;
/// Of an outcome that was decided by a check.
const DECIDED_BY_CHECK: u8 = 2;

/// Most values are no longer: they are written without being moved.
const USUAL_BYTES: usize = 128;

/// A record about the store itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Meta {
    /// The version of the layout.
    Format(u64),
    /// Drawn once, when the store is made.
    ClusterId(Uuid),
    /// How often the store has been loaded.
    Loads(u64),
    /// The number of the last batch.
    Batch(u64),
    /// The uptime of the last batch.
    Uptime(Uptime),
    /// The newest loads, oldest first, each with the nonce that was drawn for it.
    History(Vec<(u64, LoadNonce)>),
    /// The stores that this one was restored from; absent without one.
    Lineage(Lineage),
}

/// What a key and its value hold.
#[derive(Debug, Clone, PartialEq)]
pub enum Entry {
    /// Something about the store itself.
    Meta(Meta),
    /// Something the state machine wrote.
    Record(Record),
}

impl Meta {
    const fn name(&self) -> &'static str {
        match self {
            Self::Format(_) => "format",
            Self::ClusterId(_) => "clusterId",
            Self::Loads(_) => "loads",
            Self::Batch(_) => "batch",
            Self::Uptime(_) => "uptime",
            Self::History(_) => "history",
            Self::Lineage(_) => "lineage",
        }
    }
}

/// The change that writes a meta record.
///
/// # Errors
/// A value cannot be written down; a defect.
pub fn encode_meta(meta: &Meta) -> Result<Change, StoreError> {
    let key = [&[META], meta.name().as_bytes()].concat();
    let value = match meta {
        Meta::ClusterId(id) => versioned(&key, id.as_bytes())?,
        Meta::Format(n) | Meta::Loads(n) | Meta::Batch(n) => versioned(&key, n)?,
        Meta::Uptime(uptime) => versioned(&key, uptime)?,
        Meta::History(loads) => {
            let loads: Vec<_> = loads.iter().map(|(loads, nonce)| (*loads, *nonce.as_bytes())).collect();
            versioned(&key, &loads)?
        }
        Meta::Lineage(lineage) => versioned(&key, &(lineage.stores(), lineage.used_through()))?,
    };
    Ok(Change { key, value: Some(value) })
}

/// The change on disk that a change of the state machine is.
///
/// # Errors
/// A record cannot be written down; a defect.
pub fn encode_write(write: &Write) -> Result<Change, StoreError> {
    match write {
        Write::Delete(key) => Ok(Change { key: encode_key(key), value: None }),
        Write::Put(record) => {
            let key = encode_key(&record.key());
            let value = match record {
                Record::Client(_, body) => encode_client(&key, body)?,
                Record::Transaction(_, _, body) => encode_transaction(&key, body)?,
                Record::Outcome(_, _, body) if is_by_check(body.end_reason) => {
                    in_version(DECIDED_BY_CHECK, &key, body)?
                }
                Record::Outcome(_, _, body) => versioned(&key, body)?,
                Record::Participant(_, body) => versioned(&key, body)?,
                Record::Audit(_, body) => versioned(&key, body)?,
                Record::Ack(..) => vec![VERSION],
                Record::Payload(_, _, bytes) => [&[VERSION], bytes.as_ref()].concat(),
            };
            Ok(Change { key, value: Some(value) })
        }
    }
}

/// Where a record lies.
pub fn encode_key(key: &Key) -> Vec<u8> {
    let (tag, name, id, participant) = match key {
        Key::Client(client) => (CLIENT, client.as_str(), None, ""),
        Key::Participant(name) => (PARTICIPANT, name.as_str(), None, ""),
        Key::Outcome(client, id) => (OUTCOME, client.as_str(), Some(id), ""),
        Key::Transaction(client, id) => (TRANSACTION, client.as_str(), Some(id), ""),
        Key::Ack(client, id, participant) => (ACK, client.as_str(), Some(id), participant.as_str()),
        Key::Payload(client, id) => (PAYLOAD, client.as_str(), Some(id), ""),
        Key::Audit(number) => return [&[AUDIT], number.to_be_bytes().as_slice()].concat(),
    };
    let mut bytes = Vec::with_capacity(1 + name.len() + 17 + participant.len());
    bytes.push(tag);
    bytes.extend_from_slice(name.as_bytes());
    if let Some(id) = id {
        bytes.push(0);
        bytes.extend_from_slice(id.as_bytes());
        bytes.extend_from_slice(participant.as_bytes());
    }
    bytes
}

/// Where records belong in a cluster: to a client's partition, and what is small and changes with the client's record to
/// its cell.
pub const LAYOUT: Layout = Layout(home);

fn home(key: &[u8]) -> Placement<'_> {
    let name = |rest: &'_ [u8]| rest.iter().position(|b| *b == 0).unwrap_or(rest.len());
    match key.split_first() {
        Some((&(CLIENT | OUTCOME), rest)) => Placement::Cell(rest.get(..name(rest)).unwrap_or(rest)),
        Some((&(TRANSACTION | ACK | PAYLOAD), rest)) => Placement::Client(rest.get(..name(rest)).unwrap_or(rest)),
        _ => Placement::Partition,
    }
}

/// Reads an entry back.
///
/// # Errors
/// An unknown tag or version, or bytes that are not what was written; the caller must refuse to start.
pub fn decode(key: &[u8], value: &[u8]) -> Result<Entry, StoreError> {
    Decoder::default().decode(key, value)
}

/// Reads entries back. Those that follow each other are often of one client, whose name they share then.
#[derive(Debug, Default)]
pub struct Decoder {
    last: Option<ClientName>,
}

impl Decoder {
    /// Reads an entry back.
    ///
    /// # Errors
    /// See [`decode`].
    pub fn decode(&mut self, key: &[u8], value: &[u8]) -> Result<Entry, StoreError> {
        let (tag, rest) = key.split_first().ok_or_else(|| damaged(key, "the key is empty"))?;
        let record = match *tag {
            META => return decode_meta(key, rest, value).map(Entry::Meta),
            CLIENT => Record::Client(self.client(key, rest)?, decode_client(key, value)?),
            PARTICIPANT => Record::Participant(name(key, rest)?, body(key, value)?),
            OUTCOME => {
                let (client, id) = self.client_and_id(key, rest)?;
                Record::Outcome(client, id, decode_outcome(key, value)?)
            }
            TRANSACTION => {
                let (client, id) = self.client_and_id(key, rest)?;
                Record::Transaction(client, id, decode_transaction(key, value)?)
            }
            PAYLOAD => {
                let (client, id) = self.client_and_id(key, rest)?;
                Record::Payload(client, id, bytes::Bytes::copy_from_slice(unversioned(key, value)?))
            }
            ACK => {
                let (client, id, participant) = self.split(key, rest)?;
                if !unversioned(key, value)?.is_empty() {
                    return Err(damaged(key, "an acknowledgement must have an empty value"));
                }
                Record::Ack(client, id, name::<ParticipantName>(key, participant)?)
            }
            AUDIT => {
                let number = rest.try_into().map_err(|_| damaged(key, "the audit number must have eight bytes"))?;
                Record::Audit(u64::from_be_bytes(number), body(key, value)?)
            }
            other => {
                return Err(damaged(key, format!("unknown tag {other}; if a newer release wrote it, upgrade ratifyd")));
            }
        };
        Ok(Entry::Record(record))
    }

    fn client(&mut self, key: &[u8], bytes: &[u8]) -> Result<ClientName, StoreError> {
        if let Some(last) = self.last.as_ref().filter(|last| last.as_str().as_bytes() == bytes) {
            return Ok(last.clone());
        }
        let client: ClientName = name(key, bytes)?;
        self.last = Some(client.clone());
        Ok(client)
    }

    fn client_and_id(&mut self, key: &[u8], rest: &[u8]) -> Result<(ClientName, TxnId), StoreError> {
        match self.split(key, rest)? {
            (client, id, []) => Ok((client, id)),
            _ => Err(damaged(key, "the key has extra bytes after the id")),
        }
    }

    fn split<'a>(&mut self, key: &[u8], rest: &'a [u8]) -> Result<(ClientName, TxnId, &'a [u8]), StoreError> {
        let end = rest.iter().position(|b| *b == 0).ok_or_else(|| damaged(key, "the name has no terminator"))?;
        let (client, rest) = rest.split_at(end);
        let id = rest.get(1..).and_then(<[u8]>::split_first_chunk::<16>);
        let (id, rest) = id.ok_or_else(|| damaged(key, "the id is short"))?;
        let id = TxnId::from_bytes(*id).map_err(|e| damaged(key, format!("the id {e}")))?;
        Ok((self.client(key, client)?, id, rest))
    }
}

fn decode_meta(key: &[u8], name: &[u8], value: &[u8]) -> Result<Meta, StoreError> {
    match name {
        b"format" => body(key, value).map(Meta::Format),
        b"clusterId" => body(key, value).map(|id| Meta::ClusterId(Uuid::from_bytes(id))),
        b"loads" => body(key, value).map(Meta::Loads),
        b"batch" => body(key, value).map(Meta::Batch),
        b"uptime" => body(key, value).map(Meta::Uptime),
        b"history" => {
            let loads: Vec<(u64, [u8; 16])> = body(key, value)?;
            let nonce = |(loads, bytes)| (loads, LoadNonce::new(Uuid::from_bytes(bytes)));
            Ok(Meta::History(loads.into_iter().map(nonce).collect()))
        }
        b"lineage" => {
            let (stores, used_through): (Vec<StoreId>, Option<TxnId>) = body(key, value)?;
            Ok(Meta::Lineage(Lineage::new(stores, used_through)))
        }
        _ => Err(damaged(key, "unknown meta record; if a newer release wrote it, upgrade ratifyd")),
    }
}

/// Whether older programs do not know the reason.
const fn is_by_check(reason: EndReason) -> bool {
    matches!(reason, EndReason::CheckBack | EndReason::ChecksExhausted)
}

fn encode_transaction(key: &[u8], header: &TransactionRecord) -> Result<Vec<u8>, StoreError> {
    match &header.check_back {
        Some(asked) => in_version(WITH_CHECK_BACK, key, &(header, asked)),
        None => versioned(key, header),
    }
}

fn decode_transaction(key: &[u8], value: &[u8]) -> Result<TransactionRecord, StoreError> {
    match value.split_first() {
        Some((&WITH_CHECK_BACK, bytes)) => {
            let (header, asked): (TransactionRecord, CheckBackRecord) = whole(key, bytes)?;
            Ok(TransactionRecord { check_back: Some(Box::new(asked)), ..header })
        }
        _ => body(key, value),
    }
}

fn decode_outcome(key: &[u8], value: &[u8]) -> Result<OutcomeRecord, StoreError> {
    match value.split_first() {
        Some((&DECIDED_BY_CHECK, bytes)) => whole(key, bytes),
        _ => body(key, value),
    }
}

fn encode_client(key: &[u8], client: &ClientRecord) -> Result<Vec<u8>, StoreError> {
    if client.last_committed.is_some_and(|last| is_by_check(last.end_reason)) {
        let ClientRecord { generation, opened_by, origin, .. } = client;
        return in_version(COMMITTED_BY_CHECK, key, &(client, generation, opened_by, origin));
    }
    match (client.origin, &client.opened_by, client.generation) {
        (Origin::Opened, None, None) => versioned(key, client),
        (Origin::Opened, None, Some(generation)) => in_version(WITH_GENERATION, key, &(client, generation)),
        (Origin::Opened, Some(by), generation) => in_version(WITH_OPENED_BY, key, &(client, generation, by)),
        (origin, by, generation) => in_version(WITH_ORIGIN, key, &(client, generation, by, origin)),
    }
}

/// A client that a backup told of.
type FromElsewhere = (ClientRecord, Option<Generation>, Option<ShortText>, Origin);

fn decode_client(key: &[u8], value: &[u8]) -> Result<ClientRecord, StoreError> {
    match value.split_first() {
        Some((&WITH_GENERATION, bytes)) => {
            let (client, generation): (ClientRecord, Generation) = whole(key, bytes)?;
            Ok(ClientRecord { generation: Some(generation), ..client })
        }
        Some((&WITH_OPENED_BY, bytes)) => {
            let (client, generation, by): (ClientRecord, Option<Generation>, ShortText) = whole(key, bytes)?;
            Ok(ClientRecord { generation, opened_by: Some(by), ..client })
        }
        Some((&(WITH_ORIGIN | COMMITTED_BY_CHECK), bytes)) => {
            let (client, generation, opened_by, origin): FromElsewhere = whole(key, bytes)?;
            Ok(ClientRecord { generation, opened_by, origin, ..client })
        }
        _ => body(key, value),
    }
}

fn versioned<T: Serialize>(key: &[u8], body: &T) -> Result<Vec<u8>, StoreError> {
    in_version(VERSION, key, body)
}

fn in_version<T: Serialize>(version: u8, key: &[u8], body: &T) -> Result<Vec<u8>, StoreError> {
    let mut value = Vec::with_capacity(USUAL_BYTES);
    value.push(version);
    postcard::to_extend(body, value).map_err(|e| damaged(key, format!("cannot be encoded: {e}")))
}

fn unversioned<'a>(key: &[u8], value: &'a [u8]) -> Result<&'a [u8], StoreError> {
    match value.split_first() {
        Some((&VERSION, body)) => Ok(body),
        Some((version, _)) => Err(damaged(
            key,
            format!("unknown version {version} of this record; if a newer release wrote it, upgrade ratifyd"),
        )),
        None => Err(damaged(key, "the value is empty")),
    }
}

fn body<T: DeserializeOwned>(key: &[u8], value: &[u8]) -> Result<T, StoreError> {
    whole(key, unversioned(key, value)?)
}

fn whole<T: DeserializeOwned>(key: &[u8], bytes: &[u8]) -> Result<T, StoreError> {
    let (body, rest) = postcard::take_from_bytes(bytes).map_err(|e| damaged(key, e.to_string()))?;
    if rest.is_empty() { Ok(body) } else { Err(damaged(key, format!("{} bytes too many", rest.len()))) }
}

fn name<T: std::str::FromStr<Err: std::fmt::Display>>(key: &[u8], bytes: &[u8]) -> Result<T, StoreError> {
    let text = std::str::from_utf8(bytes).map_err(|e| damaged(key, e.to_string()))?;
    text.parse().map_err(|e| damaged(key, format!("the name {e}")))
}

fn damaged(key: &[u8], problem: impl Into<String>) -> StoreError {
    StoreError::damaged(describe_key(key), problem)
}

/// A key for people: tag, name, id, participant; hexadecimal where it is none of these.
pub fn describe_key(key: &[u8]) -> String {
    let Some((tag, rest)) = key.split_first() else {
        return "key (empty)".to_owned();
    };
    let kind = match *tag {
        META => "meta",
        CLIENT => "client",
        PARTICIPANT => "participant",
        OUTCOME => "outcome",
        TRANSACTION => "transaction",
        ACK => "ack",
        PAYLOAD => "payload",
        AUDIT => {
            let number = <[u8; 8]>::try_from(rest).map(u64::from_be_bytes);
            return number.map_or_else(|_| format!("audit 0x{}", hex(rest)), |number| format!("audit {number}"));
        }
        _ => return format!("key 0x{}", hex(key)),
    };
    let (name, after) = match rest.iter().position(|b| *b == 0) {
        Some(end) => rest.split_at(end),
        None => (rest, &[][..]),
    };
    let mut place = format!("{kind} {}", String::from_utf8_lossy(name));
    if let Some((id, participant)) = after.get(1..).and_then(<[u8]>::split_first_chunk::<16>) {
        place.push_str(&format!(" {}", Uuid::from_bytes(*id).hyphenated()));
        if !participant.is_empty() {
            place.push_str(&format!(" {}", String::from_utf8_lossy(participant)));
        }
    } else if !after.is_empty() {
        place.push_str(&format!(" 0x{}", hex(after)));
    }
    place
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|b| format!("{b:02x}")).collect()
}

#[cfg(test)]
#[path = "codec_tests.rs"]
mod tests;

// Names of earlier releases.
#[cfg_attr(not(released_paths), doc(hidden))]
pub use self::describe_key as place;
