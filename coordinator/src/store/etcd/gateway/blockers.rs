//! A list of the reasons why etcd requests are currently held up, such as a check for data loss.
//!
//! The request that meets a problem adds it and holds a guard. The entry therefore disappears when that request ends,
//! even if it is cancelled.

use std::time::Duration;

use tokio::sync::watch;

#[derive(Debug, Default)]
pub(super) struct Blockers(watch::Sender<Vec<String>>);

pub(super) struct BlockerGuard<'a> {
    list: &'a Blockers,
    cause: String,
}

impl Blockers {
    pub(super) fn add(&self, cause: String) -> BlockerGuard<'_> {
        self.0.send_modify(|causes| causes.push(cause.clone()));
        BlockerGuard { list: self, cause }
    }

    /// Returns the oldest cause.
    pub(super) fn first(&self) -> Option<String> {
        self.0.borrow().first().cloned()
    }

    /// Waits until the list is empty. Returns `false` on timeout.
    pub(super) async fn wait_until_clear(&self, timeout: Duration) -> bool {
        tokio::time::timeout(timeout, self.0.subscribe().wait_for(Vec::is_empty)).await.is_ok()
    }
}

impl Drop for BlockerGuard<'_> {
    fn drop(&mut self) {
        self.list.0.send_modify(|causes| {
            if let Some(index) = causes.iter().position(|cause| *cause == self.cause) {
                causes.remove(index);
            }
        });
    }
}
