//! Transactions over any log with conditional appends. Applications use this crate through `ratified::topic`.
//!
//! It has no I/O, clock or randomness. A log is a sequence of [frames](frame), each in the lane of one client or consumer. A
//! [`Buffer`] turns a lane's requests into log commands, a [`Reader`] delivers committed messages, and a [`Trim`] finds the data
//! that can be removed.
//!
//! **A frame is appended only directly after the lane's frame that its writer read last.** The writer's decisions therefore remain
//! valid even if the frame arrives late or its response is lost.
//!
//! The design follows Pulsar's transaction buffer. A frame batches a lane's messages, prepares, outcomes, fences and
//! progress, and periodic checkpoints store the lane's state. A delayed or resent frame is stored at most once. A replayed
//! commit is proven by its outcome in the lane, or by the checkpoint of the trim that removed it. That proof never expires.

mod committed_reader;
pub mod frame;
pub mod invariants;
mod lane_name;
mod lane_state;
mod transaction_buffer;
mod trim;

pub use committed_reader::{Backlog, Cursor, Delivered, Gaps, Next, Order, Reader, ReaderError};
pub use frame::{Damaged, Frame, Message, Place, Position};
pub use lane_name::{LaneError, LaneName};
pub use lane_state::{Consumed, LaneState, Ongoing};
pub use transaction_buffer::{
    Batch, Buffer, Chunk, Chunks, Command, Heard, Intent, Limits, Pace, Refusal, Settled, StagedAt, Ticket, TooLarge,
};
pub use trim::{Trim, TrimStep};
