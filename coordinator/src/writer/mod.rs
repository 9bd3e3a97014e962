//! The single writer, which owns a partition's state machine and orders all its requests. A partition is a set of
//! clients, and a client is a named producer of transactions, like a Kafka `transactional.id`.
//!
//! # Group commit
//!
//! The writer applies all queued requests, up to a count and byte limit, and writes them as one atomic batch. Two
//! threads alternate: one syncs while the other applies new requests. At most one sync is in flight. A response is sent
//! once the state that it depends on is synced.
//!
//! A failed or timed-out write has an unknown result. Waiting requests get 503 and the writer stops. With a local
//! store, `ratifyd` then exits with code 3. A failed sync is never retried, because the kernel may have marked
//! unwritten pages clean.
//!
//! The rules are in [`Pipeline`] and [`Sweeps`]. They use neither threads nor clocks, so a simulation drives the same
//! code.
//!
//! # Loading
//!
//! Each start on a store is a *load*, identified by an increasing number and a random nonce. Requests get 503
//! `COORDINATOR_LOADING` until the recovered state and the new load are durable. Transactions that were already
//! decided finish without another request from their client. Every timeout restarts with a full period. A damaged,
//! contradictory or unknown record fails the load, and the error gives its location.

// The path of one request:
//
// 1. Queue. `Inbox::submit` checks the limits and queues it (`inbox.rs`, `queue_usage.rs`). Each client has its own
//    queue, so a busy client cannot delay the others (`fair_queue.rs`).
// 2. Take. One of the two threads locks the writer and starts a turn (`threads.rs`, `driver.rs`). It first runs the
//    sweeps that are due: the periodic scans for timeouts and expired outcomes (`sweeps.rs`).
// 3. Apply. `Pipeline::step` applies the request to the state machine and holds back the response (`pipeline.rs`).
//    The state machines of all partitions share one limit on their memory (`memory_share.rs`).
// 4. Linger. On a replicated store, the batch may wait briefly for more requests (`linger.rs`).
// 5. Seal. `Pipeline::seal` closes the batch, and adds some live records during a compaction (`compaction.rs`).
// 6. Sync. The thread writes and syncs the batch, while the other thread applies new requests (`driver.rs`).
// 7. Respond. `Pipeline::synced` releases the responses. State changes also go to the event feed (`events.rs`).
//
// `load.rs` rebuilds the state machine from the store before the first request.

mod compaction;
mod driver;
mod events;
mod fair_queue;
mod inbox;
mod linger;
mod load;
mod memory_share;
mod pipeline;
mod queue_usage;
mod sweeps;
mod threads;

pub(crate) use driver::{Writer, WriterExit};
pub(crate) use events::EventFilter;
pub use inbox::{Inbox, QueuedRequest, Sender, SubmitError, Turn};
pub use load::{LoadError, Loaded, RandomIds, load};
pub use pipeline::{BatchCapacity, Pipeline, Release};
pub(crate) use queue_usage::QueueUsage;
pub use sweeps::Sweeps;
pub(crate) use threads::WriterThreads;
