//! What may be asked of a lane, and what becomes of it.

use ratified_protocol::{Epoch, TxnId};
use thiserror::Error;

use crate::{
    chunk::{Batch, Chunk},
    frame::{Place, Position},
};

/// A unique request id, chosen by the caller.
pub type Ticket = u64;

/// The size limits of a lane.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Longest frame.
    pub max_frame_bytes: usize,
    /// Longest item that holds messages or lists frames.
    pub max_item_bytes: usize,
    /// Most messages in one item.
    pub max_item_messages: usize,
    /// Most transactions without outcome: a checkpoint holds them all.
    pub max_ongoing: usize,
    /// After so many items a checkpoint is due.
    pub checkpoint_items: u64,
    /// After so many bytes a checkpoint is due.
    pub checkpoint_bytes: u64,
}

impl Limits {
    /// The smallest frame size that a log must support, in bytes.
    pub const MIN_LOG_FRAME_BYTES: usize = 64 * 1024;
    /// What a log may add to a frame.
    const LOG_OWN_BYTES: usize = 16 * 1024;
    const MAX_FRAME_BYTES: usize = 512 * 1024;
    /// What a transaction takes in a checkpoint, at most.
    const ONGOING_BYTES: usize = 52;
    /// What a checkpoint has beside its transactions, and its frame beside it.
    const CHECKPOINT_BYTES: usize = 1024;

    /// The limits for a log with this maximum frame size.
    pub fn of_log(max_bytes: usize) -> Self {
        let max_frame_bytes = Self::MAX_FRAME_BYTES.min(max_bytes.saturating_sub(Self::LOG_OWN_BYTES));
        Self {
            max_frame_bytes,
            max_item_bytes: max_frame_bytes / 2,
            max_item_messages: 4096,
            max_ongoing: 10_000.min(max_frame_bytes.saturating_sub(Self::CHECKPOINT_BYTES) / Self::ONGOING_BYTES),
            checkpoint_items: 10_000,
            checkpoint_bytes: 16 * 1024 * 1024,
        }
    }
}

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
pub enum Intent {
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
pub enum Settled {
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
    Refused(Refusal),
}

/// Why a request was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum Refusal {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_lane_takes_follows_from_what_its_log_takes() {
        let large = Limits::of_log(8 << 20);
        assert_eq!((large.max_frame_bytes, large.max_item_bytes, large.max_ongoing), (524_288, 262_144, 10_000));
        let least = Limits::of_log(Limits::MIN_LOG_FRAME_BYTES);
        assert_eq!((least.max_frame_bytes, least.max_item_bytes, least.max_ongoing), (49_152, 24_576, 925));
    }
}
