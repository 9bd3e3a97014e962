//! Encodes the state machine's records as the keys and values of a store, and decodes them.
//!
//! Most records belong to a *client*, a named producer of transactions, like a Kafka transactional id. The record types
//! of `ratified_core` explain each field.
//!
//! | Record | Key | Value |
//! |---|---|---|
//! | meta | name | One fact about the store itself; see `Meta` |
//! | client | client | Epoch, current and previous owner, bounds of its transaction ids, last commit |
//! | transaction | client, id | An unfinished transaction: state, epoch, timeouts, labels, participants, decision |
//! | ack | client, id, participant | Empty. The participant has applied the transaction's outcome |
//! | payload | client, id | Up to 64 KiB. Deleted with the transaction, except for the client's last commit |
//! | outcome | client, id | A finished transaction: outcome, reason, checkpoint, end time |
//! | participant | name | Whether an operator has retired this service, and why |
//! | audit | number | An operator action, written in the same batch as its effect |
//!
//! A client's record is not rewritten for each new transaction, so its newest transaction id may lag. Loading raises it
//! to the greatest id that has a record.
//!
//! # Keys
//!
//! A key is a tag byte followed by a name. If an id follows, a zero byte ends the name, and the id takes sixteen bytes.
//! An acknowledgement's key ends with the participant. An audit record's key has its number, big-endian. In key order,
//! the meta records come first, then clients, participants, outcomes, and transactions with their dependent records.
//!
//! # Values
//!
//! A value is a version byte followed by a postcard record. A record is written in the lowest version that can hold it,
//! so that older releases can read it. Every version is read. An unknown tag or version is an error, never skipped.
//!
//! Later versions append fields to version 1:
//!
//! | Record | Version | Added fields |
//! |---|---|---|
//! | client | 2 | `generation`: the job's own fencing token, which keeps older deployments from reopening the client |
//! | client | 3 | An optional `generation`, then `opened_by`: the caller that opened the client |
//! | client | 4 | Both as options, then `origin`: whether the client was restored from a backup, and accepted since |
//! | transaction | 2 | The settings for *check-back*, in which a producer group reports the transaction's outcome |
//!
//! A decision that came from a check-back has an end reason that older releases do not know. Such a record gets a
//! higher version without new fields: 2 for an outcome, and 5 for a client, with the layout of version 4.

use ratified_cluster::schema::{Layout, Placement};
use ratified_core::{
    CheckBackRecord, ClientRecord, Key, Lineage, Origin, OutcomeRecord, Record, TransactionRecord, Uptime, Write,
};
use ratified_protocol::{ClientName, EndReason, Generation, LoadNonce, ParticipantName, ShortText, StoreId, TxnId};
use serde::{Serialize, de::DeserializeOwned};
use uuid::Uuid;

use super::{Change, StoreError};

/// The version of the whole encoding, which is stored in the `format` meta record.
pub(crate) const FORMAT: u64 = 1;

// The tags: the first byte of a key.
const META: u8 = 1;
const CLIENT: u8 = 2;
const PARTICIPANT: u8 = 3;
const OUTCOME: u8 = 4;
const TRANSACTION: u8 = 5;
const ACK: u8 = 6;
const PAYLOAD: u8 = 7;
const AUDIT: u8 = 8;

// The versions: the first byte of a value.
const VERSION_1: u8 = 1;
/// A client that was opened with a generation.
const CLIENT_WITH_GENERATION: u8 = 2;
/// A client whose record names the caller that opened it.
const CLIENT_WITH_OPENED_BY: u8 = 3;
/// A client that was restored from a backup.
const CLIENT_WITH_ORIGIN: u8 = 4;
/// A client whose last commit was decided by a check-back.
const CLIENT_COMMITTED_BY_CHECK_BACK: u8 = 5;
/// A transaction with check-back settings.
const TRANSACTION_WITH_CHECK_BACK: u8 = 2;
/// An outcome that was decided by a check-back.
const OUTCOME_BY_CHECK_BACK: u8 = 2;

/// The initial capacity of a value's buffer. Most values fit, and so need no reallocation.
const TYPICAL_VALUE_BYTES: usize = 128;

