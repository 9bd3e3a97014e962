//! Readiness and statistics, for `/readyz`, `/metrics`, the overview and the systemd watchdog.
//!
//! Both come from the *writer* of each local partition, the thread that runs its state machine. A *probe* is a request
//! for a writer's statistics. The writer responds between two durable writes, so a response also shows that it is not
//! stuck.

use std::time::Duration;

use ratified_core::{Gauges, Stats};
use ratified_protocol::{Code, PartitionState, Problem};
use tokio::time::Instant;

use super::{Frontend, loading_problem};
use crate::{http::response, partitions::PartitionRoute, telemetry::overview::WriterStats, tls::ServerTls};

impl Frontend {
    /// Returns the counters and gauges of each local writer; `None` for one that has stopped or times out.
    async fn probe_writers(&self) -> Vec<Option<(Stats, Gauges)>> {
        let deadline = Instant::now() + Duration::from_millis(self.0.limits.writer_timeout_ms);
        let partitions = self.0.partition_table.routes().filter_map(|(_, route)| route.partition().cloned());
        // Send all probes first, so that the writers respond concurrently.
        let probes: Vec<_> = partitions.map(|partition| partition.inbox.probe()).collect();
        let mut results = Vec::with_capacity(probes.len());
        for probe in probes {
            results.push(tokio::time::timeout_at(deadline, probe).await.ok().and_then(Result::ok));
        }
        results
    }

    /// Checks that this process can serve requests: the store is available, the local partitions are loaded and not
    /// closed, and their writers respond. A cluster member must also have read the cluster's state at least once.
    pub(crate) async fn check_ready(&self) -> Result<(), Problem> {
        // Not part of `is_responsive`: a watchdog restart would not end an outage of the store.
        if let Some(cause) = self.0.partition_table.outage().filter(|_| !self.is_closed()) {
            // The cause names internal addresses and `/readyz` is public, so hide the cause if authentication is on.
            let store = if self.peer_client().is_some() { "etcd" } else { "the store" };
            let public_detail = format!("{store} is unavailable; `ratify status` shows the cause");
            let detail = if self.authenticator().is_enforced() { public_detail } else { cause };
            return Err(Problem::new(Code::StorageUnavailable, detail));
        }
        self.check_partitions()?;
        if self.is_responsive().await {
            return Ok(());
        }
        // A partition may have closed during the probe. That is the more precise error.
        self.check_partitions()?;
        Err(Problem::new(
            Code::StorageUnavailable,
            "the writer has stopped or is stalled; check the store and the coordinator's log",
        ))
    }

    /// Returns whether every local writer responds within `writer_timeout_ms`.
    pub(crate) async fn is_responsive(&self) -> bool {
        self.probe_writers().await.iter().all(Option::is_some)
    }

    fn check_partitions(&self) -> Result<(), Problem> {
        self.0.partition_table.routes().try_for_each(|(partition, route)| match route {
            PartitionRoute::Serving(_) => Ok(()),
            PartitionRoute::Closed(code, _) => Err(response::closed_problem(code)),
            // A cluster member can forward requests once it has seen who owns the partitions.
            PartitionRoute::NotLocal
                if self.peer_client().is_some() && self.0.partition_table.observation().is_some() =>
            {
                Ok(())
            }
            PartitionRoute::NotLocal => Err(self.not_local_problem(partition)),
            PartitionRoute::Loading => Err(loading_problem()),
        })
    }

    /// Returns the sum of all local writers' statistics. Returns `None` if a writer does not respond or, outside a
    /// cluster, while there is no writer.
    pub(crate) async fn writer_stats(&self) -> Option<WriterStats> {
        // Start from `final_stats`, the totals of the writers that have already stopped. Reading them before the probes
        // ensures that a writer that stops meanwhile is not counted twice. It may be missed instead, which is harmless:
        // the exported counters ignore a lower value.
        let mut stats = self.0.metrics.final_stats();
        let writers = self.probe_writers().await.into_iter().collect::<Option<Vec<_>>>()?;
        if writers.is_empty() && self.peer_client().is_none() {
            return None;
        }
        let mut gauges = Gauges::default();
        for (writer_stats, writer_gauges) in &writers {
            stats = stats.plus(writer_stats);
            gauges = gauges.plus(writer_gauges);
        }
        let routes = self.0.partition_table.routes();
        let queued = routes.filter_map(|(_, route)| route.partition().map(|partition| partition.inbox.len())).sum();
        Some(WriterStats { stats, gauges, queued })
    }

    /// Renders the Prometheus metrics. If a writer is stopped or stuck, the writers' metrics keep their last values.
    pub(crate) async fn render_metrics(&self, states: &[PartitionState]) -> String {
        if let Some(WriterStats { stats, gauges, queued }) = self.writer_stats().await {
            self.0.metrics.observe(&stats, &gauges, queued);
        }
        if let Some(cluster_metrics) = self.0.metrics.cluster() {
            cluster_metrics.observe(states);
        }
        if let Some(expires) = self.tls().and_then(ServerTls::certificate_expiry) {
            self.0.metrics.set_certificate_expiry(expires);
        }
        self.0.metrics.set_store_up(self.0.partition_table.outage().is_none());
        self.0.metrics.render()
    }
}
