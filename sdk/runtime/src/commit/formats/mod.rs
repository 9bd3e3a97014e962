//! The stored formats: payloads, lineages, an engine's snapshots, and the records in a destination.
//!
//! Other releases read these bytes. `docs/reference/stored-formats.md` lists their versions.

mod bytes;
mod lineage;
mod notes;
mod payload;
mod process;
mod records;
mod snapshot;

pub use self::{
    lineage::{Action, EarlierDestination},
    snapshot::{Snapshot, SnapshotElement},
};
pub(crate) use self::{
    lineage::{Lineage, MAX_DESTINATION_BYTES, Write, predecessor, wall_time},
    notes::Notes,
    payload::{Envelope, decode_handle, encode_handle, is_direct, required_handle, undecodable_handle},
    process::{Liveness, Process, tokens},
    records::{ClaimValue, CommitValue, Evidence, Records},
};
