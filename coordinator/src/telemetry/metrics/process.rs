//! The standard `process_*` metrics that Prometheus client libraries export, and `ratified_build_info`.

use std::{sync::LazyLock, time::SystemTime};

use metrics::{Counter, Gauge};

use super::{counter, gauge};

/// The time at which this process first registered its metrics, which approximates its start time.
///
/// The operating system has the exact time, but hides it from a sandboxed service that may see only its own processes.
static START_TIME: LazyLock<SystemTime> = LazyLock::new(SystemTime::now);

/// The process metrics that are read from the operating system at each scrape.
#[cfg_attr(not(target_os = "linux"), allow(dead_code, reason = "only Linux reports these values"))]
pub(super) struct ProcessMetrics {
    cpu_seconds: Counter,
    open_fds: Gauge,
    max_fds: Gauge,
    resident_bytes: Gauge,
    threads: Gauge,
}

impl ProcessMetrics {
    /// Registers the metrics with the current recorder, and sets the two that never change.
    pub(super) fn new() -> Self {
        let build = "ratified_build_info";
        metrics::describe_gauge!(build, "Always 1; the label is the running version.");
        metrics::gauge!(build, "version" => env!("CARGO_PKG_VERSION")).set(1.0);
        let started = START_TIME.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        gauge("process_start_time_seconds", "Process start time, in Unix time.").set(started.as_secs_f64());
        Self {
            cpu_seconds: counter("process_cpu_seconds_total", "CPU time used, in whole seconds."),
            open_fds: gauge("process_open_fds", "Open file descriptors."),
            max_fds: gauge("process_max_fds", "Limit on open file descriptors."),
            resident_bytes: gauge("process_resident_memory_bytes", "Resident memory in bytes."),
            threads: gauge("process_threads", "Operating system threads."),
        }
    }

    /// Updates the metrics from `/proc`. Does nothing on systems other than Linux.
    pub(super) fn observe(&self) {
        #[cfg(target_os = "linux")]
        // A metric that cannot be read keeps its last value. The error must not fail the whole scrape.
        let _ = self.read_proc();
    }

    #[cfg(target_os = "linux")]
    #[expect(clippy::cast_precision_loss, reason = "metric values may be approximate")]
    fn read_proc(&self) -> procfs::ProcResult<()> {
        use procfs::{WithCurrentSystemInfo, process::LimitValue};

        let process = procfs::process::Process::myself()?;
        let stat = process.stat()?;
        let ticks_per_second = procfs::ticks_per_second().max(1);
        self.cpu_seconds.absolute(stat.utime.saturating_add(stat.stime) / ticks_per_second);
        self.resident_bytes.set(stat.rss_bytes().get() as f64);
        self.threads.set(stat.num_threads as f64);
        self.open_fds.set(process.fd_count()? as f64);
        let max_fds = match process.limits()?.max_open_files.soft_limit {
            LimitValue::Value(count) => count as f64,
            LimitValue::Unlimited => f64::INFINITY,
        };
        self.max_fds.set(max_fds);
        Ok(())
    }
}
