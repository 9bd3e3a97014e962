//! Connectors behind trait objects, so that the runtime and the job driver are compiled once, in this crate.
//!
//! The typed public APIs convert their connector here. Records cross the boundary as a [`Batch`], so a dynamic call
//! is made per batch, not per record.
//!
//! An `async fn` is compiled in every crate that awaits it. A function that a typed API calls therefore returns a
//! `BoxFuture`, which keeps its code in this crate.
//!
//! `Job`, `JobBuilder`, `Runner`, `JobSink` and `EngineSink` are thin typed shells that convert their arguments. A
//! `Composite` converts its members in the same way. Half messages and participants are still generic over their sink.
//!
//! | Typed | Erased |
//! |---|---|
//! | `TwoPhaseSink`, `SinkWriter`, `SinkCommitter` | `DynSink`, `DynWriter`, `DynCommitter` |
//! | `Source`, `Step` | `DynSource`, `DynStep` |
//! | `Vec<Record>` | `Batch`: one allocation and one dynamic call per batch |
//! | A handle, a position | `Handle`, `Position` |
//!
//! Keep these rules when you change the driver:
//!
//! * Forward a new connector method here. The erased traits have no defaults, except for `commit_output`, so the
//!   compiler names each other implementation.
//! * Put a loop over a batch's records in typed code. Only the handling of rejected records makes a dynamic call per
//!   record.

mod batch;
mod handle;
mod position;
mod sink;
mod size;
mod slots;
mod source;

use std::{any::Any, sync::Arc};

pub(crate) use self::{
    batch::Batch,
    handle::{AnyHandle, Handle},
    position::{Position, PositionDecoder},
    sink::{DynCommitter, DynSink, DynWriter, Rejected, erase_sink},
    size::BatchSize,
    slots::{Portion, Slots},
    source::{DynRead, DynSource, erase_source},
};

/// A [`BlockFormat`](super::BlockFormat) of a source's records.
pub(crate) type AnyBlockFormat = Arc<dyn Any + Send + Sync>;

/// Adapts a typed value to the matching trait of this module.
struct Erased<T>(T);

/// The result of a downcast. The typed APIs pair each connector with its own records, handles and positions.
#[allow(clippy::expect_used, reason = "a mismatch is a bug in this crate, and continuing would lose records")]
fn matched<T>(downcast: Option<T>) -> T {
    downcast.expect("a value reached a connector of another type")
}

pub(crate) fn typed<T: 'static>(value: &dyn Any) -> &T {
    matched(value.downcast_ref())
}
