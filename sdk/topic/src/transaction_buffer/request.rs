//! What may be asked of a lane, and what becomes of it.

use ratified_protocol::{Epoch, TxnId};
use thiserror::Error;

use super::chunk::{Batch, Chunk};
use crate::frame::{Place, Position};

/// A unique request id, chosen by the caller.
pub type RequestId = u64;

/// The location of a prepared transaction, which lets another process commit it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StagedAt {
    /// Its first frame.
    pub first: Position,
    /// The item that lists its frames.
    pub prepared: Place,
}

/// A request to a lane.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum LaneRequest {
    /// Fence owners with a smaller epoch.
    Fence(Epoch),
    /// Is this epoch fenced? Nothing is written.
    CheckFence(Epoch),
    /// Forget the owner's epoch, because the next owner has another coordinator.
    ResetFence,
    /// Messages of this transaction will come. Nothing is written.
    Begin(TxnId, Epoch),
    /// A part of a transaction that was begun here.
    Data(Chunk),
    /// Prepare a transaction after its last message.
    Prepare {
        /// The transaction.
        txn_id: TxnId,
        /// The writer's epoch.
        epoch: Epoch,
        /// How many chunks were made.
        chunks: u32,
        /// How many messages they have.
        messages: u64,
    },
    /// Apply a commit decision.
    Commit(TxnId, StagedAt),
    /// Apply an abort decision, even if nothing is staged.
    Abort(TxnId),
    /// Which transactions have messages here and no outcome?
    List,
    /// Messages without a transaction.
    Plain(Batch),
    /// The consumer has read everything before this position.
    Seen(Position),
    /// Unregister the consumer.
    Gone,
    /// Frames before this position are to be trimmed.
    Trim(Position),
}

/// The result of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LaneResponse {
    /// The request succeeded.
    Done,
    /// The transaction is prepared; `None`: it has no messages, and nothing was written.
    Prepared(Option<StagedAt>),
    /// This request committed the transaction.
    CommittedNow,
    /// It was committed before.
    CommittedBefore,
    /// The undecided transactions, in ascending order.
    Staged(Vec<TxnId>),
    /// The lane allows the trim; its checkpoint is at this position.
    Trimmable(Position),
    /// The log rejected the frame. Nothing was written.
    NotWritten,
    /// The request was rejected.
    Refused(Rejection),
}

/// Why a request was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum Rejection {
    /// The writer must stop: its transaction takes no more messages.
    #[error("the transaction was ended, prepared or begun by another writer; restart the job")]
    Closed,
    /// The writer must stop: its client has a newer owner.
    #[error("fenced by a newer owner with epoch {0}; run only one process per client name")]
    Fenced(Epoch),
    /// The caller may try again once transactions were ended.
    #[error("the client has reached its limit of {0} undecided transactions; commit or abort some")]
    Full(usize),
    /// The writer must stop, and make smaller transactions.
    #[error("the transaction has too many frames; checkpoint more often")]
    TooManyFrames,
    /// The decision was made twice, and differently.
    #[error("cannot commit a transaction that was aborted in the topic")]
    Aborted,
    /// The transaction is neither staged nor committed.
    #[error("the transaction is lost: the log holds neither its messages nor its outcome")]
    Lost,
    /// The handle is not of this transaction, or not of this log.
    #[error("the transaction was not prepared at the position in its handle: the topic was restored")]
    StagedElsewhere,
    /// The lane needs the log from this position on.
    #[error("the log is needed from {0} on")]
    NeededFrom(Position),
    /// Whether it was written is not known, and cannot be found out: the log was trimmed meanwhile.
    #[error("the write's result is unknown because the log was trimmed meanwhile; a retry may duplicate it")]
    Unknown,
}
