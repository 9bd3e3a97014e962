//! What no snapshot of this worker names although the restored checkpoint covers it. Another worker may have restored its
//! handle; once a checkpoint completes every worker has opened, and what is still prepared belongs to nobody.

use std::sync::Arc;

use ratified_protocol::{CheckpointId, Outcome};
use tokio::sync::Notify;

use crate::{
    client::retry::Limit,
    commit::{
        decide::{Course, Unclaimed, of_txn, unclaimed},
        error::RuntimeError,
        payload::Envelope,
        policy::UnnamedPolicy,
        queue::OwnedTask,
        session::{Env, Status},
    },
    connector::TxnContext,
};

/// Waits for the first completed checkpoint, then looks.
pub(crate) struct Unnamed {
    wake: Option<Arc<Notify>>,
    status: Status,
    _task: OwnedTask,
}

impl Unnamed {
    /// `None`: there is nothing to look at.
    pub(crate) fn watch(
        env: Arc<Env>,
        policy: UnnamedPolicy,
        restored: Option<CheckpointId>,
        left: Vec<TxnContext>,
    ) -> Option<Self> {
        if left.is_empty() || policy == UnnamedPolicy::LeaveAlone {
            return None;
        }
        let (woken, status) = (Arc::new(Notify::new()), env.status.clone());
        let wake = Some(woken.clone());
        let task = OwnedTask::spawn(async move {
            woken.notified().await;
            let _settling = Settling(env.status.clone());
            if let Err(error) = settle(&env, policy, restored, left).await {
                env.status.fail_in_background(error);
            }
        });
        Some(Self { wake, status, _task: task })
    }

    /// A checkpoint has completed. `flush_commits` waits for what is done about it.
    pub(crate) fn completed(&mut self) {
        if let Some(wake) = self.wake.take() {
            self.status.update(|progress| progress.is_settling = true);
            wake.notify_one();
        }
    }
}

/// Says that it is done, also when the task ends otherwise.
struct Settling(Status);

impl Drop for Settling {
    fn drop(&mut self) {
        self.0.update(|progress| progress.is_settling = false);
    }
}

async fn settle(
    env: &Env,
    policy: UnnamedPolicy,
    restored: Option<CheckpointId>,
    left: Vec<TxnContext>,
) -> Result<(), RuntimeError> {
    let mut unnamed = Vec::new();
    for txn in left {
        let looked_up = env.limited(Limit::Never).get(&txn.client, txn.txn_id, None).await;
        let told = match of_txn(&txn.client, txn.txn_id, looked_up) {
            Ok(told) => Some(told),
            Err(RuntimeError::TxnExpired { .. } | RuntimeError::TxnNotFound { .. }) => None,
            Err(error) => return Err(error),
        };
        match unclaimed(policy, told.as_ref().map(|told| &told.state)) {
            Unclaimed::Ended | Unclaimed::LeaveAlone => continue,
            Unclaimed::Fail => {
                unnamed.push((txn.client, txn.txn_id));
                continue;
            }
            Unclaimed::Commit => {}
        }
        let lost = || RuntimeError::HandleLost { client: txn.client.clone(), txn_id: txn.txn_id };
        let payload = told.and_then(|told| told.payload).ok_or_else(lost)?;
        let handle = env.decode_handle(&Envelope::from_payload(&payload)?.handle.ok_or_else(lost)?)?;
        let decided = env.decide_commit(Limit::Never, &txn.client, txn.txn_id).await?;
        if Course::decided(&decided.state).applied() == Course::Acknowledge {
            let _ = env.replay(Limit::Never, &txn, &handle, Some(payload)).await?;
            env.ack(Limit::Never, &txn, Outcome::Committed).await?;
        }
    }
    if unnamed.is_empty() { Ok(()) } else { Err(RuntimeError::Unnamed { restored, txns: unnamed }) }
}
