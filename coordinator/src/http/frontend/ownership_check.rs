//! The background task that regularly confirms that this process still owns its PostgreSQL store.
//!
//! Another coordinator can take that store over at any time. Without this task, only a request would reveal that. The
//! thread that writes to the store performs each check, so this task only posts a request to that thread's `inbox`.

use std::time::Duration;

use ratified_cluster::partition::Partition;

use super::Frontend;

const INTERVAL: Duration = Duration::from_secs(1);

/// Requests a check every [`INTERVAL`] until the frontend closes. An idle coordinator thus notices a takeover, lost
/// writes, and the start and end of an outage.
pub(crate) async fn run(frontend: Frontend) {
    let check_forever = async {
        loop {
            tokio::time::sleep(INTERVAL).await;
            if let Ok(partition) = frontend.serving_partition(Partition::FIRST) {
                partition.inbox.request_ownership_check();
            }
        }
    };
    tokio::select! {
        () = check_forever => {}
        _ = frontend.wait_closed() => {}
    }
}
