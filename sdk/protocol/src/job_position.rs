//! Extracts a job's source position (such as Kafka offsets) from the payload of its commit, as text for operators.
//!
//! A job stores a binary *payload* with each commit, from which it recovers after a crash. The coordinator otherwise
//! treats payloads as opaque, and none of its rules depends on the result. The runtime defines the format in
//! `commit/formats/payload.rs` and `connector/position/`. A payload in any other format has no position.
//!
//! A payload starts with these fields, in order. Each of the last three begins with its length as a little-endian u32.
//!
//! ```text
//! version   u8
//! kind      u8: which of the handle and the position are present
//! slot      u32: the index of the worker that began the transaction (skipped here)
//! sink      only in version 2, a direct commit: the name of the sink whose own commit decides the transaction
//! handle    optional: identifies the sink's staged data (skipped here)
//! position  see below
//! ```
//!
//! The first byte of a position is its own version, which determines the rest:
//!
//! ```text
//! 1         JSON text
//! 2         a binary value: a tag byte (see `tag`), then the data of that tag
//! 3 and 4   a description that the source has formatted for operators, then a nested position; each has a u32 length
//! ```

use std::fmt::Write as _;

/// The length at which the text is truncated. It also bounds the work and the recursion depth, because each nested or
/// further value adds to the text.
const MAX_TEXT_BYTES: usize = 256;

/// The size of a payload's version, kind and slot.
const PAYLOAD_HEADER_BYTES: usize = 6;
const PAYLOAD_VERSION: u8 = 1;
const PAYLOAD_VERSION_DIRECT_COMMIT: u8 = 2;
const KIND_HANDLE_AND_POSITION: u8 = 2;
const KIND_POSITION_ONLY: u8 = 3;

const POSITION_JSON: u8 = 1;
const POSITION_BINARY: u8 = 2;
const POSITION_DESCRIBED: u8 = 3;
const POSITION_DESCRIBED_WITH_COUNTS: u8 = 4;

/// The first byte of a binary value. These match the runtime's `connector/position/tag.rs`.
mod tag {
    pub(super) const UNIT: u8 = 0;
    pub(super) const FALSE: u8 = 1;
    pub(super) const TRUE: u8 = 2;
    pub(super) const UNSIGNED: u8 = 3;
    pub(super) const SIGNED: u8 = 4;
    pub(super) const U128: u8 = 5;
    pub(super) const I128: u8 = 6;
    pub(super) const F32: u8 = 7;
    pub(super) const F64: u8 = 8;
    pub(super) const CHAR: u8 = 9;
    pub(super) const TEXT: u8 = 10;
    pub(super) const BYTES: u8 = 11;
    pub(super) const NONE: u8 = 12;
    pub(super) const SOME: u8 = 13;
    pub(super) const SEQUENCE: u8 = 14;
    pub(super) const MAP: u8 = 15;
    /// Ends a sequence or a map.
    pub(super) const END: u8 = 16;
}

/// Returns the source position in a job's commit payload, as text of about 256 bytes at most. Returns `None` if the
/// payload has no position, or an unknown format.
pub fn describe_position(payload: &[u8]) -> Option<String> {
    let (&[version, kind, ..], rest) = payload.split_first_chunk::<PAYLOAD_HEADER_BYTES>()?;
    let is_known_version = matches!(version, PAYLOAD_VERSION | PAYLOAD_VERSION_DIRECT_COMMIT);
    let has_position = matches!(kind, KIND_HANDLE_AND_POSITION | KIND_POSITION_ONLY);
    if !is_known_version || !has_position {
        return None;
    }
    let mut fields = Reader(rest);
    if version == PAYLOAD_VERSION_DIRECT_COMMIT {
        let _deciding_sink = fields.length_prefixed()?;
    }
    if kind == KIND_HANDLE_AND_POSITION {
        let _handle = fields.length_prefixed()?;
    }
    let (&position_version, position) = fields.length_prefixed()?.split_first()?;
    let mut text = String::new();
    match position_version {
        POSITION_JSON => push_text(&mut text, position),
        POSITION_BINARY => Reader(position).render_value(&mut text)?,
        POSITION_DESCRIBED | POSITION_DESCRIBED_WITH_COUNTS => {
            let mut parts = Reader(position);
            let description = parts.length_prefixed()?;
            // Without a description, render the nested position, which must be a binary one.
            if description.is_empty() {
                let value = parts.length_prefixed()?.strip_prefix(&[POSITION_BINARY])?;
                Reader(value).render_value(&mut text)?;
            } else {
                push_text(&mut text, description);
            }
        }
        _ => return None,
    }
    if text.len() > MAX_TEXT_BYTES {
        // `truncate` would panic inside a multi-byte character.
        while text.len() > MAX_TEXT_BYTES {
            text.pop();
        }
        text.push_str("...");
    }
    Some(text)
}

/// Returns the name of the deciding sink if the payload is that of a direct commit, and otherwise `None`. In a direct
/// commit, that sink's own commit decides the transaction, and the coordinator records the outcome afterwards.
pub fn deciding_sink(payload: &[u8]) -> Option<&str> {
    let (&[version, kind, ..], rest) = payload.split_first_chunk::<PAYLOAD_HEADER_BYTES>()?;
    if version != PAYLOAD_VERSION_DIRECT_COMMIT || kind != KIND_HANDLE_AND_POSITION {
        return None;
    }
    let mut fields = Reader(rest);
    let name = fields.length_prefixed()?;
    // A payload that lacks the other two fields is not a direct commit's.
    let _handle = fields.length_prefixed()?;
    let _position = fields.length_prefixed()?;
    str::from_utf8(name).ok()
}

