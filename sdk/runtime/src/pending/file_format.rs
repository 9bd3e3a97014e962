//! The format of the pending file, a client's append-only log of unfinished transaction ids. The file is a header and a
//! sequence of records. Numbers are little-endian.
//!
//! ```text
//! header   "RATIFPND", version u8 = 2, syncedLength u64, nameLength u8, client name, crc32 of all before
//! record   length u32, length with all bits inverted u32, crc32 of length and body, body
//! body     syncedLength u64, kind u8, content
//!
//! kind                   content
//! 2 BEGIN                transaction id (16 bytes)
//! 3 HANDLE               transaction id, then the bytes with which a sink finds the transaction's staged data
//! 4 REMOVE               transaction id
//! 5 STORE                the identity of the coordinator's database as text, so that a later run notices a rollback
//! 6 BEGIN_AT_LEAST_ONCE  the id of an at-least-once transaction, which the coordinator never sees
//! ```
//!
//! `syncedLength` is how much of the file was known to be on disk when the header or record was written. A crash can
//! only tear data that was not synced. An invalid record is therefore corruption if any `syncedLength` reaches past its
//! start. Otherwise it begins a torn tail, which is discarded.
//!
//! Version 1 has kind 1 instead of kind 5. Its content is the database's UUID (16 bytes) and the number of times it was
//! started (u64). Loading such a file converts it to version 2.

use ratified_protocol::{ClientName, StoreId, TxnId};
use uuid::Uuid;

use super::Change;
use crate::store_identity::StoreIdentity;

const MAGIC: &[u8; 8] = b"RATIFPND";
const VERSION: u8 = 2;
const OLDEST_VERSION: u8 = 1;
const RECORD_HEAD_BYTES: usize = 12;
/// The maximum size of a record's body: a handle of 64 KiB and the other fields.
const MAX_BODY_BYTES: usize = 64 * 1024 + 64;

