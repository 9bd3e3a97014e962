//! A job's definition: its name, source, steps, sinks and settings.

pub(super) mod clients;
pub(super) mod settings;
pub(super) mod split;

use std::{any::Any, sync::Arc};

use super::{DeadLetter, JobReport, step::DynStep};
use crate::connector::erased::{Position, PositionDecoder};

/// Creates the transform, once per split.
pub(super) type DynSteps = Box<dyn Fn() -> DynStep + Send + Sync>;

/// The functions that depend on the source's record and position types.
#[derive(Clone, Copy)]
pub(super) struct SourceType {
    /// See `JobSource::dead_letter`.
    pub(super) dead_letter: fn(&dyn Any, String) -> DeadLetter,
    pub(super) decode_position: PositionDecoder,
    /// Converts a report for `Summary::last_attempt`.
    pub(super) typed_report: fn(JobReport<Position>) -> Arc<dyn Any + Send + Sync>,
}
