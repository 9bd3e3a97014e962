//! The contract between the runtime and a connector.

mod capabilities;
mod sink;
mod size;
mod source;
mod wrapper;

pub use self::{
    capabilities::{Capabilities, SourceCapabilities, WriterCapabilities},
    sink::{CommitOrder, Committed, MAX_VISIBLE, Place, SinkCommitter, SinkWriter, Slot, TwoPhaseSink, TxnContext},
    size::{CheckpointHint, RecordSize},
    source::{Read, Source, SourceProgress},
    wrapper::{Wrapped, WrappedCommitter, WrappedWriter, Wrapper},
};