const KIND_STORE_V1: u8 = 1;
const KIND_BEGIN: u8 = 2;
const KIND_HANDLE: u8 = 3;
const KIND_REMOVE: u8 = 4;
const KIND_STORE: u8 = 5;
const KIND_BEGIN_AT_LEAST_ONCE: u8 = 6;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum DecodeError {
    /// The file is corrupt: the byte offset, and a description.
    Damaged(usize, &'static str),
    Version(u8),
    /// The header is valid, but belongs to this other client.
    OtherClient(ClientName),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct DecodedFile {
    pub(super) changes: Vec<Change>,
    /// The length of the valid prefix. Any bytes after it are a torn tail.
    pub(super) valid_length: usize,
    /// Whether the file must be converted to the current version before a record is appended.
    pub(super) is_old_version: bool,
}

struct Header {
    version: u8,
    synced_length: u64,
    /// The header's size, which is the offset of the first record.
    length: usize,
}

/// Encodes a complete file. Its header marks all of it as synced, so the caller must sync it before renaming it into
/// place.
pub(super) fn encode_file(client: &ClientName, changes: impl Iterator<Item = Change>) -> Vec<u8> {
    let mut records = Vec::new();
    let header_length = encode_header(VERSION, client, 0).len();
    for change in changes {
        let synced_length = (header_length + records.len()) as u64;
        records.extend(encode_record(synced_length, &change));
    }
    let mut file = encode_header(VERSION, client, (header_length + records.len()) as u64);
    file.extend(records);
    file
}

fn encode_header(version: u8, client: &ClientName, synced_length: u64) -> Vec<u8> {
    let name = client.as_str().as_bytes();
    let mut bytes = MAGIC.to_vec();
    bytes.push(version);
    bytes.extend(synced_length.to_le_bytes());
    // A client name has at most 200 bytes.
    bytes.push(u8::try_from(name.len()).unwrap_or(u8::MAX));
    bytes.extend(name);
    bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
    bytes
}

pub(super) fn encode_record(synced_length: u64, change: &Change) -> Vec<u8> {
    let mut body = synced_length.to_le_bytes().to_vec();
    match change {
        Change::Store(store) => {
            body.push(KIND_STORE);
            body.extend(store.to_string().into_bytes());
        }
        Change::Begin(id) => push_kind_and_id(&mut body, KIND_BEGIN, *id),
        Change::BeginAtLeastOnce(id) => push_kind_and_id(&mut body, KIND_BEGIN_AT_LEAST_ONCE, *id),
        Change::Handle(id, handle) => {
            push_kind_and_id(&mut body, KIND_HANDLE, *id);
            body.extend(handle);
        }
        Change::Remove(id) => push_kind_and_id(&mut body, KIND_REMOVE, *id),
    }
    let length = u32::try_from(body.len()).unwrap_or(u32::MAX);
    let mut record = length.to_le_bytes().to_vec();
    record.extend((!length).to_le_bytes());
    record.extend(checksum(length, &body).to_le_bytes());
    record.extend(body);
    record
}

fn push_kind_and_id(body: &mut Vec<u8>, kind: u8, id: TxnId) {
    body.push(kind);
    body.extend(id.as_bytes());
}

fn checksum(length: u32, body: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&length.to_le_bytes());
    hasher.update(body);
    hasher.finalize()
}

pub(super) fn decode_file(bytes: &[u8], client: &ClientName) -> Result<DecodedFile, DecodeError> {
    let header = decode_header(bytes, client)?;
    let is_old_version = header.version < VERSION;
    let mut changes = Vec::new();
    let mut offset = header.length;
    while offset < bytes.len() {
        let Some((body, end)) = record_at(bytes, offset) else {
            if was_synced(bytes, &header, offset) {
                return Err(DecodeError::Damaged(offset, "a synced record is corrupt"));
            }
            return Ok(DecodedFile { changes, valid_length: offset, is_old_version });
        };
        changes.push(decode_body(body).ok_or(DecodeError::Damaged(offset, "unknown record type"))?);
        offset = end;
    }
    if (offset as u64) < header.synced_length {
        return Err(DecodeError::Damaged(offset, "the file is truncated"));
    }
    Ok(DecodedFile { changes, valid_length: offset, is_old_version })
}

/// Validates the header by encoding the expected one, and comparing the bytes.
fn decode_header(bytes: &[u8], client: &ClientName) -> Result<Header, DecodeError> {
    let version_offset = MAGIC.len();
    let version = match (bytes.get(..version_offset), bytes.get(version_offset)) {
        (Some(magic), Some(version)) if magic == MAGIC => *version,
        _ => return Err(DecodeError::Damaged(0, "invalid pending file header")),
    };
    if !(OLDEST_VERSION..=VERSION).contains(&version) {
        return Err(DecodeError::Version(version));
    }
    let synced_length_offset = version_offset + 1;
    let synced_length = u64_at(bytes, synced_length_offset).unwrap_or_default();
    let expected = encode_header(version, client, synced_length);
    if bytes.starts_with(&expected) {
        return Ok(Header { version, synced_length, length: expected.len() });
    }
    match client_name_at(bytes, synced_length_offset + 8) {
        Some(owner) if bytes.starts_with(&encode_header(version, &owner, synced_length)) => {
            Err(DecodeError::OtherClient(owner))
        }
        _ => Err(DecodeError::Damaged(synced_length_offset, "the header is corrupt")),
    }
}

fn client_name_at(bytes: &[u8], offset: usize) -> Option<ClientName> {
    let length = usize::from(*bytes.get(offset)?);
    let name = bytes.get(offset + 1..offset + 1 + length)?;
    std::str::from_utf8(name).ok()?.parse().ok()
}

fn u64_at(bytes: &[u8], offset: usize) -> Option<u64> {
    Some(u64::from_le_bytes(bytes.get(offset..offset + 8)?.try_into().ok()?))
}

fn u32_at(bytes: &[u8], offset: usize) -> Option<u32> {
    Some(u32::from_le_bytes(bytes.get(offset..offset + 4)?.try_into().ok()?))
}

/// Returns the body of the record at `offset` and the offset of its end, or `None` if it is incomplete or invalid.
fn record_at(bytes: &[u8], offset: usize) -> Option<(&[u8], usize)> {
    let length = u32_at(bytes, offset)?;
    let start = offset + RECORD_HEAD_BYTES;
    let end = start + length as usize;
    if u32_at(bytes, offset + 4)? != !length || length as usize > MAX_BODY_BYTES {
        return None;
    }
    let body = bytes.get(start..end)?;
    (u32_at(bytes, offset + 8)? == checksum(length, body)).then_some((body, end))
}

fn decode_body(body: &[u8]) -> Option<Change> {
    let kind = *body.get(8)?;
    let content = body.get(9..)?;
    let id = || TxnId::from_bytes(content.get(..16)?.try_into().ok()?).ok();
    let has_only_id = content.len() == 16;
    match kind {
        KIND_STORE_V1 if content.len() == 24 => {
            let cluster_id = Uuid::from_bytes(content.get(..16)?.try_into().ok()?);
            Some(Change::Store(StoreId::new(cluster_id, u64_at(content, 16)?).into()))
        }
        KIND_STORE => Some(Change::Store(std::str::from_utf8(content).ok()?.parse::<StoreIdentity>().ok()?)),
        KIND_BEGIN if has_only_id => Some(Change::Begin(id()?)),
        KIND_HANDLE => Some(Change::Handle(id()?, content.get(16..)?.to_vec())),
        KIND_REMOVE if has_only_id => Some(Change::Remove(id()?)),
        KIND_BEGIN_AT_LEAST_ONCE if has_only_id => Some(Change::BeginAtLeastOnce(id()?)),
        _ => None,
    }
}

/// Returns whether the header or a later record proves that the invalid record at `offset` had been synced.
fn was_synced(bytes: &[u8], header: &Header, offset: usize) -> bool {
    let covers_record = |synced_length: u64| synced_length > offset as u64;
    if covers_record(header.synced_length) {
        return true;
    }
    // The invalid record's length cannot be trusted, so every later offset is tried as the start of a record.
    let later_records = (offset + 1..bytes.len()).filter_map(|start| record_at(bytes, start));
    later_records.filter_map(|(body, _)| u64_at(body, 0)).any(covers_record)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client() -> ClientName {
        "job.0".parse().unwrap()
    }

    fn id(last: u8) -> TxnId {
        TxnId::from_bytes([1, 2, 3, 4, 5, 6, 0x70, 8, 0x90, 10, 11, 12, 13, 14, 15, last]).unwrap()
    }

    fn store() -> StoreIdentity {
        // The database's UUID, the number of its starts, and the random nonce of the latest start.
        "09090909-0909-0909-0909-090909090909.3.6ba7b8109dad41d180b400c04fd430c8".parse().unwrap()
    }

    fn changes() -> Vec<Change> {
        vec![
            Change::Store(store()),
            Change::Begin(id(1)),
            Change::Handle(id(1), b"here".to_vec()),
            Change::Remove(id(1)),
            Change::Begin(id(2)),
            Change::BeginAtLeastOnce(id(3)),
        ]
    }

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|b| format!("{b:02x}")).collect()
    }

    #[test]
    fn encoding_matches_the_golden_bytes() {
        let file = encode_file(&client(), [Change::Store(store()), Change::Begin(id(1))].into_iter());
        assert_eq!(hex(&file[..27]), GOLDEN_HEAD);
        // The header has 27 bytes. The STORE record has 92: a head of 12, `syncedLength` and kind, and 71 of text.
        let store_end = 27 + 92;
        // Length 80 (50000000), inverted (afffffff), crc32 (eb99e373), `syncedLength` 27 (1b00..), kind 5.
        assert_eq!(hex(&file[27..48]), "50000000afffffffeb99e3731b0000000000000005");
        assert_eq!(file[48..store_end], *store().to_string().as_bytes());
        assert_eq!(hex(&file[store_end..]), GOLDEN_BEGIN);
        assert_eq!(hex(&encode_record(7, &Change::Handle(id(1), b"here".to_vec()))), GOLDEN_HANDLE);
        assert_eq!(hex(&encode_record(7, &Change::Remove(id(1)))), GOLDEN_REMOVE);
    }

    /// "RATIFPND", version 2, `syncedLength` 156 (9c00..), name length 5, "job.0" (6a6f622e30), crc32.
    const GOLDEN_HEAD: &str = "5241544946504e44029c00000000000000056a6f622e303819b265";
    /// Length 25 (19000000), inverted, crc32 (ec1022a2), `syncedLength` 119 (7700..), kind 2, `id(1)` (0102..01).
    const GOLDEN_BEGIN: &str = "19000000e6ffffffec1022a27700000000000000020102030405067008900a0b0c0d0e0f01";
    /// A complete file of version 1, with a store record and a begin record.
    const VERSION_1_FILE: &str = concat!(
        // The header: version 1, `syncedLength` 109 (6d00..).
        "5241544946504e44016d00000000000000056a6f622e3090cedc80",
        // Length 33, inverted, crc32, `syncedLength` 27, kind 1, the UUID (0909..09), 3 starts.
        "21000000deffffff54d417f21b0000000000000001090909090909090909090909090909090300000000000000",
        // Length 25, inverted, crc32, `syncedLength` 72, kind 2, `id(1)`.
        "19000000e6ffffff411640a84800000000000000020102030405067008900a0b0c0d0e0f01"
    );

    #[test]
    fn a_file_of_version_1_is_read() {
        let file: Vec<u8> = (0..VERSION_1_FILE.len())
            .step_by(2)
            .map(|at| u8::from_str_radix(&VERSION_1_FILE[at..at + 2], 16).unwrap())
            .collect();
        let store: StoreIdentity = "09090909-0909-0909-0909-090909090909.3".parse().unwrap();
        let changes = vec![Change::Store(store), Change::Begin(id(1))];
        assert_eq!(
            decode_file(&file, &client()),
            Ok(DecodedFile { changes, valid_length: file.len(), is_old_version: true })
        );
    }

    /// Length 29 (1d000000), inverted, crc32 (473177cc), `syncedLength` 7, kind 3, `id(1)`, "here" (68657265).
    const GOLDEN_HANDLE: &str = "1d000000e2ffffff473177cc0700000000000000030102030405067008900a0b0c0d0e0f0168657265";
    /// Length 25 (19000000), inverted, crc32 (af550256), `syncedLength` 7, kind 4, `id(1)`.
    const GOLDEN_REMOVE: &str = "19000000e6ffffffaf5502560700000000000000040102030405067008900a0b0c0d0e0f01";

    #[test]
    fn every_kind_of_record_round_trips() {
        let file = encode_file(&client(), changes().into_iter());
        assert_eq!(
            decode_file(&file, &client()),
            Ok(DecodedFile { changes: changes(), valid_length: file.len(), is_old_version: false })
        );
    }

    #[test]
    fn any_flipped_bit_in_synced_data_is_detected() {
        let file = encode_file(&client(), changes().into_iter());
        // `at` counts bits. Byte 8 is the version.
        for at in 0..file.len() * 8 {
            let mut damaged = file.clone();
            damaged[at / 8] ^= 1 << (at % 8);
            let error = decode_file(&damaged, &client()).unwrap_err();
            match error {
                DecodeError::Damaged(offset, _) => assert!(offset <= at / 8, "{offset} {at}"),
                DecodeError::Version(_) => assert_eq!(at / 8, 8),
                DecodeError::OtherClient(owner) => panic!("{owner}"),
            }
        }
    }

    #[test]
    fn truncation_is_an_error_only_within_synced_data() {
        let mut file = encode_file(&client(), changes().into_iter());
        let durable = file.len();
        file.extend(encode_record(durable as u64, &Change::Begin(id(3))));
        for length in 0..file.len() {
            let decoded = decode_file(&file[..length], &client());
            if length < durable {
                assert!(matches!(decoded, Err(DecodeError::Damaged(..))), "{length}");
            } else {
                assert_eq!(
                    decoded,
                    Ok(DecodedFile { changes: changes(), valid_length: durable, is_old_version: false }),
                    "{length}"
                );
            }
        }
    }

    #[test]
    fn later_records_distinguish_damage_from_a_torn_tail() {
        let mut file = encode_file(&client(), changes().into_iter());
        // Append two records without a sync, at the offsets `unsynced` and `begun`.
        let durable = file.len() as u64;
        let unsynced = file.len();
        file.extend(encode_record(durable, &Change::Remove(id(2))));
        let begun = file.len();
        file.extend(encode_record(durable, &Change::Begin(id(3))));
        let synced = file.len() as u64;

        // Corrupt the kind (byte 20) of the first. Nothing proves that it was synced, so it begins a torn tail.
        let mut torn = file.clone();
        torn[unsynced + 20] ^= 1;
        assert_eq!(
            decode_file(&torn, &client()),
            Ok(DecodedFile { changes: changes(), valid_length: unsynced, is_old_version: false })
        );

        // A third record proves that both were synced, so a flipped bit in either is now damage.
        file.extend(encode_record(synced, &Change::Begin(id(4))));
        for at in [unsynced + 20, begun + 20] {
            let mut damaged = file.clone();
            damaged[at] ^= 1;
            assert!(matches!(decode_file(&damaged, &client()), Err(DecodeError::Damaged(..))), "{at}");
        }
    }

    #[test]
    fn unknown_version_and_another_client_are_rejected() {
        let mut file = encode_file(&client(), changes().into_iter());
        let other = "job.1".parse().unwrap();
        assert_eq!(decode_file(&file, &other), Err(DecodeError::OtherClient(client())));
        file[8] = 3;
        assert_eq!(decode_file(&file, &client()), Err(DecodeError::Version(3)));
    }
}
