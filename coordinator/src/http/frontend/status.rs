//! Readiness and statistics. Both come from a probe of each local partition's writer.

use std::time::Duration;

use ratified_core::{Gauges, Stats};
use ratified_protocol::{Code, PartitionState, Problem};
use tokio::time::Instant;

use super::{Frontend, loading_problem};
use crate::{http::response, partitions::PartitionRoute, telemetry::overview::WriterStats, tls::ServerTls};

impl Frontend {
    /// What the writer of each partition that is served says about its state machine; `None` for one that has ended or does
    /// not come to it in time.
    async fn probe(&self) -> Vec<Option<(Stats, Gauges)>> {
        let end = Instant::now() + Duration::from_millis(self.0.limits.writer_timeout_ms);
        let open = self.0.partition_table.routes().filter_map(|(_, door)| door.partition().cloned());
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
    pub(crate) async fn check_ready(&self) -> Result<(), Problem> {
        // Not part of `is_responsive`: a watchdog restart would not end an outage of the store.
        if let Some(cause) = self.0.partition_table.outage().filter(|_| !self.is_closed()) {
            // Probes are unauthenticated, and the cause names internal addresses.
            let store = if self.peer_client().is_some() { "etcd" } else { "the store" };
            let public = format!("{store} is unavailable; `ratify status` shows the cause");
            let detail = if self.authenticator().is_enforced() { public } else { cause };
            return Err(Problem::new(Code::StorageUnavailable, detail));
        }
        self.check_partitions()?;
        if self.is_responsive().await {
            return Ok(());
        }
        self.check_partitions()?;
        Err(Problem::new(
            Code::StorageUnavailable,
            "the writer has stopped or is stalled; check the store and the coordinator's log",
        ))
    }

    /// Whether all writers that there are have taken a turn in time.
    pub(crate) async fn is_responsive(&self) -> bool {
        self.probe().await.iter().all(Option::is_some)
    }

    fn check_partitions(&self) -> Result<(), Problem> {
        self.0.partition_table.routes().try_for_each(|(partition, door)| match door {
            PartitionRoute::Serving(_) => Ok(()),
            PartitionRoute::Closed(code, _) => Err(response::closed_problem(code)),
            PartitionRoute::NotLocal
                if self.peer_client().is_some() && self.0.partition_table.observation().is_some() =>
            {
                Ok(())
            }
            PartitionRoute::NotLocal => Err(self.not_local_problem(partition)),
            PartitionRoute::Loading => Err(loading_problem()),
        })
    }

    /// What all writers say about themselves together; `None` if one does not, or there is none and nobody else has the store.
    pub(crate) async fn writer_stats(&self) -> Option<WriterStats> {
        // First: of a writer that ends meanwhile, this or the writer tells. A counter that is told less stays as it is.
        let ended = self.0.metrics.final_stats();
        let told: Option<Vec<_>> = self.probe().await.into_iter().collect();
        let told = told.filter(|told| !told.is_empty() || self.peer_client().is_some())?;
        let (stats, gauges) = told
            .iter()
            .fold((ended, Gauges::default()), |(stats, gauges), (more, now)| (stats.plus(more), gauges.plus(now)));
        let queued =
            self.0.partition_table.routes().filter_map(|(_, door)| door.partition().map(|open| open.inbox.len())).sum();
        Some(WriterStats { stats, gauges, queued })
    }

    /// The numbers as they are now; those of the last time of a writer that has ended or is stuck.
    pub(crate) async fn render_metrics(&self, states: &[PartitionState]) -> String {
        if let Some(WriterStats { stats, gauges, queued }) = self.writer_stats().await {
            self.0.metrics.observe(&stats, &gauges, queued);
        }
        if let Some(shared) = self.0.metrics.cluster() {
            shared.observe(states);
        }
        if let Some(expires) = self.tls().and_then(ServerTls::certificate_expiry) {
            self.0.metrics.set_certificate_expiry(expires);
        }
        self.0.metrics.set_store_up(self.0.partition_table.outage().is_none());
        self.0.metrics.render()
    }
}