/// A record about the store itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Meta {
    /// The version of the whole encoding; see `FORMAT`.
    Format(u64),
    /// The store's ID, which is generated when the store is created.
    ClusterId(Uuid),
    /// The number of *loads*, which are the starts of a coordinator on the store. It acts like a leader epoch.
    LoadCount(u64),
    /// The sequence number of the last batch, which is one atomic write.
    Batch(u64),
    /// The coordinator's cumulative uptime at the last batch.
    Uptime(Uptime),
    /// The number and the random nonce of each recent load, oldest first.
    History(Vec<(u64, LoadNonce)>),
    /// The stores that this one was restored from. A store that was never restored has no such record.
    Lineage(Lineage),
}

/// A decoded key and value.
#[derive(Debug, Clone, PartialEq)]
pub enum Entry {
    /// A record about the store itself.
    Meta(Meta),
    /// A record of the state machine.
    Record(Record),
}

impl Meta {
    const fn name(&self) -> &'static str {
        match self {
            Self::Format(_) => "format",
            Self::ClusterId(_) => "clusterId",
            Self::LoadCount(_) => "loads",
            Self::Batch(_) => "batch",
            Self::Uptime(_) => "uptime",
            Self::History(_) => "history",
            Self::Lineage(_) => "lineage",
        }
    }
}

/// Encodes a meta record as a put.
///
/// # Errors
/// The value cannot be serialized, which is a bug.
pub fn encode_meta(meta: &Meta) -> Result<Change, StoreError> {
    let key = [&[META], meta.name().as_bytes()].concat();
    let value = match meta {
        Meta::ClusterId(id) => encode_v1(&key, id.as_bytes())?,
        Meta::Format(number) | Meta::LoadCount(number) | Meta::Batch(number) => encode_v1(&key, number)?,
        Meta::Uptime(uptime) => encode_v1(&key, uptime)?,
        Meta::History(loads) => {
            let loads: Vec<_> = loads.iter().map(|(number, nonce)| (*number, *nonce.as_bytes())).collect();
            encode_v1(&key, &loads)?
        }
        Meta::Lineage(lineage) => encode_v1(&key, &(lineage.stores(), lineage.used_through()))?,
    };
    Ok(Change { key, value: Some(value) })
}

/// Encodes one of the state machine's puts or deletions.
///
/// # Errors
/// The record cannot be serialized, which is a bug.
pub fn encode_write(write: &Write) -> Result<Change, StoreError> {
    match write {
        Write::Delete(key) => Ok(Change { key: encode_key(key), value: None }),
        Write::Put(record) => {
            let key = encode_key(&record.key());
            let value = match record {
                Record::Client(_, body) => encode_client(&key, body)?,
                Record::Transaction(_, _, body) => encode_transaction(&key, body)?,
                Record::Outcome(_, _, body) if is_check_back_reason(body.end_reason) => {
                    encode_versioned(OUTCOME_BY_CHECK_BACK, &key, body)?
                }
                Record::Outcome(_, _, body) => encode_v1(&key, body)?,
                Record::Participant(_, body) => encode_v1(&key, body)?,
                Record::Audit(_, body) => encode_v1(&key, body)?,
                Record::Ack(..) => vec![VERSION_1],
                Record::Payload(_, _, bytes) => [&[VERSION_1], bytes.as_ref()].concat(),
            };
            Ok(Change { key, value: Some(value) })
        }
    }
}

/// Encodes the key of a record.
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
    // The tag takes 1 byte. The zero byte and the id take 17.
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

/// Determines where a cluster stores each record in etcd.
///
/// All records of a client belong to the client's partition. The client record and the outcomes, which are small and
/// change together, share one etcd value: the client's *cell*.
pub(crate) const LAYOUT: Layout = Layout(placement);

fn placement(key: &[u8]) -> Placement<'_> {
    match key.split_first() {
        Some((&(CLIENT | OUTCOME), rest)) => Placement::Cell(split_name(rest).0),
        Some((&(TRANSACTION | ACK | PAYLOAD), rest)) => Placement::Client(split_name(rest).0),
        _ => Placement::Partition,
    }
}

