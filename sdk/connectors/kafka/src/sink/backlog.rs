//! Reads a long or slow marker partition once, before the deadline of a start or a command begins. All calls block.
//!
//! Compaction leaves a partition's newest segment alone, and a hosted broker's can hold a gigabyte.

use std::collections::BTreeMap;

use ratified_runtime::SinkError;

use super::{
    config::Settings,
    marker_log::{MarkerLog, Until},
    markers::Owner,
    reader::Stop,
};
use crate::mutex::Mutex;

/// A partition that reaches this offset is read in advance. A shorter one is left to each committer, unless it is slow.
const LONG: i64 = 10_000;

/// The markers that were read for each owner, with the id of the marker topic.
#[derive(Default)]
pub(super) struct Backlogs(Mutex<BTreeMap<Owner, (String, MarkerLog)>>);

impl Backlogs {
    /// The log that a new committer continues.
    pub(super) fn log_of(&self, owner: &Owner) -> MarkerLog {
        self.0.lock().get(owner).map_or_else(|| MarkerLog::new(owner.clone()), |(_, log)| log.clone())
    }

    pub(super) fn catch_up(&self, settings: &Settings, owner: &Owner) -> Result<(), SinkError> {
        let claims = settings.claim_logs.of(owner);
        let Some(end) = claims.end(settings)?.filter(|end| *end > 0) else {
            self.0.lock().remove(owner);
            return Ok(());
        };
        let is_long = end >= LONG;
        // A start reads no claims of a dead-letter sink, but this scan also shows whether a short partition is slow.
        if !(is_long && settings.is_dead_letters) {
            while_progressing(claims.read_to(), || {
                let scanned = claims.current(settings).map(drop);
                (scanned, claims.read_to())
            })?;
        }
        if is_long || claims.is_slow() {
            return self.read_markers(settings, owner, end);
        }
        self.0.lock().remove(owner);
        Ok(())
    }

    fn read_markers(&self, settings: &Settings, owner: &Owner, end: i64) -> Result<(), SinkError> {
        let topic_id = settings.readers.uncommitted.for_queries()?.identity(&settings.markers())?;
        let earlier = self.0.lock().get(owner).cloned();
        let mut log = match earlier {
            Some((id, log)) if id == topic_id && log.state.read_to() <= end => log,
            _ => MarkerLog::new(owner.clone()),
        };
        while_progressing(log.state.read_to(), || {
            let read = |reader: &_| log.read(settings, reader, Until::End(end));
            let read = settings.readers.committed.read(read);
            if !matches!(read, Ok(_) | Err(Stop::TimedOut(_) | Stop::Failed(SinkError::Retry { .. }))) {
                // The topic was truncated or has an invalid marker. The committer must find that itself.
                log = MarkerLog::new(owner.clone());
            }
            self.0.lock().insert(owner.clone(), (topic_id.clone(), log.clone()));
            (read.map(drop).map_err(Stop::into_error), log.state.read_to())
        })
    }
}

/// Repeats a scan after a temporary error, unless it has not moved. `scan` also returns the offset that it has reached.
fn while_progressing(mut from: i64, mut scan: impl FnMut() -> (Result<(), SinkError>, i64)) -> Result<(), SinkError> {
    loop {
        match scan() {
            (Err(error @ SinkError::Retry { .. }), offset) if offset != from => {
                tracing::warn!(%error, offset, "reading the Kafka marker topic was interrupted; resuming");
                from = offset;
            }
            (result, _) => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interrupted_scan_is_resumed_until_it_stops_moving() {
        let temporary = |offset| (Err(SinkError::determinate("timed out")), offset);
        for (scans, is_complete) in [
            (vec![temporary(3), temporary(5), (Ok(()), 9)], true),
            (vec![temporary(3), temporary(3)], false),
            (vec![(Err(SinkError::unusable("invalid marker")), 3)], false),
        ] {
            let mut scans = scans.into_iter();
            assert_eq!(while_progressing(0, || scans.next().unwrap()).is_ok(), is_complete);
            assert_eq!(scans.len(), 0);
        }
    }
}
