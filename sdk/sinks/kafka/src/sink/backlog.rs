//! Reads a long marker partition once, before the deadline of a start or a command begins. All calls block.
//!
//! Compaction leaves a partition's newest segment alone, and a hosted broker's can hold a gigabyte.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

use ratified_runtime::SinkError;

use super::{
    config::Settings,
    link::patience,
    marker_log::{MarkerLog, Until},
    markers::Owner,
    reader::Stop,
};

/// Each committer reads a partition that ends before this offset by itself.
const LONG: i64 = 10_000;

/// What was read of each owner, with the id of the marker topic.
#[derive(Default)]
pub(super) struct Backlogs(Mutex<BTreeMap<Owner, (String, MarkerLog)>>);

impl Backlogs {
    fn all(&self) -> MutexGuard<'_, BTreeMap<Owner, (String, MarkerLog)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The log that a new committer continues.
    pub(super) fn log_of(&self, owner: &Owner) -> MarkerLog {
        self.all().get(owner).map_or_else(|| MarkerLog::new(owner.clone()), |(_, log)| log.clone())
    }

    pub(super) fn catch_up(&self, settings: &Settings, owner: &Owner) -> Result<(), SinkError> {
        let earlier = self.all().remove(owner);
        let claims = settings.claim_logs.of(owner);
        let Some(end) = claims.end(settings)?.filter(|end| *end >= LONG) else { return Ok(()) };
        let topic_id = settings.readers.uncommitted.for_queries()?.identity(&settings.markers())?;
        let mut log = match earlier {
            Some((id, log)) if id == topic_id && log.known.read_to() <= end => log,
            _ => MarkerLog::new(owner.clone()),
        };
        let read = |reader: &_| log.read(settings, reader, Until::End(end), patience(settings));
        settings.readers.committed.read(read).map_err(Stop::into_error)?;
        self.all().insert(owner.clone(), (topic_id, log));
        if settings.is_dead_letters { Ok(()) } else { settings.claim_logs.of(owner).catch_up(settings) }
    }
}
