//! The contract between the runtime and a connector.

mod capabilities;
mod claims;
mod relocation;
mod sink;
mod size;
mod source;
mod wrapper;

pub use self::{
    capabilities::{Capabilities, SourceCapabilities, WriterCapabilities},
    claims::{ClaimStore, Claims},
    relocation::{LagProbe, Relocate, Relocation},
    sink::{
        CommitOrder, Committed, Decider, MAX_VISIBLE, Place, SinkCommitter, SinkWriter, Slot, TwoPhaseSink, TxnContext,
    },
    size::{CheckpointHint, RecordSize},
    source::{Read, Source, SourceProgress},
    wrapper::{Wrapped, WrappedCommitter, WrappedWriter, Wrapper},
};
