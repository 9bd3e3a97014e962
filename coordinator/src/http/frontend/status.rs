//! Readiness and statistics. Both come from a probe of each local partition's writer.

use std::time::Duration;

use ratified_core::{Gauges, Stats};
use ratified_protocol::{Code, PartitionState, Problem};
use tokio::time::Instant;

use super::{Frontend, loading};
use crate::{http::response, partitions::Door, telemetry::overview::Numbers, tls::Tls};

impl Frontend {
    /// What the writer of each partition that is served says about its state machine; `None` for one that has ended or does
    /// not come to it in time.
    async fn probe(&self) -> Vec<Option<(Stats, Gauges)>> {
        let end = Instant::now() + Duration::from_millis(self.0.limits.writer_timeout_ms);
        let open = self.0.doors.all().filter_map(|(_, door)| door.open().cloned());
        let asked: Vec<_> = open.map(|open| open.inbox.probe()).collect();
        let mut told = Vec::with_capacity(asked.len());
        for answer in asked {
            told.push(tokio::time::timeout_at(end, answer).await.ok().and_then(Result::ok));
        }
        told
    }

    /// Whether requests are carried out: what this process has is loaded, not closed, and its writers run. Where others have
    /// the rest, the process must have seen them.
    ///
    /// # Errors
    /// The code that requests are, or would be, answered with.
    pub(crate) async fn ready(&self) -> Result<(), Problem> {
        // Not part of `gets_on`: a watchdog restart would not end an outage of the store.
        if let Some(cause) = self.0.doors.unavailable().filter(|_| !self.is_closed()) {
            // Probes are unauthenticated, and the cause names internal addresses.
            let store = if self.relay().is_some() { "etcd" } else { "the store" };
            let public = format!("{store} is unavailable; `ratify status` shows the cause");
            let detail = if self.access().is_enforced() { public } else { cause };
            return Err(Problem::new(Code::StorageUnavailable, detail));
        }
        self.check_doors()?;
        if self.gets_on().await {
            return Ok(());
        }
        self.check_doors()?;
        Err(Problem::new(
            Code::StorageUnavailable,
            "the writer has stopped or is stalled; check the store and the coordinator's log",
        ))
    }

    /// Whether all writers that there are have taken a turn in time.
    pub(crate) async fn gets_on(&self) -> bool {
        self.probe().await.iter().all(Option::is_some)
    }

    fn check_doors(&self) -> Result<(), Problem> {
        self.0.doors.all().try_for_each(|(partition, door)| match door {
            Door::Open(_) => Ok(()),
            Door::Ended(code, _) => Err(response::closed(code)),
            Door::Away if self.relay().is_some() && self.0.doors.seen().is_some() => Ok(()),
            Door::Away => Err(self.away(partition)),
            Door::Loading => Err(loading()),
        })
    }

    /// What all writers say about themselves together; `None` if one does not, or there is none and nobody else has the store.
    pub(crate) async fn numbers(&self) -> Option<Numbers> {
        // First: of a writer that ends meanwhile, this or the writer tells. A counter that is told less stays as it is.
        let ended = self.0.metrics.ended();
        let told: Option<Vec<_>> = self.probe().await.into_iter().collect();
        let told = told.filter(|told| !told.is_empty() || self.relay().is_some())?;
        let (stats, gauges) = told
            .iter()
            .fold((ended, Gauges::default()), |(stats, gauges), (more, now)| (stats.plus(more), gauges.plus(now)));
        let queued = self.0.doors.all().filter_map(|(_, door)| door.open().map(|open| open.inbox.len())).sum();
        Some(Numbers { stats, gauges, queued })
    }

    /// The numbers as they are now; those of the last time of a writer that has ended or is stuck.
    pub(crate) async fn render_metrics(&self, states: &[PartitionState]) -> String {
        if let Some(Numbers { stats, gauges, queued }) = self.numbers().await {
            self.0.metrics.observe(&stats, &gauges, queued);
        }
        if let Some(shared) = self.0.metrics.shared() {
            shared.observe(states);
        }
        if let Some(expires) = self.tls().and_then(Tls::expires) {
            self.0.metrics.certificate_expires(expires);
        }
        self.0.metrics.set_store_up(self.0.doors.unavailable().is_none());
        self.0.metrics.render()
    }
}