/// Splits a key without its tag into the name and the suffix. A non-empty suffix starts with the zero byte.
fn split_name(untagged: &[u8]) -> (&[u8], &[u8]) {
    let name_length = untagged.iter().position(|byte| *byte == 0).unwrap_or(untagged.len());
    untagged.split_at(name_length)
}

/// Decodes a key and its value.
///
/// # Errors
/// The tag or version is unknown, or the bytes are invalid. The caller must not start on this store.
pub fn decode(key: &[u8], value: &[u8]) -> Result<Entry, StoreError> {
    Decoder::default().decode(key, value)
}

/// Decodes a sequence of entries. Consecutive entries of one client share one allocation of its name.
#[derive(Debug, Default)]
pub(crate) struct Decoder {
    last_client: Option<ClientName>,
}

impl Decoder {
    pub(crate) fn decode(&mut self, key: &[u8], value: &[u8]) -> Result<Entry, StoreError> {
        let (tag, rest) = key.split_first().ok_or_else(|| damaged(key, "the key is empty"))?;
        let record = match *tag {
            META => return decode_meta(key, rest, value).map(Entry::Meta),
            CLIENT => Record::Client(self.parse_client(key, rest)?, decode_client(key, value)?),
            PARTICIPANT => Record::Participant(parse_name(key, rest)?, decode_v1(key, value)?),
            OUTCOME => {
                let (client, id) = self.parse_client_and_id(key, rest)?;
                Record::Outcome(client, id, decode_outcome(key, value)?)
            }
            TRANSACTION => {
                let (client, id) = self.parse_client_and_id(key, rest)?;
                Record::Transaction(client, id, decode_transaction(key, value)?)
            }
            PAYLOAD => {
                let (client, id) = self.parse_client_and_id(key, rest)?;
                Record::Payload(client, id, bytes::Bytes::copy_from_slice(strip_v1(key, value)?))
            }
            ACK => {
                let (client, id, participant) = self.parse_id_key(key, rest)?;
                if !strip_v1(key, value)?.is_empty() {
                    return Err(damaged(key, "an acknowledgement must have an empty value"));
                }
                Record::Ack(client, id, parse_name::<ParticipantName>(key, participant)?)
            }
            AUDIT => {
                let number = rest.try_into().map_err(|_| damaged(key, "the audit number must have eight bytes"))?;
                Record::Audit(u64::from_be_bytes(number), decode_v1(key, value)?)
            }
            other => {
                return Err(damaged(key, format!("unknown tag {other}; if a newer release wrote it, upgrade ratifyd")));
            }
        };
        Ok(Entry::Record(record))
    }

    /// Parses a client's name, or reuses the previous one. Here and below, `key` is used only in error messages.
    fn parse_client(&mut self, key: &[u8], bytes: &[u8]) -> Result<ClientName, StoreError> {
        if let Some(last) = &self.last_client
            && last.as_str().as_bytes() == bytes
        {
            return Ok(last.clone());
        }
        let client: ClientName = parse_name(key, bytes)?;
        self.last_client = Some(client.clone());
        Ok(client)
    }

    /// Parses a key that ends with the transaction id. `rest` is the key without its tag.
    fn parse_client_and_id(&mut self, key: &[u8], rest: &[u8]) -> Result<(ClientName, TxnId), StoreError> {
        match self.parse_id_key(key, rest)? {
            (client, id, []) => Ok((client, id)),
            _ => Err(damaged(key, "the key has extra bytes after the id")),
        }
    }

    /// Returns the client, the transaction id, and the bytes after the id. `rest` is the key without its tag.
    fn parse_id_key<'a>(&mut self, key: &[u8], rest: &'a [u8]) -> Result<(ClientName, TxnId, &'a [u8]), StoreError> {
        let (client, suffix) = split_name(rest);
        let after_name = suffix.get(1..).ok_or_else(|| damaged(key, "the name has no terminator"))?;
        let (id, after_id) = after_name.split_first_chunk::<16>().ok_or_else(|| damaged(key, "the id is short"))?;
        let id = TxnId::from_bytes(*id).map_err(|error| damaged(key, format!("the id {error}")))?;
        Ok((self.parse_client(key, client)?, id, after_id))
    }
}

