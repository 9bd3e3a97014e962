//! The room that the disk of the store has.

use std::{path::PathBuf, sync::Arc, time::Duration};

use rustix::fs::{StatVfs, statvfs};
use tokio::{sync::watch, task::spawn_blocking, time::sleep};

use super::Metrics;

/// How often it is looked at.
const EVERY: Duration = Duration::from_secs(10);

/// Looks at the disk of this directory until told to stop. A disk that does not answer holds up nobody who asks for numbers.
pub(crate) async fn sample_disk_space(directory: PathBuf, metrics: Arc<Metrics>, mut stop: watch::Receiver<bool>) {
    let look = async {
        loop {
            let looked = directory.clone();
            if let Ok(Ok(disk)) = spawn_blocking(move || statvfs(looked)).await {
                metrics.disk(&disk);
            }
            sleep(EVERY).await;
        }
    };
    tokio::select! {
        () = look => {}
        _ = stop.wait_for(|stop| *stop) => {}
    }
}

impl Metrics {
    #[expect(clippy::cast_precision_loss, reason = "shown, not counted with")]
    fn disk(&self, disk: &StatVfs) {
        let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize) as f64;
        // Without the blocks that only root may have.
        let free = "Available bytes on the file system of data_dir.";
        self.set_optional_gauge("ratified_disk_free_bytes", free, bytes(disk.f_bavail));
        self.set_optional_gauge(
            "ratified_disk_size_bytes",
            "Total bytes of the file system of data_dir.",
            bytes(disk.f_blocks),
        );
    }
}
