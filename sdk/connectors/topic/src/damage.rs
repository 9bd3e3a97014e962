//! Reports a damaged log as a sink's error.

use ratified_runtime::SinkError;
use ratified_topic_core::{Damaged, Frame, Position};

pub(crate) fn damage_error(damaged: Damaged) -> SinkError {
    if damaged.is_rollback() { SinkError::lost(damaged) } else { SinkError::rejected(damaged) }
}

pub(crate) fn decode_frame(bytes: &[u8], at: Position) -> Result<Frame, SinkError> {
    Frame::decode(bytes).map_err(|damaged| damage_error(damaged.at(at)))
}
