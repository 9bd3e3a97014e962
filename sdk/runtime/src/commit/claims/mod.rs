//! Keeps a job's position and its destination in step: one writer at a time, and every commit on top of its
//! predecessor.
//!
//! The coordinator alone cannot do this. A second copy of the job may have another coordinator, and a destination can
//! be restored without it. So each commit names its predecessor (`formats/lineage.rs`), and the destination holds a few
//! records of its own (`formats/records.rs`). `sdk/tests/runtime/interleavings.rs` tests their rules, and `engine.rs`
//! adapts them to an engine's sink.
//!
//! # Records
//!
//! Each sink has a small key-value store per client, which shares the fate of its data. Its location is a *place*. A
//! *listing* (`lists`) has the keys of each store. Transaction ids grow with time, so a greater id is a later one.
//!
//! | Key | Value | Lifetime |
//! |---|---|---|
//! | `claim_<store>_<epoch>_<token>` | The owner and its process | From `open` to `close` |
//! | `commit_<txn>` | The commit's payload: handle and position | From before the publish until its successor is done |
//! | `done_<txn>` | Empty | From after the publish until its successor is done |
//!
//! No two writers share a key with different meanings, so a late write by a frozen process overwrites nothing. The
//! store therefore needs no compare-and-set. Only keys decide whether a job may run. Values name owners and allow
//! recovery.
//!
//! In a direct commit, the sink's own transaction decides, and also checks and replaces these keys. A job without a
//! coordinator adds head records (`rules/heads.rs`). Before a takeover, a sink may write and delete the key `probe` to
//! check its permissions. A dead-letter sink has no records: the output's protect it, and users may delete it.
//!
//! # One writer (`claim.rs`, `rivals.rs`)
//!
//! Epochs cannot order two coordinators, or two copies of one. So a starting job takes a claim:
//!
//! 1. It lists staged transactions and records without writing, and stops if any is another writer's.
//! 2. It writes its claim and deletes all others.
//! 3. It lists staged transactions, and then the records. If any is another writer's, it deletes its claim and stops.
//!
//! A writer checks its claim after staging and before the decision. Either it misses its claim, or the newcomer sees
//! its data. The `commit` record keeps that true after consumers have removed the output.
//!
//! A writer that misses its claim waits a few seconds for the newcomer to withdraw, and then repeats steps 2 and 3. It
//! ignores claims with a lower epoch of its own store, so a fenced owner cannot stop its successor. If the other claim
//! stays, the writer is fenced.
//!
//! # No gap (`chain.rs`)
//!
//! Each payload ends with the id and handle of its predecessor, and the places that hold the predecessor's records. To
//! publish a commit, the runtime:
//!
//! 1. checks the predecessor's `done` record, calls `verify_committed` for it, and checks the claim;
//! 2. writes the `commit` record and calls `commit`;
//! 3. checks the predecessor's record again, because a proxy may have hidden a failover;
//! 4. writes `done`, and removes older records.
//!
//! A temporary error repeats all steps. `open` runs step 1 too, and an idle job runs it every 30 seconds.
//!
//! A failover just before step 4 leaves a `done` on a replica that lacks the commit. So `done` counts only beside its
//! `commit` record, and `verify_committed` covers a replica that has that record without the data.
//!
//! A `commit` record without `done` means that the destination was copied in the middle of that commit, so the runtime
//! repeats it. That record may have been written just after a failover, so the commit before it is checked too.
//!
//! Missing records in a place that never had them are a move, not a loss. A commit that lists no places is adopted.

mod chain;
mod claim;
mod direct;
mod engine;
mod ledger;
pub(super) mod rivals;
mod store;

pub(crate) use self::{
    chain::{Chain, WATCH_PERIOD, lost_predecessor, watch},
    claim::{Fencing, WriterClaim},
    direct::{adopt_all, announce, record_for, withdraw},
    engine::catch_up,
    ledger::Ledger,
    rivals::Foreign,
    store::{RecordStore, store_error},
};