fn decode_meta(key: &[u8], name: &[u8], value: &[u8]) -> Result<Meta, StoreError> {
    match name {
        b"format" => decode_v1(key, value).map(Meta::Format),
        b"clusterId" => decode_v1(key, value).map(|id| Meta::ClusterId(Uuid::from_bytes(id))),
        b"loads" => decode_v1(key, value).map(Meta::LoadCount),
        b"batch" => decode_v1(key, value).map(Meta::Batch),
        b"uptime" => decode_v1(key, value).map(Meta::Uptime),
        b"history" => {
            let loads: Vec<(u64, [u8; 16])> = decode_v1(key, value)?;
            let decode_load = |(number, nonce)| (number, LoadNonce::new(Uuid::from_bytes(nonce)));
            Ok(Meta::History(loads.into_iter().map(decode_load).collect()))
        }
        b"lineage" => {
            let (stores, used_through): (Vec<StoreId>, Option<TxnId>) = decode_v1(key, value)?;
            Ok(Meta::Lineage(Lineage::new(stores, used_through)))
        }
        _ => Err(damaged(key, "unknown meta record; if a newer release wrote it, upgrade ratifyd")),
    }
}

/// Returns whether a check-back decided the transaction. Older releases do not know these reasons, so a record that
/// contains one needs a higher version.
const fn is_check_back_reason(reason: EndReason) -> bool {
    matches!(reason, EndReason::CheckBack | EndReason::ChecksExhausted)
}

fn encode_transaction(key: &[u8], transaction: &TransactionRecord) -> Result<Vec<u8>, StoreError> {
    match &transaction.check_back {
        Some(check_back) => encode_versioned(TRANSACTION_WITH_CHECK_BACK, key, &(transaction, check_back)),
        None => encode_v1(key, transaction),
    }
}

fn decode_transaction(key: &[u8], value: &[u8]) -> Result<TransactionRecord, StoreError> {
    match value.split_first() {
        Some((&TRANSACTION_WITH_CHECK_BACK, bytes)) => {
            let (transaction, check_back): (TransactionRecord, CheckBackRecord) = decode_exact(key, bytes)?;
            Ok(TransactionRecord { check_back: Some(Box::new(check_back)), ..transaction })
        }
        _ => decode_v1(key, value),
    }
}

fn decode_outcome(key: &[u8], value: &[u8]) -> Result<OutcomeRecord, StoreError> {
    match value.split_first() {
        Some((&OUTCOME_BY_CHECK_BACK, bytes)) => decode_exact(key, bytes),
        _ => decode_v1(key, value),
    }
}

/// Encodes a client in the lowest version that can hold it. Serializing a `ClientRecord` omits the fields that later
/// versions added, so they follow it in a tuple.
fn encode_client(key: &[u8], client: &ClientRecord) -> Result<Vec<u8>, StoreError> {
    if client.last_committed.is_some_and(|last| is_check_back_reason(last.end_reason)) {
        let ClientRecord { generation, opened_by, origin, .. } = client;
        return encode_versioned(CLIENT_COMMITTED_BY_CHECK_BACK, key, &(client, generation, opened_by, origin));
    }
    match (client.origin, &client.opened_by, client.generation) {
        (Origin::Opened, None, None) => encode_v1(key, client),
        (Origin::Opened, None, Some(generation)) => {
            encode_versioned(CLIENT_WITH_GENERATION, key, &(client, generation))
        }
        (Origin::Opened, Some(opened_by), generation) => {
            encode_versioned(CLIENT_WITH_OPENED_BY, key, &(client, generation, opened_by))
        }
        (origin, opened_by, generation) => {
            encode_versioned(CLIENT_WITH_ORIGIN, key, &(client, generation, opened_by, origin))
        }
    }
}

/// The content of versions 4 and 5: the version 1 record, the generation, the opener and the restore state.
type ClientWithOrigin = (ClientRecord, Option<Generation>, Option<ShortText>, Origin);

