//! Keeps the lag gauges true while a job is paused or parked, when no driver measures them.

use std::{convert::Infallible, sync::Arc, time::Duration};

use tokio::time::{Instant, sleep, timeout};

use super::splits::Splits;
use crate::{
    boxed::boxed,
    commit::metrics::JobGauges,
    connector::{erased::Position, position::Checkpoint},
    job::{JobError, JobState, LagProbe, SourceProgress, definition::Definition, driver::lag},
};

/// Each measurement also reads the job's position from its destination.
const MIN_PAUSE: Duration = Duration::from_secs(10);

pub(super) async fn watch(
    splits: &Splits,
    probe: Option<Arc<dyn LagProbe<Position>>>,
    gauges: &JobGauges,
) -> Infallible {
    loop {
        splits.control.health.wait_for(is_stopped).await;
        // The driver's last value gets older, and a zero would be false.
        gauges.stopped(None, None, None);
        let measure_repeatedly = async {
            let Some(probe) = &probe else { return std::future::pending().await };
            loop {
                let started = Instant::now();
                let measured = timeout(lag::TIMEOUT, boxed(measure(&splits.job, &**probe))).await;
                // A migration may have shut the source down, so a failure raises no alarm.
                let lag = measured.ok().and_then(Result::ok).unwrap_or_default();
                gauges.stopped(lag.lag_records, lag.lag_bytes, lag.lag_time);
                sleep(lag::pause_after(started.elapsed()).max(MIN_PAUSE)).await;
            }
        };
        tokio::select! {
            biased;
            _ = splits.control.health.wait_for(|state| !is_stopped(state)) => {}
            () = measure_repeatedly => {}
        }
        gauges.resumed();
    }
}

const fn is_stopped(state: &JobState) -> bool {
    matches!(state, JobState::Paused(_) | JobState::Parked(_))
}

/// Reads the position each time, because a command can move it.
async fn measure(job: &Definition, probe: &dyn LagProbe<Position>) -> Result<SourceProgress, JobError> {
    let found = job.glance().await?;
    let stored = Checkpoint::of_commit(found.position.as_deref())?;
    let position = stored.map(|stored| (job.source_type.decode_position)(stored.position)).transpose()?;
    probe.lag(position.as_ref()).await.map_err(JobError::Source)
}
