//! What the built-in connectors implement besides the public traits.
//!
//! A public trait reaches each of these through one accessor, whose default has no hooks. There are two kinds:
//!
//! * `hooks` do not handle records. They include guards, so a wrapper forwards the accessor, and thereby all of them.
//! * `record_hooks` are faster ways to pass records. A wrapper that forwarded them would miss those records, so it
//!   implements them itself or leaves them out.

mod capabilities;
mod direct;
mod sink;
mod source;

pub use self::{
    capabilities::CapabilitiesExt,
    direct::DirectHooks,
    sink::{
        JoiningLetters, SinkRecordHooks, WriterHooks, WriterRecordHooks, check_record, try_write, undo_write,
        write_borrowed,
    },
    source::{BlockRead, LagProbe, SourceHooks, SourceRecordHooks},
};
pub(super) use self::{
    direct::{begin_deciding, target_id},
    sink::cannot_write_blocks,
};

/// Has the default of each hook.
pub(super) struct NoHooks;
