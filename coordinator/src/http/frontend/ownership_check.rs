//! Checks the ownership of the store while no requests arrive.

use std::time::Duration;

use ratified_cluster::Partition;

use super::Frontend;

const INTERVAL: Duration = Duration::from_secs(1);

/// Lets an idle coordinator notice a takeover, lost writes, and the start and end of an outage.
pub(crate) async fn run(frontend: Frontend) {
    let beat = async {
        loop {
            tokio::time::sleep(INTERVAL).await;
            if let Ok(open) = frontend.serving_partition(Partition::FIRST) {
                open.inbox.request_ownership_check();
            }
        }
    };
    tokio::select! {
        () = beat => {}
        _ = frontend.wait_closed() => {}
    }
}
