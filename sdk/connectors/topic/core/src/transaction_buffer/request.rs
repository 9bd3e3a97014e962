//! The requests that a transaction buffer accepts, and its responses. `validate.rs` has the rules for each request.
//!
//! A transaction takes these requests:
//!
//! 1. `Begin`, and then `Data` for each chunk of messages.
//! 2. `Prepare` appends a *prepare record*, which lists the transaction's frames, and returns its location.
//! 3. After the coordinator's decision, any process sends `Commit` or `Abort`, which appends a marker.

use ratified_protocol::{Epoch, TxnId};
use thiserror::Error;

use super::chunk::{Batch, Chunk};
use crate::frame::{Place, Position};

/// A unique request id, chosen by the caller.
pub type RequestId = u64;

/// The location of a prepared transaction in the log. The writer saves it in the transaction's *handle*, the durable
/// record from which another process can commit the transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StagedAt {
    /// The position of the transaction's first frame.
    pub first: Position,
    /// The location of its prepare record, which lists its frames.
    pub prepared: Place,
}

/// A request to a lane.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum LaneRequest {
    /// Record the epoch of the client's newest process, its *owner*. Writes with a smaller epoch are then rejected.
    Fence(Epoch),
    /// Check that this epoch is not fenced. Writes nothing.
    CheckFence(Epoch),
    /// Let every epoch write again. A client needs this when it moves to another coordinator, whose epochs start at 1.
    ResetFence,
    /// Open a transaction for writing through this buffer. Writes nothing.
    Begin(TxnId, Epoch),
    /// Append a chunk of messages to a transaction that was begun through this buffer.
    Data(Chunk),
    /// Append a transaction's prepare record, after its last chunk.
    Prepare {
        /// The transaction.
        txn_id: TxnId,
        /// The writer's epoch.
        epoch: Epoch,
        /// The number of chunks that the writer has submitted.
        chunks: u32,
        /// The total number of messages in those chunks.
        messages: u64,
    },
    /// Append a commit marker, unless the transaction already has a marker.
    Commit(TxnId, StagedAt),
    /// Append an abort marker, even if the lane has no messages of the transaction.
    Abort(TxnId),
    /// List the ongoing transactions: those with messages in the lane and no marker.
    List,
    /// Append messages without a transaction.
    Plain(Batch),
    /// Record a named consumer's progress: it has read everything before this position.
    RecordProgress(Position),
    /// Unregister a named consumer, so that its unread messages are no longer kept.
    Unregister,
    /// Prepare a *trim*, the removal of the frames before this position. Check that the lane needs none of them. Then
    /// append a *snapshot* of the lane's state, so that the lane can be recovered without them.
    Trim(Position),
}

/// The result of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LaneResponse {
    /// The request succeeded.
    Done,
    /// The transaction is prepared. `None` means that it has no messages, so nothing was written.
    Prepared(Option<StagedAt>),
    /// This request appended the commit marker.
    CommittedNow,
    /// The transaction was already committed.
    CommittedBefore,
    /// The response to [`LaneRequest::List`]: the ongoing transactions, in ascending order.
    Staged(Vec<TxnId>),
    /// The lane allows the trim. The snapshot that records it is at this position.
    Trimmable(Position),
    /// The log rejected the frame. Nothing was written.
    NotWritten,
    /// The buffer rejected the request.
    Rejected(Rejection),
}

/// Why a request was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum Rejection {
    /// The transaction accepts no more messages. The writer must stop.
    #[error("the transaction was ended, prepared or begun by another writer; restart the job")]
    Closed,
    /// The client has a newer owner, with this epoch. The writer must stop.
    #[error("fenced by a newer owner with epoch {0}; run only one process per client name")]
    Fenced(Epoch),
    /// The lane has too many ongoing transactions. The caller may retry after some have ended.
    #[error("the client has reached its limit of {0} undecided transactions; commit or abort some")]
    Full(usize),
    /// A prepare record could not list another frame. The writer must stop, and use smaller transactions.
    #[error("the transaction has too many frames; checkpoint more often")]
    TooManyFrames,
    /// The transaction to commit has an abort marker, so it received two conflicting decisions.
    #[error("cannot commit a transaction that was aborted in the topic")]
    Aborted,
    /// The transaction to commit is neither ongoing nor committed.
    #[error("the transaction is lost: the log holds neither its messages nor its outcome")]
    Lost,
    /// The commit's [`StagedAt`] belongs to another transaction or to another log.
    #[error("the transaction was not prepared at the position in its handle: the topic was restored")]
    StagedElsewhere,
    /// The trim would remove too much: the lane needs the log from this position on.
    #[error("the log is needed from {0} on")]
    NeededFrom(Position),
    /// An append of messages without a transaction got no response, and a trim has since removed the frames among which
    /// it would be. The messages may or may not have been written.
    #[error("the write's result is unknown because the log was trimmed meanwhile; a retry may duplicate it")]
    Unknown,
}
