//! Measures how far the last commit is behind the source's WAL.

use std::{collections::VecDeque, time::Duration};

use async_trait::async_trait;
use ratified_runtime::{Cause, job::SourceProgress, spi::LagProbe};
use tokio::{
    sync::{Mutex, watch},
    time::Instant,
};

use super::{APPLICATION_NAME, CdcPosition, Lsn, settings::Settings, slot::Slot};
use crate::database::Session;

const MAX_SIGHTINGS: usize = 1024;

pub(super) struct WalLag {
    settings: Settings,
    /// The estimated rows that are left of the snapshot, if this process has taken one.
    snapshot_rows: watch::Receiver<Option<u64>>,
    /// The idle connection, and the ends of the WAL that were seen.
    state: Mutex<(Option<Session>, Sightings)>,
}

impl WalLag {
    pub(super) fn new(settings: Settings, snapshot_rows: watch::Receiver<Option<u64>>) -> Self {
        Self { settings, snapshot_rows, state: Mutex::default() }
    }
}

#[async_trait]
impl LagProbe<CdcPosition> for WalLag {
    async fn lag(&self, committed: Option<&CdcPosition>) -> Result<SourceProgress, Cause> {
        let mut state = self.state.lock().await;
        let (idle, sightings) = &mut *state;
        let session = match idle.take().filter(Session::is_open) {
            Some(session) => session,
            None => Session::connect(&self.settings.publication.database, APPLICATION_NAME).await?,
        };
        let name = &self.settings.slot;
        let progress = SourceProgress::default().lag_records(*self.snapshot_rows.borrow());
        let slot = Slot::read(&session, name).await?;
        *idle = Some(session);
        // A paused or parked job has no monitor, while its slot keeps growing.
        if let Some(slot) = &slot {
            super::monitor::report_retained_wal(name, slot);
        }
        let committed = committed.map(CdcPosition::lsn).filter(|lsn| *lsn != Lsn::default());
        if slot.is_none() && committed.is_none() {
            return Ok(progress);
        }
        // The slot is never ahead of the last commit, so it stands in while the job cannot learn its position.
        let slot = Slot::usable(slot, name)?;
        let committed = committed.unwrap_or(slot.confirmed);
        let age = sightings.oldest_after(committed, slot.wal_end, Instant::now());
        Ok(progress.lag_bytes(slot.wal_end.0.saturating_sub(committed.0)).lag_time(age))
    }
}

/// When each end of the WAL was first seen. The time of unread WAL is not known otherwise.
#[derive(Default)]
struct Sightings(VecDeque<(Lsn, Instant)>);

impl Sightings {
    /// Notes the present end, and returns for how long WAL after `committed` has been known to exist.
    fn oldest_after(&mut self, committed: Lsn, wal_end: Lsn, now: Instant) -> Duration {
        if self.0.len() >= MAX_SIGHTINGS {
            self.0 = self.0.iter().copied().step_by(2).collect();
        }
        if self.0.back().is_none_or(|(last, _)| *last < wal_end) {
            self.0.push_back((wal_end, now));
        }
        self.0.retain(|(lsn, _)| *lsn > committed);
        self.0.front().map_or(Duration::ZERO, |(_, seen)| now - *seen)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_age_grows_while_the_commit_stands_still_and_memory_does_not() {
        let mut sightings = Sightings::default();
        let start = Instant::now();
        let mut age = |committed, end, second| {
            sightings.oldest_after(Lsn(committed), Lsn(end), start + Duration::from_secs(second)).as_secs()
        };
        assert_eq!([age(5, 5, 0), age(5, 8, 10), age(5, 9, 20), age(8, 9, 30), age(9, 9, 40)], [0, 0, 10, 10, 0]);
        assert_eq!((100..5000).map(|second| age(9, second, second)).max(), Some(4899));
        assert!(sightings.0.len() <= MAX_SIGHTINGS);
    }
}
