//! The options of a change capture source. The public ones are documented on `CdcSource`.

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use super::{Publication, takeover::JobKey};
use crate::sink::mirror::Notes;

#[derive(Debug, Clone)]
pub(super) struct Settings {
    pub(super) publication: Publication,
    pub(super) slot: String,
    pub(super) until_caught_up: bool,
    pub(super) whole_rows: bool,
    pub(super) allow_schema_changes: bool,
    pub(super) allow_removed_tables: bool,
    pub(super) copies_tables: bool,
    pub(super) accepted: Vec<String>,
    /// Identifies the connections of a job that runs under `Job::named`. `None` otherwise.
    pub(super) job_key: Option<JobKey>,
    /// The stream is read only to find the change that stops it.
    pub(super) is_rehearsal: bool,
    /// `accept` has given up lost changes, so the next snapshot replaces the slot and continues the earlier output.
    pub(super) follows_gap: bool,
    pub(super) mirror: MirrorLink,
}

impl Settings {
    pub(super) fn timeout(&self) -> Duration {
        self.publication.database.timeout
    }

    pub(super) fn feeds_mirror(&self) -> bool {
        self.mirror.get().is_some()
    }
}

/// Lets a mirror tell its source where the target keeps its notes.
#[derive(Debug, Clone, Default)]
pub(crate) struct MirrorLink(Arc<Mutex<Option<Notes>>>);

impl MirrorLink {
    pub(crate) fn set(&self, notes: Notes) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(notes);
    }

    pub(super) fn get(&self) -> Option<Notes> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
