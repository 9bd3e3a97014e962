//! The format of a segment file's records. A record holds one frame and the name of its lane.
//!
//! ```text
//! record  length u32  lane length u16  lane  frame  after u64  CRC-32 u32  length u32    (big-endian)
//! ```
//!
//! A frame's position is the offset of its record's *end*, which is also where the next record begins. The length of
//! the whole record is stored at both ends, so that it can be read from either one. `after` is the position of the
//! lane's previous record, or 0 for its first.

use bytes::Bytes;
use ratified_topic_core::{LaneName, Position};

const LENGTH_BYTES: usize = 4;
/// The lane name follows the two length fields.
const LANE_OFFSET: usize = 6;
/// The size of `after`, the checksum and the second length.
pub(super) const TRAILER_BYTES: usize = 16;
/// The size of a record without its lane name and frame.
const OVERHEAD_BYTES: usize = LANE_OFFSET + TRAILER_BYTES;
pub(super) const MAX_FRAME_BYTES: usize = 1024 * 1024;
/// The margin covers the overhead and the longest lane name.
pub(super) const MAX_RECORD_BYTES: usize = MAX_FRAME_BYTES + 1024;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) lane: LaneName,
    pub(super) frame: Bytes,
    /// The size of the whole record in the file.
    pub(super) encoded_len: usize,
}

pub(super) fn encode(lane: &LaneName, frame: &[u8], after: Option<Position>) -> Vec<u8> {
    let lane = lane.to_string();
    let length = u32::try_from(OVERHEAD_BYTES + lane.len() + frame.len()).unwrap_or(u32::MAX).to_be_bytes();
    let mut bytes = Vec::with_capacity(OVERHEAD_BYTES + lane.len() + frame.len());
    bytes.extend_from_slice(&length);
    bytes.extend_from_slice(&u16::try_from(lane.len()).unwrap_or(u16::MAX).to_be_bytes());
    bytes.extend_from_slice(lane.as_bytes());
    bytes.extend_from_slice(frame);
    bytes.extend_from_slice(&after.map_or(0, Position::as_u64).to_be_bytes());
    let checksum = crc32fast::hash(&bytes);
    bytes.extend_from_slice(&checksum.to_be_bytes());
    bytes.extend_from_slice(&length);
    bytes
}

/// Decodes the length field at the start of `bytes`. Returns `None` if no record can have that length.
pub(super) fn decode_length(bytes: &[u8]) -> Option<usize> {
    let (length, _) = bytes.split_first_chunk::<LENGTH_BYTES>()?;
    let length = usize::try_from(u32::from_be_bytes(*length)).ok()?;
    (OVERHEAD_BYTES..=MAX_RECORD_BYTES).contains(&length).then_some(length)
}

/// Decodes the end of a record into the record's length and the position of the lane's previous record.
pub(super) fn decode_trailer(bytes: &[u8; TRAILER_BYTES]) -> Option<(usize, Option<Position>)> {
    let (after, rest) = bytes.split_first_chunk::<8>()?;
    // Skip the checksum, which has the same size as a length field.
    let length = decode_length(rest.get(LENGTH_BYTES..)?)?;
    let after = Position::new(u64::from_be_bytes(*after));
    Some((length, Some(after).filter(|after| after.as_u64() > 0)))
}

/// Decodes the record at the start of `bytes`. Returns `None` if it is incomplete or damaged.
pub(super) fn decode(bytes: &Bytes) -> Option<Record> {
    let length = decode_length(bytes)?;
    let record = bytes.get(..length)?;
    let (body, trailing_length) = record.split_last_chunk::<LENGTH_BYTES>()?;
    let (body, checksum) = body.split_last_chunk::<4>()?;
    if *trailing_length != record.get(..LENGTH_BYTES)? || crc32fast::hash(body) != u32::from_be_bytes(*checksum) {
        return None;
    }
    let lane_bytes = usize::from(u16::from_be_bytes(body.get(LENGTH_BYTES..LANE_OFFSET)?.try_into().ok()?));
    let frame_start = LANE_OFFSET + lane_bytes;
    let lane = std::str::from_utf8(body.get(LANE_OFFSET..frame_start)?).ok()?.parse().ok()?;
    let frame_end = length - TRAILER_BYTES;
    (frame_start <= frame_end).then(|| Record { lane, frame: bytes.slice(frame_start..frame_end), encoded_len: length })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_keeps_its_stored_format_and_decodes_from_both_ends() {
        let lane = LaneName::Client("a".parse().unwrap());
        let bytes = Bytes::from(encode(&lane, b"frame", Some(Position::new(258))));
        // The length (30), the lane's length (3), the lane `l.a`, the frame, and `after` (258). The checksum follows.
        let golden = b"\0\0\0\x1e\0\x03l.aframe\0\0\0\0\0\0\x01\x02";
        // The checksum takes bytes 22 to 25, and the length is repeated from byte 26. The trailer starts at byte 14.
        assert_eq!((&bytes[..golden.len()], &bytes[26..]), (&golden[..], &b"\0\0\0\x1e"[..]));
        assert_eq!(decode(&bytes), Some(Record { lane, frame: Bytes::from_static(b"frame"), encoded_len: 30 }));
        assert_eq!(decode_trailer(bytes[14..].try_into().unwrap()), Some((30, Some(Position::new(258)))));
    }

    #[test]
    fn a_truncated_or_changed_record_does_not_decode() {
        let bytes = encode(&LaneName::Consumer("a".parse().unwrap()), b"frame", None);
        for length in 0..bytes.len() {
            assert_eq!(decode(&Bytes::from(bytes[..length].to_vec())), None, "{length}");
        }
        for index in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[index] ^= 1;
            assert_eq!(decode(&changed.into()), None, "{index}");
        }
    }
}
