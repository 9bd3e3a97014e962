//! The commands that a transaction buffer gives to the log, and the log's responses.

use bytes::Bytes;

use crate::frame::Position;

/// A request to the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// The bounds of the log, and then the last frame of the lane.
    Look,
    /// Frames of the lane from this position on, ascending and without leaving one out.
    Read(Position),
    /// Append this to the lane, if its last frame is at `after`.
    Append {
        /// `None`: if it has no frame.
        after: Option<Position>,
        /// The frame.
        frame: Bytes,
    },
}

/// A response from the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogResponse {
    /// To [`Command::Look`].
    Looked {
        /// Frames before this position were trimmed. Never older than the command.
        first: Position,
        /// The log has no frame from here on. Never older than the command.
        next: Position,
        /// The last frame of the lane, or one that was the last a while ago.
        last: Option<(Position, Bytes)>,
    },
    /// To [`Command::Read`]. Empty if no frame is readable yet.
    Read(Vec<(Position, Bytes)>),
    /// The frame is durable at this position.
    Appended(Position),
    /// The lane's last frame is another one. Nothing was appended by this.
    Conflict,
    /// No response: the frame may have been appended, or may be later.
    Unknown,
    /// The log rejected the frame, and will never append it.
    NotAppended,
    /// The read failed temporarily.
    Unread,
}

/// When the next command should be given.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resume {
    /// At once.
    Now,
    /// After a backoff.
    Later,
}
