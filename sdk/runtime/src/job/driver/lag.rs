//! Measures the lag from the last published position, on a task that a blocked pipeline does not stop.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use crate::{
    commit::{OwnedTask, metrics::JobGauges},
    connector::erased::Position,
    error::Cause,
    job::LagProbe,
    redact::escaped,
};

const PERIOD: Duration = Duration::from_secs(5);
pub(in crate::job) const TIMEOUT: Duration = Duration::from_secs(60);
const DUTY: u32 = 10;

/// A slow probe runs less often, so that it takes at most a tenth of the time.
pub(in crate::job) fn pause_after(probing: Duration) -> Duration {
    (probing * DUTY).clamp(PERIOD, TIMEOUT)
}

pub(super) fn start(
    probe: Arc<dyn LagProbe<Position>>,
    published: watch::Receiver<Option<Position>>,
    gauges: Arc<JobGauges>,
) -> OwnedTask {
    OwnedTask::spawn(async move {
        let mut pause = PERIOD;
        let mut has_failed = false;
        loop {
            sleep(pause).await;
            let started = Instant::now();
            let position = published.borrow().clone();
            let measured = timeout(TIMEOUT, probe.lag(position.as_ref())).await;
            let measured = measured.unwrap_or_else(|_| Err(Cause::temporary("the source does not respond")));
            if measured.as_ref().is_err_and(Cause::is_temporary) {
                gauges.source_unreachable();
            }
            match measured {
                Ok(lag) => {
                    gauges.probed(lag.lag_records, lag.lag_bytes, lag.lag_time);
                    pause = pause_after(started.elapsed());
                    has_failed = false;
                }
                Err(error) if !std::mem::replace(&mut has_failed, true) => {
                    tracing::warn!(error = %escaped(&error), "cannot measure the lag")
                }
                Err(_) => {}
            }
        }
    })
}
