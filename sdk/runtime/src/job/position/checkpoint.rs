//! A position together with its description and the transform's state. Integers are little-endian.
//!
//! ```text
//! checkpoint  version u8 = 3  length u32  description (UTF-8)  length u32  position (version 2)  state (the rest)
//! ```

use super::PositionError;
use crate::beginning::beginning;

const VERSION: u8 = 3;
const MAX_DESCRIPTION_BYTES: usize = 256;

#[derive(Debug, PartialEq, Eq)]
pub(in crate::job) struct Checkpoint<'a> {
    pub(in crate::job) position: &'a [u8],
    /// Empty for a job without state.
    pub(in crate::job) state: &'a [u8],
}

impl<'a> Checkpoint<'a> {
    /// Without a description or state, this is the bare position, which earlier releases can read.
    pub(in crate::job) fn encode(&self, description: &str) -> Vec<u8> {
        if description.is_empty() && self.state.is_empty() {
            return self.position.to_vec();
        }
        let mut bytes = vec![VERSION];
        put_counted(&mut bytes, beginning(description, MAX_DESCRIPTION_BYTES).as_bytes());
        put_counted(&mut bytes, self.position);
        bytes.extend(self.state);
        bytes
    }

    pub(in crate::job) fn decode(bytes: &'a [u8]) -> Result<Self, PositionError> {
        let Some(mut rest) = bytes.strip_prefix(&[VERSION]) else { return Ok(Self { position: bytes, state: &[] }) };
        let position = take_counted(&mut rest).and_then(|_description| take_counted(&mut rest));
        Ok(Self {
            position: position.ok_or_else(|| PositionError::Stored { why: "it is truncated".into() })?,
            state: rest,
        })
    }
}

pub(in crate::job) fn put_counted(bytes: &mut Vec<u8>, part: &[u8]) {
    bytes.extend(u32::try_from(part.len()).unwrap_or(u32::MAX).to_le_bytes());
    bytes.extend(part);
}

pub(in crate::job) fn take_counted<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, rest) = bytes.split_first_chunk()?;
    let (part, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    *bytes = rest;
    Some(part)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::decode_position;

    #[test]
    fn a_checkpoint_is_these_bytes() {
        let (stateful, bytes) =
            (Checkpoint { position: b"\x02\x03\x07", state: b"S" }, b"\x03\x05\0\0\0row 7\x03\0\0\0\x02\x03\x07S");
        assert_eq!(stateful.encode("row 7"), bytes);
        assert_eq!(Checkpoint::decode(bytes).unwrap(), stateful);
        assert!(decode_position::<u64>(bytes).unwrap_err().to_string().contains("state"));

        let stateless = Checkpoint { state: &[], ..stateful };
        assert_eq!(stateless.encode(""), stateless.position);
        assert_eq!(decode_position(&stateless.encode(&"€".repeat(100))), Ok(7));
    }
}
