//! How a command, such as `seek` or `pause`, takes a job away from the copy that runs it.
//!
//! Each command stores a new nonce in the job's flags. A copy notes the nonce before it opens the job, and may run only
//! while the stored one is still the same.

use std::time::Duration;

use tokio::time::sleep;

use crate::{
    commit::{FlagStore, Nonce},
    job::JobError,
};

/// A copy's right to run the job until the next command.
#[derive(Clone)]
pub(super) struct Permit {
    pub(super) store: FlagStore,
    /// The nonce of the last command before this copy's turn.
    pub(super) command: Nonce,
}

impl Permit {
    /// Call this after `open`, and before the first write. A command writes its flags before it fences, so a copy
    /// either sees them here or is fenced.
    pub(super) async fn is_valid(&self) -> Result<bool, JobError> {
        let flags = self.store.read().await?;
        Ok(flags.command == self.command && flags.paused().is_none())
    }

    /// Returns once another command has started. A failed read is repeated at the next poll: fencing keeps the output
    /// exact meanwhile.
    pub(super) async fn revoked(&self, poll: Duration) {
        loop {
            sleep(poll).await;
            if self.store.command().await.is_ok_and(|command| command != self.command) {
                return;
            }
        }
    }
}
