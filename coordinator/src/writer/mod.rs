//! The single writer, which owns the state machine and orders all requests.
//!
//! # Group commit
//!
//! The writer applies all queued requests, up to a count and byte limit, and writes them as one atomic batch. Two threads
//! alternate: one syncs while the other applies new requests. At most one sync is in flight. A response is sent once the state
//! that it depends on is synced.
//!
//! A failed or timed-out write has an unknown result. Waiting requests get 503 and the writer stops. With a local store,
//! `ratifyd` then exits with code 3. A failed sync is never retried, because the kernel may have marked unwritten pages clean.
//!
//! The rules are in [`Pipeline`] and [`Sweeps`], which use neither threads nor clocks, so a simulation drives the same code.
//!
//! # Loading
//!
//! Requests get 503 `COORDINATOR_LOADING` until the loaded state, a new load number and its nonce are durable. Decided
//! transactions resume without their client. Every timeout restarts with a full period. A damaged, contradictory or unknown
//! record fails the load, and the error gives its location.

mod compaction;
mod driver;
mod events;
mod fair_queue;
mod inbox;
mod linger;
mod load;
mod pipeline;
mod queue_usage;
mod sweeps;
mod threads;

pub(crate) use driver::{Ended, Writer};
pub use events::{Events, MAX_EVENTS, Watched};
pub use inbox::{Arrival, FreezeReply, Inbox, Refused, Sender, Turn};
pub use load::{Drawn, LoadError, Loaded, load};
pub use pipeline::{Pipeline, Release, Room};
pub use queue_usage::Queued;
pub use sweeps::Sweeps;
pub(crate) use threads::Pair;
