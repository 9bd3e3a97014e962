//! The commands that a transaction buffer's caller executes on the lane, and the log's responses.
//!
//! The buffer may not have seen the whole lane: other processes append to it too, and a read may come from a lagging
//! replica. Each append therefore names the last frame that the buffer has seen, and fails if the lane has a newer one.

use bytes::Bytes;

use crate::frame::Position;

/// A request to the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// Read the positions at which the log starts and ends, and then the last frame of the lane. From these the buffer
    /// learns whether it has missed any frames.
    Refresh,
    /// Read consecutive frames of the lane from this position on.
    Read(Position),
    /// Append a frame to the lane, on condition that the lane's last frame is at `after`.
    Append {
        /// The expected position of the lane's last frame. `None` expects an empty lane.
        after: Option<Position>,
        /// The encoded frame.
        frame: Bytes,
    },
}

/// A response from the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogResponse {
    /// The response to [`Command::Refresh`].
    Refreshed {
        /// The start of the log: earlier frames were deleted. It must not come from a lagging replica.
        first: Position,
        /// The end of the log: no frame is at or after it. It must not come from a lagging replica.
        next: Position,
        /// The position and bytes of the lane's last frame, or `None` for an empty lane. This value may be stale.
        last: Option<(Position, Bytes)>,
    },
    /// The response to [`Command::Read`]. It is empty if no frame is readable yet.
    Read(Vec<(Position, Bytes)>),
    /// The frame is durable at this position.
    Appended(Position),
    /// The lane's last frame is not the expected one. This attempt appended nothing.
    Conflict,
    /// The append got no response. The frame may have been appended, or may still be appended later.
    Unknown,
    /// The log rejected this attempt, for example because it is full. This attempt will never append the frame.
    NotAppended,
    /// A [`Command::Refresh`] or [`Command::Read`] failed temporarily.
    Unread,
}

/// When the caller should execute the next command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resume {
    /// Immediately.
    Now,
    /// After a backoff.
    Later,
}
