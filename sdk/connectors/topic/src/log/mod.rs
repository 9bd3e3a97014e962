//! The storage interface of a topic: an append-only log with conditional appends.
//!
//! A log stores *frames*: opaque batches that are appended atomically, each at its own position. Every frame belongs to
//! a *lane*: the frames of one client or named consumer. An append succeeds only if the lane's last frame is the one
//! that the writer expects, so a delayed or resent frame is stored at most once.
//!
//! A *trim* removes the oldest frames. It first appends a *snapshot* of each lane's state, so that the lane can be
//! recovered without them. A *named consumer* is a reader that appends its progress, so that trims keep its unread
//! messages.

// The two logs are `local/`, in a directory, and `nats/`, in a JetStream stream.

#[cfg(unix)]
pub(super) mod local;
#[cfg(feature = "nats")]
pub(crate) mod nats;

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use ratified_protocol::ClientName;
use ratified_runtime::{SinkError, author::Claims};
pub use ratified_topic_core::{Consumed, LaneName};
use ratified_topic_core::{Frame, FrameId, Item, Position};
use thiserror::Error;
use uuid::Uuid;

/// A frame's position, lane and bytes.
pub type ReadFrame = (Position, LaneName, Bytes);

/// Builds a frame without messages. It stands in for a position that readers skip: a missing frame whose loss the user
/// has accepted, or a message that another program published to the NATS stream.
pub(super) fn placeholder_frame(at: Position) -> Result<ReadFrame, SinkError> {
    let lane = LaneName::Client("foreign".parse::<ClientName>().map_err(SinkError::rejected)?);
    let id = FrameId { writer: Uuid::nil(), counter: at.as_u64() };
    Ok((at, lane, Frame { id, after: None, previous_snapshot: None, items: vec![Item::Plain(Vec::new())] }.encode()))
}

/// The error for frames that are missing inside a log, from `first` to `last` inclusive.
#[derive(Debug, Error)]
#[error(
    "sequences {first} to {last} are missing from {place}. If a trim was interrupted, run it again. Otherwise they \
     were purged or lost; a reader outside a job can skip them with accept_gap({first}..={last})"
)]
#[cfg_attr(not(feature = "nats"), allow(dead_code, reason = "only NATS can purge inside a log"))]
pub(super) struct PurgedRange {
    pub(super) place: String,
    pub(super) first: Position,
    pub(super) last: Position,
}

/// Why an append was not confirmed.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum AppendError {
    /// The lane's last frame is not the expected one. Nothing was appended.
    Conflict,
    /// No response: the frame may have been appended, or may be later.
    Unknown(SinkError),
    /// Nothing was appended. After [`SinkError::Rejected`] the log must be reopened.
    Failed(SinkError),
}

/// The range of positions in a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bounds {
    /// The position after the last trimmed frame.
    pub first: Position,
    /// The position after the last frame.
    pub next: Position,
}

/// A log with conditional appends. Each call must have its own timeout.
///
/// Positions ascend across all lanes, are never reused, and may skip numbers. `last`, `get` and `read` may return stale
/// results; `lanes` and `bounds` must not.
#[async_trait]
pub trait Log: Send + Sync + 'static {
    /// Returns a unique id that is stable for the life of the log.
    fn id(&self) -> &str;

    /// Returns where the log is, as operators name it, such as a directory.
    ///
    /// A job uses this when it finds another log id than it stored. At the same location, the log was recreated and
    /// data is lost, so the job stops. At another location, the job was moved on purpose, and continues. With the
    /// default, `None`, every change of the id stops the job.
    fn location(&self) -> Option<String> {
        None
    }

    /// Returns the directory that holds the log, if it is local.
    fn local_directory(&self) -> Option<&std::path::Path> {
        None
    }

    /// Returns the storage for a client's [claims](ratified_runtime::SinkCommitter::claims): small records by which a
    /// job detects a second copy of itself, or lost commits. The default is none.
    fn claims(&self, client: &ClientName) -> Option<Claims> {
        let _ = client;
        None
    }

    /// Returns the size of the largest frame that the log accepts.
    fn max_frame_bytes(&self) -> usize;

    /// Appends a frame atomically and durably, and returns its position. The condition is that the lane's last frame is
    /// at `after`, or that the lane is empty and `after` is `None`.
    ///
    /// # Errors
    /// See [`AppendError`].
    async fn append(&self, lane: &LaneName, after: Option<Position>, frame: Bytes) -> Result<Position, AppendError>;

    /// Returns the position and bytes of a lane's last frame, or `None` if the lane is empty.
    ///
    /// # Errors
    /// [`SinkError::Retry`] is retried.
    async fn last(&self, lane: &LaneName) -> Result<Option<(Position, Bytes)>, SinkError>;

    /// Returns the frame at this position, if it is readable.
    ///
    /// # Errors
    /// As `last`.
    async fn get(&self, at: Position) -> Result<Option<Bytes>, SinkError>;

    /// Reads consecutive frames starting at `from`, of one lane or, with `None`, of all lanes. Returns about
    /// `max_bytes`, but at least one frame if any is readable within `wait`.
    ///
    /// # Errors
    /// As `last`.
    async fn read(
        &self,
        from: Position,
        lane: Option<&LaneName>,
        max_bytes: usize,
        wait: Duration,
    ) -> Result<Vec<ReadFrame>, SinkError>;

    /// Returns the lanes that have frames.
    ///
    /// # Errors
    /// As `last`.
    async fn lanes(&self) -> Result<Vec<LaneName>, SinkError>;

    /// Returns where the log begins and ends.
    ///
    /// # Errors
    /// As `last`.
    async fn bounds(&self) -> Result<Bounds, SinkError>;

    /// Removes frames before this position. The log may keep some of them.
    ///
    /// # Errors
    /// As `last`.
    async fn trim(&self, below: Position) -> Result<(), SinkError>;

    /// Stores a consumer's progress outside the log, after an append failed for lack of space. Returns whether the
    /// progress was stored. The default stores nothing.
    ///
    /// # Errors
    /// As `last`.
    async fn defer_progress(&self, consumer: &ClientName, consumed: Consumed) -> Result<bool, SinkError> {
        let _ = (consumer, consumed);
        Ok(false)
    }

    /// Appends [deferred](Self::defer_progress) progress to the consumers' lanes. Each trim calls this first.
    ///
    /// # Errors
    /// A determinate [`SinkError::Retry`], which means that nothing changed, if the log is still full.
    async fn flush_progress(&self) -> Result<(), SinkError> {
        Ok(())
    }

    /// Frees space when a trim cannot append its snapshots of the lanes. It must keep everything that
    /// [`Topic::trim`](super::Topic::trim) keeps. The default does nothing.
    ///
    /// # Errors
    /// As `last`.
    async fn reclaim(&self, keep_from: Option<Position>) -> Result<(), SinkError> {
        let _ = keep_from;
        Ok(())
    }
}