fn decode_client(key: &[u8], value: &[u8]) -> Result<ClientRecord, StoreError> {
    match value.split_first() {
        Some((&CLIENT_WITH_GENERATION, bytes)) => {
            let (client, generation): (ClientRecord, Generation) = decode_exact(key, bytes)?;
            Ok(ClientRecord { generation: Some(generation), ..client })
        }
        Some((&CLIENT_WITH_OPENED_BY, bytes)) => {
            let (client, generation, opened_by): (ClientRecord, Option<Generation>, ShortText) =
                decode_exact(key, bytes)?;
            Ok(ClientRecord { generation, opened_by: Some(opened_by), ..client })
        }
        Some((&(CLIENT_WITH_ORIGIN | CLIENT_COMMITTED_BY_CHECK_BACK), bytes)) => {
            let (client, generation, opened_by, origin): ClientWithOrigin = decode_exact(key, bytes)?;
            Ok(ClientRecord { generation, opened_by, origin, ..client })
        }
        _ => decode_v1(key, value),
    }
}

fn encode_v1<T: Serialize>(key: &[u8], body: &T) -> Result<Vec<u8>, StoreError> {
    encode_versioned(VERSION_1, key, body)
}

fn encode_versioned<T: Serialize>(version: u8, key: &[u8], body: &T) -> Result<Vec<u8>, StoreError> {
    let mut value = Vec::with_capacity(TYPICAL_VALUE_BYTES);
    value.push(version);
    postcard::to_extend(body, value).map_err(|error| damaged(key, format!("cannot be encoded: {error}")))
}

/// Checks that a value has version 1, and returns the bytes after the version byte.
fn strip_v1<'a>(key: &[u8], value: &'a [u8]) -> Result<&'a [u8], StoreError> {
    match value.split_first() {
        Some((&VERSION_1, body)) => Ok(body),
        Some((version, _)) => Err(damaged(
            key,
            format!("unknown version {version} of this record; if a newer release wrote it, upgrade ratifyd"),
        )),
        None => Err(damaged(key, "the value is empty")),
    }
}

fn decode_v1<T: DeserializeOwned>(key: &[u8], value: &[u8]) -> Result<T, StoreError> {
    decode_exact(key, strip_v1(key, value)?)
}

/// Decodes a postcard record that must use all of `bytes`.
fn decode_exact<T: DeserializeOwned>(key: &[u8], bytes: &[u8]) -> Result<T, StoreError> {
    let (body, rest) = postcard::take_from_bytes(bytes).map_err(|error| damaged(key, error.to_string()))?;
    if rest.is_empty() { Ok(body) } else { Err(damaged(key, format!("{} bytes too many", rest.len()))) }
}

fn parse_name<T: std::str::FromStr<Err: std::fmt::Display>>(key: &[u8], bytes: &[u8]) -> Result<T, StoreError> {
    let text = std::str::from_utf8(bytes).map_err(|error| damaged(key, error.to_string()))?;
    text.parse().map_err(|error| damaged(key, format!("the name {error}")))
}

fn damaged(key: &[u8], problem: impl Into<String>) -> StoreError {
    StoreError::damaged(describe_key(key), problem)
}

/// Formats a key for messages: its kind, name, id and participant. Unparsable bytes are shown in hexadecimal.
pub(crate) fn describe_key(key: &[u8]) -> String {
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
            return number
                .map_or_else(|_| format!("audit 0x{}", hex::encode(rest)), |number| format!("audit {number}"));
        }
        _ => return format!("key 0x{}", hex::encode(key)),
    };
    let (name, suffix) = split_name(rest);
    let mut description = format!("{kind} {}", String::from_utf8_lossy(name));
    if let Some((id, participant)) = suffix.get(1..).and_then(<[u8]>::split_first_chunk::<16>) {
        description.push_str(&format!(" {}", Uuid::from_bytes(*id).hyphenated()));
        if !participant.is_empty() {
            description.push_str(&format!(" {}", String::from_utf8_lossy(participant)));
        }
    } else if !suffix.is_empty() {
        description.push_str(&format!(" 0x{}", hex::encode(suffix)));
    }
    description
}

#[cfg(test)]
#[path = "codec_tests.rs"]
mod tests;
