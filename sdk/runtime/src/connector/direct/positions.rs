//! The positions before and after a direct commit.

use serde::de::DeserializeOwned;

use crate::connector::position::{Checkpoint, PositionError, decode_position};

/// How a commit moves its client. See [`Capabilities::tracks_position`](crate::Capabilities::tracks_position).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Positions {
    pub(crate) previous: Option<Vec<u8>>,
    pub(crate) next: Vec<u8>,
    pub(crate) has_output: bool,
}

impl Positions {
    /// Whether the commit may have records for any sink, or dead letters.
    pub const fn has_output(&self) -> bool {
        self.has_output
    }

    /// The position of the last commit, and that of this one. The first is `None` at the start of the input.
    ///
    /// # Errors
    /// `P` is not the type of the source's position.
    pub fn decode<P: DeserializeOwned>(&self) -> Result<(Option<P>, P), PositionError> {
        let previous = Checkpoint::of_commit(self.previous.as_deref())?.map(|stored| decode_position(stored.position));
        Ok((previous.transpose()?, decode_position(Checkpoint::decode(&self.next)?.position)?))
    }
}
