//! The folder `formats`.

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
    lineage::{Lineage, MAX_DESTINATION_BYTES, Write},
    notes::Notes,
    payload::{Envelope, decode_handle, encode_handle, undecodable_handle},
    process::{Liveness, Process, tokens},
    records::{ClaimValue, CommitValue, Evidence, Records},
};
