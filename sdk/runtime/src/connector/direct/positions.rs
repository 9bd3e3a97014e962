//! The positions before and after a direct commit.

use std::sync::Arc;

use serde::de::DeserializeOwned;

use crate::connector::position::{Checkpoint, PositionError, decode_position};

/// How a commit moves its client. See [`Capabilities::tracks_position`](crate::spi::CapabilitiesExt::tracks_position).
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
        Ok((decode_committed(self.previous.as_deref())?, decode_position(Checkpoint::decode(&self.next)?.position)?))
    }
}

/// A client's position when a transaction begins. See [`DirectSink::begins_at`](crate::spi::DirectHooks::begins_at).
/// The default is the start of the input.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CommittedPosition(pub(crate) Option<Arc<[u8]>>);

impl CommittedPosition {
    /// The position, or `None` at the start of the input.
    ///
    /// # Errors
    /// `P` is not the type of the source's position.
    pub fn decode<P: DeserializeOwned>(&self) -> Result<Option<P>, PositionError> {
        decode_committed(self.0.as_deref())
    }
}

fn decode_committed<P: DeserializeOwned>(bytes: Option<&[u8]>) -> Result<Option<P>, PositionError> {
    Checkpoint::of_commit(bytes)?.map(|stored| decode_position(stored.position)).transpose()
}
