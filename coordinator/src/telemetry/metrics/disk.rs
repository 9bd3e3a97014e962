//! Metrics for the size and the free space of the file system that holds the data directory.

use std::{path::PathBuf, sync::Arc, time::Duration};

use rustix::fs::{StatVfs, statvfs};
use tokio::{sync::watch, task::spawn_blocking, time::sleep};

use super::Metrics;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);

/// Samples the file system of `directory` periodically, until `stop` becomes `true`.
///
/// Sampling in the background keeps a hung disk from blocking `/metrics`. A failed sample leaves the gauges unchanged.
pub(crate) async fn sample_disk_space(directory: PathBuf, metrics: Arc<Metrics>, mut stop: watch::Receiver<bool>) {
    let sample_loop = async {
        loop {
            let path = directory.clone();
            if let Ok(Ok(disk)) = spawn_blocking(move || statvfs(path)).await {
                metrics.set_disk_space(&disk);
            }
            sleep(SAMPLE_INTERVAL).await;
        }
    };
    tokio::select! {
        () = sample_loop => {}
        _ = stop.wait_for(|stop| *stop) => {}
    }
}

impl Metrics {
    #[expect(clippy::cast_precision_loss, reason = "metric values may be approximate")]
    fn set_disk_space(&self, disk: &StatVfs) {
        let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize) as f64;
        // `f_bavail` excludes the blocks that are reserved for root.
        self.set_optional_gauge(
            "ratified_disk_free_bytes",
            "Available bytes on the file system of data_dir.",
            bytes(disk.f_bavail),
        );
        self.set_optional_gauge(
            "ratified_disk_size_bytes",
            "Total bytes of the file system of data_dir.",
            bytes(disk.f_blocks),
        );
    }
}
