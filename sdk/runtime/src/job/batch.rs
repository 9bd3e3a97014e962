//! Describes a batch on its way from the source to the sink.

use std::sync::Arc;

use tokio::{sync::Mutex, time::Instant};

use super::{DeadLetter, fingerprint::Fingerprints};
use crate::connector::{
    LetterMaker, LineSample, PartitionRun, SourceProgress,
    erased::{Batch, DynSource, Position},
};

/// A stage locks its source or transform for one batch. The search for rejected records locks them to pause the stage.
pub(super) type Shared<T> = Arc<Mutex<T>>;

pub(super) type SharedSource = Shared<Box<dyn DynSource>>;

/// A point in the source.
#[derive(Clone)]
pub(super) struct Mark {
    pub(super) position: Position,
    /// Empty unless the job stores descriptions.
    pub(super) description: String,
    /// A checkpoint may end here.
    pub(super) is_boundary: bool,
    /// The source's own answer. `is_boundary` is always set in a rehearsal of `skip` that ignores the boundaries.
    pub(super) is_source_boundary: bool,
    /// The read that ended here found no records.
    pub(super) is_idle: bool,
    pub(super) progress: SourceProgress,
    pub(super) sample: Option<LineSample>,
}

impl Mark {
    pub(super) fn of(source: &mut dyn DynSource) -> Self {
        let position = source.position();
        let description = source.describe(&position);
        let sample = source.line_sample().cloned();
        Self {
            position,
            description,
            is_boundary: source.at_boundary(),
            is_source_boundary: source.at_boundary(),
            is_idle: false,
            progress: source.progress(),
            sample,
        }
    }
}

/// A batch without its records.
pub(super) struct ReadInfo {
    pub(super) read_at: Instant,
    pub(super) requested: usize,
    pub(super) count: usize,
    pub(super) rows: u64,
    /// 0 if the source reports no sizes.
    pub(super) bytes: usize,
    /// The memory of the records, if the source reports it.
    pub(super) memory: usize,
    /// The ascending indexes of the records that hold several rows.
    pub(super) batches: Vec<usize>,
    pub(super) copies: Batch,
    pub(super) fingerprints: Fingerprints,
    /// A dead letter for each record, prepared in case the source can neither repeat nor copy it.
    pub(super) letters: Vec<DeadLetter>,
    /// Makes the letter of any record, if the job expects rejections and has no copies.
    pub(super) letter_maker: Option<LetterMaker>,
    pub(super) runs: Vec<PartitionRun>,
    pub(super) end: Mark,
    /// The records have already been transformed and encoded.
    pub(super) is_encoded: bool,
    pub(super) is_last: bool,
}

impl ReadInfo {
    /// Whether the read was full, or the source reports a lag.
    pub(super) fn has_more(&self) -> bool {
        if self.end.is_idle { self.end.progress.lag_records > Some(0) } else { self.count >= self.requested }
    }
}
