//! A position together with its description and the transform's state. Integers are little-endian.
//!
//! ```text
//! checkpoint  version u8 = 3  length u32  description (UTF-8)  length u32  position (version 2)  state (the rest)
//!             version u8 = 4  as version 3, with three u64 before the state: recent inputs, rejections and sink streak
//! ```

use ratified_protocol::beginning;

use super::PositionError;

const VERSION: u8 = 3;
/// Written only while the dead-letter budget has something to remember.
const VERSION_WITH_REJECTIONS: u8 = 4;
const MAX_DESCRIPTION_BYTES: usize = 256;

/// What the dead-letter budget remembers of earlier checkpoints. It is stored with the position, and empty in a healthy
/// job.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct RecentRejections {
    /// The inputs since the share of rejections was last within the budget.
    pub(crate) inputs: u64,
    pub(crate) rejected: u64,
    /// The inputs that the sink has rejected since it last accepted one. Filtered inputs do not hide these.
    pub(crate) sink_streak: u64,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Checkpoint<'a> {
    pub(crate) position: &'a [u8],
    pub(crate) recent: RecentRejections,
    /// Empty for a job without state.
    pub(crate) state: &'a [u8],
}

impl<'a> Checkpoint<'a> {
    /// Uses the oldest version that can hold the checkpoint.
    pub(crate) fn encode(&self, description: &str) -> Vec<u8> {
        let has_rejections = self.recent != RecentRejections::default();
        if description.is_empty() && self.state.is_empty() && !has_rejections {
            return self.position.to_vec();
        }
        let mut bytes = vec![if has_rejections { VERSION_WITH_REJECTIONS } else { VERSION }];
        put_counted(&mut bytes, beginning(description, MAX_DESCRIPTION_BYTES).as_bytes());
        put_counted(&mut bytes, self.position);
        if has_rejections {
            let RecentRejections { inputs, rejected, sink_streak } = self.recent;
            bytes.extend([inputs, rejected, sink_streak].map(u64::to_le_bytes).as_flattened());
        }
        bytes.extend(self.state);
        bytes
    }

    pub(crate) fn decode(bytes: &'a [u8]) -> Result<Self, PositionError> {
        match bytes.split_first() {
            Some((&version @ (VERSION | VERSION_WITH_REJECTIONS), rest)) => {
                Self::decode_parts(version, rest).ok_or_else(|| PositionError::Stored { why: "it is truncated".into() })
            }
            _ => Ok(Self { position: bytes, recent: RecentRejections::default(), state: &[] }),
        }
    }

    /// Decodes the position of a job's last commit. A command stores an empty one to make the job start over.
    pub(crate) fn of_commit(bytes: Option<&'a [u8]>) -> Result<Option<Self>, PositionError> {
        bytes.filter(|bytes| !bytes.is_empty()).map(Self::decode).transpose()
    }

    fn decode_parts(version: u8, mut rest: &'a [u8]) -> Option<Self> {
        let _description = take_counted(&mut rest)?;
        let position = take_counted(&mut rest)?;
        let mut number = || rest.split_off(..8)?.try_into().ok().map(u64::from_le_bytes);
        let recent = match version {
            VERSION => RecentRejections::default(),
            _ => RecentRejections { inputs: number()?, rejected: number()?, sink_streak: number()? },
        };
        Some(Self { position, recent, state: rest })
    }
}

fn put_counted(bytes: &mut Vec<u8>, part: &[u8]) {
    bytes.extend(u32::try_from(part.len()).unwrap_or(u32::MAX).to_le_bytes());
    bytes.extend(part);
}

pub(crate) fn take_counted<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, rest) = bytes.split_first_chunk()?;
    let (part, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    *bytes = rest;
    Some(part)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connector::position::decode_position;

    #[test]
    fn a_checkpoint_is_these_bytes() {
        let stateful = Checkpoint { position: b"\x02\x03\x07", recent: RecentRejections::default(), state: b"S" };
        let bytes = b"\x03\x05\0\0\0row 7\x03\0\0\0\x02\x03\x07S";
        assert_eq!(stateful.encode("row 7"), bytes);
        assert_eq!(Checkpoint::decode(bytes).unwrap(), stateful);
        assert!(decode_position::<u64>(bytes).unwrap_err().to_string().contains("state"));

        let stateless = Checkpoint { state: &[], ..stateful };
        assert_eq!(stateless.encode(""), stateless.position);
        assert_eq!(decode_position(&stateless.encode(&"€".repeat(100))), Ok(7));

        let rejecting = Checkpoint { recent: RecentRejections { inputs: 9, rejected: 8, sink_streak: 1 }, ..stateful };
        let bytes = b"\x04\0\0\0\0\x03\0\0\0\x02\x03\x07\x09\0\0\0\0\0\0\0\x08\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0S";
        assert_eq!(rejecting.encode(""), bytes);
        assert_eq!(Checkpoint::decode(bytes).unwrap(), rejecting);
        assert!((1..bytes.len() - 1).all(|length| Checkpoint::decode(&bytes[..length]).is_err()));
    }
}
