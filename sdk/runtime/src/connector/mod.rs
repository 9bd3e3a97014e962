//! The contract between the runtime and a connector.

pub mod author;
mod blocks;
mod capabilities;
pub(crate) mod claims;
mod commit_record;
pub mod commit_row;
pub mod composite;
pub mod cpu;
pub mod direct;
pub mod document;
pub(crate) mod erased;
pub(crate) mod handle;
pub(crate) mod hooks;
mod job_context;
mod job_info;
pub(crate) mod letter;
mod line_sample;
mod line_sketch;
mod notices;
mod place;
pub(crate) mod position;
mod record_keys;
mod relocation;
mod services;
mod sink;
mod size;
mod source;
pub mod sql_tables;
mod state_store;
mod unknown_fields;
mod wakeup;
mod wrapper;

pub use self::{
    blocks::{BlockEncoder, BlockFormat, EncodedBlock},
    capabilities::{Capabilities, SourceCapabilities, WriterCapabilities},
    claims::{ClaimStore, Claims},
    commit_record::{CommitRecord, RecordChange},
    hooks::{
        BlockRead, CapabilitiesExt, DirectHooks, JoiningLetters, LagProbe, SinkRecordHooks, SourceHooks,
        SourceRecordHooks, WriterHooks, WriterRecordHooks,
    },
    job_context::JobContext,
    job_info::{IndexStorage, JobInfo, is_durable},
    letter::{DeadLetter, LetterMaker},
    line_sample::LineSample,
    notices::Notices,
    place::Place,
    relocation::{ChangedInput, Relocate, Relocation, Replacement, Replay},
    sink::{CommitOrder, Committed, Decider, MAX_VISIBLE, SinkCommitter, SinkWriter, Slot, TwoPhaseSink, TxnContext},
    size::{CheckpointHint, RecordSize},
    source::{PartitionRun, Read, Source, SourceProgress},
    state_store::StateStore,
    unknown_fields::UnknownFields,
    wakeup::{Polling, Wakeup},
    wrapper::{Wrapped, WrappedCommitter, WrappedWriter, Wrapper},
};
pub(crate) use self::{
    record_keys::{Claim, Head, Key},
    relocation::InputName,
    services::{Rows, Services},
};
