//! Renders the source position in a job's commit payload for operators. No rule depends on the result.
//!
//! The SDK defines these formats. Any other payload has no position.

use std::fmt::Write as _;

/// Also bounds the work and the recursion, since every value adds to the text.
const MAX_TEXT_BYTES: usize = 256;
const SOME: u8 = 13;
const END: u8 = 16;

/// The position in a payload that a job committed, as text of about 256 bytes at most.
pub fn describe_position(payload: &[u8]) -> Option<String> {
    let (&[version @ (1 | 2), kind @ (2 | 3), ..], rest) = payload.split_first_chunk::<6>()? else { return None };
    let mut envelope = Reader(rest);
    if version == 2 {
        envelope.counted()?;
    }
    if kind == 2 {
        envelope.counted()?;
    }
    let mut text = String::new();
    match envelope.counted()?.split_first()? {
        (1, json) => push_text(&mut text, json),
        (2, value) => Reader(value).value(&mut text)?,
        (3 | 4, parts) => {
            let mut parts = Reader(parts);
            match parts.counted()? {
                [] => Reader(parts.counted()?.strip_prefix(&[2])?).value(&mut text)?,
                description => push_text(&mut text, description),
            }
        }
        _ => return None,
    }
    if text.len() > MAX_TEXT_BYTES {
        while text.len() > MAX_TEXT_BYTES {
            text.pop();
        }
        text.push_str("...");
    }
    Some(text)
}

/// The name of the sink that decides a job's transaction by committing directly. `None` for any other payload.
pub fn deciding_sink(payload: &[u8]) -> Option<&str> {
    let (&[2, 2, ..], rest) = payload.split_first_chunk::<6>()? else { return None };
    let mut envelope = Reader(rest);
    let (name, _handle, _position) = (envelope.counted()?, envelope.counted()?, envelope.counted()?);
    str::from_utf8(name).ok()
}

fn push_text(text: &mut String, bytes: &[u8]) {
    text.push_str(&String::from_utf8_lossy(bytes.get(..=MAX_TEXT_BYTES).unwrap_or(bytes)));
}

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

    fn counted(&mut self) -> Option<&'a [u8]> {
        let length = u32::from_le_bytes(self.array()?);
        self.take(length.into())
    }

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

    fn value(&mut self, text: &mut String) -> Option<()> {
        let wrappers = self.0.iter().take(8).take_while(|tag| **tag == SOME).count();
        self.take(wrappers as u64)?;
        let [tag] = self.array()?;
        let written = match tag {
            0 | 12 => write!(text, "null"),
            1 | 2 => write!(text, "{}", tag == 2),
            3 => write!(text, "{}", self.varint()?),
            4 => write!(text, "{}", self.varint().map(|n| (n >> 1).cast_signed() ^ -(n & 1).cast_signed())?),
            5 => write!(text, "{}", u128::from_le_bytes(self.array()?)),
            6 => write!(text, "{}", i128::from_le_bytes(self.array()?)),
            7 => write!(text, "{:?}", f32::from_le_bytes(self.array()?)),
            8 => write!(text, "{:?}", f64::from_le_bytes(self.array()?)),
            9 => write!(text, "{}", char::from_u32(self.varint()?.try_into().ok()?)?),
            10 => return self.varint().and_then(|length| self.take(length)).map(|bytes| push_text(text, bytes)),
            11 => {
                let bytes = self.varint().and_then(|length| self.take(length))?;
                bytes.iter().take(MAX_TEXT_BYTES).try_for_each(|byte| write!(text, "{byte:02x}"))
            }
            14 => return self.elements(text, ['[', ']'], [", ", ", "]),
            15 => return self.elements(text, ['{', '}'], [": ", ", "]),
            _ => return None,
        };
        written.ok()
    }

    fn elements(&mut self, text: &mut String, [open, close]: [char; 2], separators: [&str; 2]) -> Option<()> {
        text.push(open);
        for separator in std::iter::once("").chain(separators.into_iter().cycle()) {
            if text.len() > MAX_TEXT_BYTES {
                return Some(());
            }
            if self.0.first() == Some(&END) {
                break;
            }
            text.push_str(separator);
            self.value(text)?;
        }
        text.push(close);
        self.take(1).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn payload(position: &[u8]) -> Vec<u8> {
        let length = u32::try_from(position.len()).unwrap().to_le_bytes();
        [b"\x01\x02\0\0\0\0\x01\0\0\x007", &length[..], position].concat()
    }

    #[test]
    fn every_position_version_is_rendered_and_other_payloads_are_not() {
        let positions: [(&[u8], _); 4] = [
            (b"\x01[7]", "[7]"),
            (b"\x02\x0f\x0a\x02at\x0e\x03\xac\x02\x0d\x04\x03\x10\x10", "{at: [300, -2]}"),
            (b"\x03\x06\0\0\0line 7\x03\0\0\0\x02\x03\x07", "line 7"),
            (b"\x04\0\0\0\0\x03\0\0\0\x02\x03\x07", "7"),
        ];
        for (position, text) in positions {
            let payload = payload(position);
            assert_eq!(describe_position(&payload).as_deref(), Some(text));
            assert!((0..payload.len()).all(|length| describe_position(&payload[..length]).is_none()));
        }
        assert_eq!(describe_position(&payload(b"\x05new")), None);
    }

    #[test]
    fn deep_nesting_is_truncated() {
        let nested = [vec![2], vec![14; 60_000]].concat();
        assert_eq!(describe_position(&payload(&nested)), Some("[".repeat(256) + "..."));
    }
}
