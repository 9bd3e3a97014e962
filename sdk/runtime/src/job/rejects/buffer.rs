//! Keeps a checkpoint's outputs in case the sink rejects one, unless reading the checkpoint again is cheaper.
//!
//! If the transform is repeatable and the source can rewind, the job keeps no outputs. It reads the checkpoint again
//! after a rejection, and buffers only until the input is clean again.

use std::{collections::VecDeque, mem};

use super::outputs::{Group, Groups, Outputs};
use crate::connector::erased::Batch;

/// How the outputs of a rejected checkpoint are obtained again.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(in crate::job) enum Retention {
    /// They are kept in memory.
    #[default]
    Keep,
    /// They are not kept. The job returns to the last commit and continues with `KeepFor`.
    Rewind,
    /// They are kept until this many inputs have passed without a rejection.
    KeepFor(u64),
}

impl Retention {
    /// Keeping outputs for twice as many inputs as the rejected checkpoint had limits the work that rewinds waste. A
    /// transform that is not repeatable rewinds only while its buffer overflows.
    pub(super) fn after_rejection(self, inputs: u64, is_repeatable: bool) -> Self {
        match self {
            Self::KeepFor(left) => Self::KeepFor(left.max(inputs.saturating_mul(2))),
            Self::Rewind if is_repeatable => Self::Rewind,
            _ => Self::Keep,
        }
    }

    pub(super) const fn after_clean(self, inputs: u64, is_repeatable: bool) -> Self {
        match self {
            Self::KeepFor(left) if left >= inputs => Self::KeepFor(left - inputs),
            Self::KeepFor(_) | Self::Rewind if is_repeatable => Self::Rewind,
            _ => Self::Keep,
        }
    }
}

#[derive(Default)]
pub(super) struct ReplayBuffer {
    pub(super) retention: Retention,
    pub(super) outputs: Outputs,
    /// The estimated memory of the checkpoint's outputs, whether or not they are kept.
    pub(super) output_bytes: usize,
    /// The checkpoints since the sink last rejected one.
    pub(super) clean_checkpoints: u32,
    inputs: usize,
    /// The `size_of` one output.
    record_bytes: usize,
    /// Batches of the previous checkpoint. Each new batch or idle read frees one, so that no checkpoint waits for all.
    retired: VecDeque<Batch>,
}

impl ReplayBuffer {
    pub(super) fn new(retention: Retention) -> Self {
        Self { retention, ..Self::default() }
    }

    pub(super) fn keep(&mut self, batch: &mut Batch, sent: usize) {
        self.outputs.keep_batch(batch, sent);
        self.retired.pop_front();
    }

    pub(super) fn account(&mut self, inputs: usize, bytes: usize, record_bytes: usize) {
        self.record_bytes = record_bytes;
        self.inputs += inputs;
        self.output_bytes = self.output_bytes.saturating_add(bytes);
        if inputs == 0 {
            self.retired.pop_front();
        }
    }

    /// The estimated memory that a search needs. Inputs without outputs count too.
    pub(super) fn bytes(&self) -> usize {
        self.output_bytes.saturating_add(self.inputs * (size_of::<Group>() + self.record_bytes))
    }

    pub(super) fn take_groups(&mut self) -> Groups {
        self.retired.clear();
        mem::take(&mut self.outputs).into_groups()
    }

    pub(super) fn clear(&mut self) {
        self.retired = mem::take(&mut self.outputs).into_batches().into();
        self.inputs = 0;
        self.output_bytes = 0;
    }
}
