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

mod ahead;
mod backlog;
mod buffer;
mod chunk;
mod draft;
pub mod frame;
mod gaps;
mod intent;
pub mod invariants;
mod judge;
mod lane;
mod name;
mod reader;
mod state;
mod telling;
mod trim;

pub use backlog::Backlog;
pub use buffer::{Buffer, Command, Heard, Pace};
pub use chunk::{Batch, Chunk, Chunks, TooLarge};
pub use frame::{Damaged, Frame, Message, Place, Position};
pub use gaps::Gaps;
pub use intent::{Intent, Limits, Refusal, Settled, StagedAt, Ticket};
pub use name::{LaneError, LaneName};
pub use reader::{Cursor, Delivered, Next, Order, Reader, ReaderError};
pub use state::{Consumed, LaneState, Ongoing};
pub use trim::{Trim, TrimStep};
