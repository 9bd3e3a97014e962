//! The part of a job's settings that concerns rejected inputs.

use std::{sync::Arc, time::Duration};

use super::{Allowance, DeadLetterBudget, Siblings};

/// The driver's `JobConfig` documents the fields.
pub(in crate::job) struct RejectsConfig {
    pub(in crate::job) client: String,
    pub(in crate::job) letter_destination: Option<String>,
    pub(in crate::job) allowance: Option<Arc<Allowance>>,
    pub(in crate::job) budget: DeadLetterBudget,
    pub(in crate::job) siblings: Siblings,
    pub(in crate::job) replay_buffer_bytes: usize,
    pub(in crate::job) write_time: Option<Duration>,
    /// Set if the sink runs the program's statements, which may rely on the size of a batch.
    pub(in crate::job) max_write_records: Option<usize>,
    pub(in crate::job) is_per_input: bool,
    /// From the source's capabilities.
    pub(in crate::job) is_bounded: bool,
    pub(in crate::job) splits_records: bool,
}

impl RejectsConfig {
    pub(super) fn is_rehearsal(&self) -> bool {
        self.allowance.as_ref().is_some_and(|allowance| allowance.rehearsal.is_some())
    }
}
