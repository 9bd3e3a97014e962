//! Transactions over any log with conditional appends. Applications use this crate through `ratified::topic`.
//!
//! The design follows Pulsar's transaction buffer. The crate has no I/O, clock or randomness: each state machine
//! returns its next command, and the caller executes it.
//!
//! A log is a sequence of [frames](Frame). A *frame* is a batch of items that is appended atomically. Each frame
//! belongs to a *lane*: the frames of one client or of one named consumer.
//!
//! **A frame is appended only directly after the lane's frame that its writer read last.** The writer's decisions
//! therefore remain valid even if the frame arrives late or its response is lost. A delayed or resent frame is stored
//! at most once.
//!
//! The life of a transaction:
//!
//! 1. Write. [`Chunks`] cuts its messages into chunks, and the lane's [`Buffer`] appends them. The transaction is then
//!    *ongoing* (`transaction_buffer/`).
//! 2. Prepare. The buffer appends a *prepare record*, which lists the frames that hold the chunks
//!    (`transaction_buffer/validate.rs`).
//! 3. End. Once the coordinator has decided, any process appends a commit or abort *marker*, [`TxnMarker`]
//!    (`transaction_buffer/validate.rs`).
//! 4. Read. A [`Reader`] delivers the messages of committed transactions, and skips aborted ones (`committed_reader/`).
//! 5. Trim. A [`Trim`] finds the frames that no ongoing transaction or consumer needs (`trim.rs`).
//!
//! A periodic *snapshot* stores a lane's state, so that recovery need not replay the whole lane. The error messages
//! call it a checkpoint.
//!
//! A commit is idempotent without a time limit. The buffer recognises a repeated commit by the transaction's marker or,
//! if a trim has removed the marker, by the snapshot that recorded the trim.

// Only `invariants.rs` is outside these steps: it validates a whole log, for tests and diagnosis.

mod committed_reader;
mod frame;
mod invariants;
mod lane_name;
mod lane_state;
mod transaction_buffer;
mod trim;

pub use committed_reader::{Backlog, Cursor, Delivered, Gaps, Next, Order, Reader, ReaderError};
pub use frame::{Damaged, Data, Frame, FrameId, Item, Message, Place, Position, Prepared, TxnMarker};
pub use invariants::Invariants;
pub use lane_name::{LaneError, LaneName};
pub use lane_state::{Consumed, LaneState, Ongoing};
pub use transaction_buffer::{
    Batch, Buffer, Chunk, Chunks, Command, LaneRequest, LaneResponse, Limits, LogResponse, Rejection, RequestId,
    Resume, StagedAt, TooLarge,
};
pub use trim::{Trim, TrimStep};