/// Appends `bytes` as text. It keeps one byte more than the limit, so that `describe_position` marks the truncation.
fn push_text(text: &mut String, bytes: &[u8]) {
    let kept = bytes.get(..=MAX_TEXT_BYTES).unwrap_or(bytes);
    text.push_str(&String::from_utf8_lossy(kept));
}

/// The unread input. Each method returns `None` if the input is truncated or malformed.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, length: u64) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(usize::try_from(length).ok()?)?;
        self.0 = rest;
        Some(taken)
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.take(N as u64)?.try_into().ok()
    }

    fn length_prefixed(&mut self) -> Option<&'a [u8]> {
        let length = u32::from_le_bytes(self.array()?);
        self.take(length.into())
    }

    fn varint_prefixed(&mut self) -> Option<&'a [u8]> {
        let length = self.varint()?;
        self.take(length)
    }

    /// Reads an unsigned LEB128 integer.
    fn varint(&mut self) -> Option<u64> {
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let [byte] = self.array()?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(number);
            }
        }
        None
    }

    /// Reads a zigzag-encoded signed integer.
    fn signed_varint(&mut self) -> Option<i64> {
        let zigzag = self.varint()?;
        Some((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed())
    }

    fn render_value(&mut self, text: &mut String) -> Option<()> {
        // `Some(x)` is rendered as `x`. So skip up to 8 `SOME` tags; a ninth is rejected below as unknown.
        // They need a limit of their own, because they add no text and `MAX_TEXT_BYTES` does not bound them.
        let some_tags = self.0.iter().take(8).take_while(|byte| **byte == tag::SOME).count();
        self.take(some_tags as u64)?;
        let [value_tag] = self.array()?;
        let written = match value_tag {
            tag::UNIT | tag::NONE => write!(text, "null"),
            tag::FALSE | tag::TRUE => write!(text, "{}", value_tag == tag::TRUE),
            tag::UNSIGNED => write!(text, "{}", self.varint()?),
            tag::SIGNED => write!(text, "{}", self.signed_varint()?),
            tag::U128 => write!(text, "{}", u128::from_le_bytes(self.array()?)),
            tag::I128 => write!(text, "{}", i128::from_le_bytes(self.array()?)),
            tag::F32 => write!(text, "{:?}", f32::from_le_bytes(self.array()?)),
            tag::F64 => write!(text, "{:?}", f64::from_le_bytes(self.array()?)),
            tag::CHAR => write!(text, "{}", char::from_u32(self.varint()?.try_into().ok()?)?),
            tag::TEXT => {
                push_text(text, self.varint_prefixed()?);
                Ok(())
            }
            tag::BYTES => {
                let bytes = self.varint_prefixed()?;
                write!(text, "{}", hex::encode(bytes.get(..MAX_TEXT_BYTES).unwrap_or(bytes)))
            }
            tag::SEQUENCE => return self.render_elements(text, ['[', ']'], [", ", ", "]),
            tag::MAP => return self.render_elements(text, ['{', '}'], [": ", ", "]),
            _ => return None,
        };
        written.ok()
    }

    /// Renders the values up to the next `END` tag between `open` and `close`. The two `separators` alternate, because
    /// a map is stored as key, value, key, value. A map uses a colon and then a comma, which gives `{a: 1, b: 2}`.
    fn render_elements(&mut self, text: &mut String, [open, close]: [char; 2], separators: [&str; 2]) -> Option<()> {
        text.push(open);
        for separator in std::iter::once("").chain(separators.into_iter().cycle()) {
            if text.len() > MAX_TEXT_BYTES {
                // The rest would be truncated anyway.
                return Some(());
            }
            if self.0.first() == Some(&tag::END) {
                break;
            }
            text.push_str(separator);
            self.render_value(text)?;
        }
        text.push(close);
        let _end_tag = self.take(1)?;
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a version 1 payload with the handle `7` and this position.
    fn payload(position: &[u8]) -> Vec<u8> {
        let length = u32::try_from(position.len()).unwrap().to_le_bytes();
        // Version 1, kind 2 (handle and position), slot 0 in four bytes, the handle's length 1 in four bytes, and `7`.
        [b"\x01\x02\0\0\0\0\x01\0\0\x007", &length[..], position].concat()
    }

    #[test]
    fn every_position_version_is_rendered_and_other_payloads_are_not() {
        let positions: [(&[u8], _); 4] = [
            // Version 1, then JSON.
            (b"\x01[7]", "[7]"),
            // Version 2, then MAP, TEXT of 2 bytes `at`, SEQUENCE, UNSIGNED with the varint 300 (ac 02), SOME, SIGNED
            // with the zigzag code of -2 (03), END, END.
            (b"\x02\x0f\x0a\x02at\x0e\x03\xac\x02\x0d\x04\x03\x10\x10", "{at: [300, -2]}"),
            // Version 3, a description of 6 bytes, and a nested position of 3 bytes: version 2, UNSIGNED, 7.
            (b"\x03\x06\0\0\0line 7\x03\0\0\0\x02\x03\x07", "line 7"),
            // Version 4, an empty description, and the same nested position.
            (b"\x04\0\0\0\0\x03\0\0\0\x02\x03\x07", "7"),
        ];
        for (position, text) in positions {
            let payload = payload(position);
            assert_eq!(describe_position(&payload).as_deref(), Some(text));
            // Every truncated form of the payload is rejected.
            assert!((0..payload.len()).all(|length| describe_position(&payload[..length]).is_none()));
        }
        assert_eq!(describe_position(&payload(b"\x05new")), None);
    }

    #[test]
    fn deep_nesting_is_truncated() {
        // A binary position (version 2) that opens 60,000 nested sequences (tag 14).
        let nested = [vec![2], vec![14; 60_000]].concat();
        assert_eq!(describe_position(&payload(&nested)), Some("[".repeat(256) + "..."));
    }
}
