//! The contract between the runtime and a connector.

mod capabilities;
mod claims;
pub(crate) mod erased;
mod own_files;
mod relocation;
mod sink;
mod size;
mod source;
mod unknown_fields;
mod wrapper;

pub use self::{
    capabilities::{Capabilities, SourceCapabilities, WriterCapabilities},
    claims::{ClaimStore, Claims},
    own_files::OwnFiles,
    relocation::{LagProbe, Relocate, Relocation},
    sink::{
        CommitOrder, Committed, Decider, MAX_VISIBLE, Place, SinkCommitter, SinkWriter, Slot, TwoPhaseSink, TxnContext,
    },
    size::{CheckpointHint, RecordSize},
    source::{Read, Source, SourceProgress},
    unknown_fields::UnknownFields,
    wrapper::{Wrapped, WrappedCommitter, WrappedWriter, Wrapper},
};
