//! Records: a frame with its lane, as it stands in a file.
//!
//! ```text
//! record  length u32  lane length u16  lane  frame  after u64  CRC-32 u32  length u32    (big-endian)
//! ```
//!
//! The length, of the whole record, stands at both ends: a position is the offset of a record's end, so that the position behind a
//! frame is where the next one begins. `after` is the position of the lane's record before this one.

use bytes::Bytes;
use ratified_topic::{LaneName, Position};

const LENGTH_BYTES: usize = 4;
const LANE_AT: usize = 6;
/// `after`, the checksum and the length.
pub(super) const TRAILER_BYTES: usize = 16;
const LEAST_BYTES: usize = LANE_AT + TRAILER_BYTES;
/// Longest frame.
pub(super) const MAX_FRAME_BYTES: usize = 1024 * 1024;
/// Longest record: no name of a lane is as long.
pub(super) const MAX_RECORD_BYTES: usize = MAX_FRAME_BYTES + 1024;

/// A record that was read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) lane: LaneName,
    pub(super) frame: Bytes,
    /// How long the record is.
    pub(super) encoded_len: usize,
}

pub(super) fn encode(lane: &LaneName, frame: &[u8], after: Option<Position>) -> Vec<u8> {
    let lane = lane.to_string();
    let length = u32::try_from(LEAST_BYTES + lane.len() + frame.len()).unwrap_or(u32::MAX).to_be_bytes();
    let mut bytes = Vec::with_capacity(LEAST_BYTES + lane.len() + frame.len());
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

/// How long the record is that begins or ends with these bytes; `None` if none does.
pub(super) fn decode_length(bytes: &[u8]) -> Option<usize> {
    let (length, _) = bytes.split_first_chunk::<LENGTH_BYTES>()?;
    let length = usize::try_from(u32::from_be_bytes(*length)).ok()?;
    (LEAST_BYTES..=MAX_RECORD_BYTES).contains(&length).then_some(length)
}

/// What stands at the end of a record: how long it is, and the lane's position before it.
pub(super) fn decode_trailer(bytes: &[u8; TRAILER_BYTES]) -> Option<(usize, Option<Position>)> {
    let (after, rest) = bytes.split_first_chunk::<8>()?;
    let length = decode_length(rest.get(LENGTH_BYTES..)?)?;
    let after = Position::new(u64::from_be_bytes(*after));
    Some((length, Some(after).filter(|after| after.as_u64() > 0)))
}

/// The whole record at the beginning of these bytes, if one is.
pub(super) fn decode(bytes: &Bytes) -> Option<Record> {
    let length = decode_length(bytes)?;
    let record = bytes.get(..length)?;
    let (body, end) = record.split_last_chunk::<LENGTH_BYTES>()?;
    let (body, checksum) = body.split_last_chunk::<4>()?;
    if *end != record.get(..LENGTH_BYTES)? || crc32fast::hash(body) != u32::from_be_bytes(*checksum) {
        return None;
    }
    let lane_bytes = usize::from(u16::from_be_bytes(body.get(LENGTH_BYTES..LANE_AT)?.try_into().ok()?));
    let frame_at = LANE_AT + lane_bytes;
    let lane = std::str::from_utf8(body.get(LANE_AT..frame_at)?).ok()?.parse().ok()?;
    let frame_end = length - TRAILER_BYTES;
    (frame_at <= frame_end).then(|| Record { lane, frame: bytes.slice(frame_at..frame_end), encoded_len: length })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_is_written_as_ever_and_read_back_from_both_ends() {
        let lane = LaneName::Client("a".parse().unwrap());
        let bytes = Bytes::from(encode(&lane, b"frame", Some(Position::new(258))));
        let golden = b"\0\0\0\x1e\0\x03l.aframe\0\0\0\0\0\0\x01\x02";
        assert_eq!((&bytes[..golden.len()], &bytes[26..]), (&golden[..], &b"\0\0\0\x1e"[..]));
        assert_eq!(decode(&bytes), Some(Record { lane, frame: Bytes::from_static(b"frame"), encoded_len: 30 }));
        assert_eq!(decode_trailer(bytes[14..].try_into().unwrap()), Some((30, Some(Position::new(258)))));
    }

    #[test]
    fn a_record_that_is_cut_or_changed_is_none() {
        let bytes = encode(&LaneName::Consumer("a".parse().unwrap()), b"frame", None);
        for length in 0..bytes.len() {
            assert_eq!(decode(&Bytes::from(bytes[..length].to_vec())), None, "{length}");
        }
        for place in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[place] ^= 1;
            assert_eq!(decode(&changed.into()), None, "{place}");
        }
    }
}
