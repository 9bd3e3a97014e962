//! Settles the prepared transactions of the restored checkpoint that no snapshot of this worker names. Another worker
//! may have restored them. Once a checkpoint completes, every worker has opened, so those still prepared have no owner.

use std::sync::Arc;

use ratified_protocol::{CheckpointId, Outcome};
use tokio::sync::Notify;

use crate::{
    backoff::RetryLimit,
    commit::{
        destination::Status,
        error::{Result, RuntimeError},
        formats::required_handle,
        policy::UnnamedPolicy,
        recover::replay,
        rules::{CommitStep, UnclaimedTxnAction, interpret_txn_response, unclaimed_txn_action},
        task::OwnedTask,
        write::Session,
    },
    connector::TxnContext,
};

/// A task that waits for the first completed checkpoint.
pub(crate) struct Unnamed {
    wake: Option<Arc<Notify>>,
    status: Status,
    _task: OwnedTask,
}

impl Unnamed {
    pub(crate) fn watch(
        session: Arc<Session>,
        policy: UnnamedPolicy,
        restored: Option<CheckpointId>,
        left: Vec<TxnContext>,
    ) -> Option<Self> {
        if left.is_empty() || policy == UnnamedPolicy::LeaveAlone {
            return None;
        }
        let woken = Arc::new(Notify::new());
        let status = session.status.clone();
        let wake = Some(woken.clone());
        let task = OwnedTask::spawn(async move {
            woken.notified().await;
            let _settling = Settling(session.status.clone());
            if let Err(error) = settle(&session, policy, restored, left).await {
                session.status.fail_in_background(error);
            }
        });
        Some(Self { wake, status, _task: task })
    }

    /// Starts the settling, for which `flush_commits` then waits.
    pub(crate) fn completed(&mut self) {
        if let Some(wake) = self.wake.take() {
            self.status.update(|progress| progress.is_settling = true);
            wake.notify_one();
        }
    }
}

/// Reports the end of the settling, also if the task is cancelled.
struct Settling(Status);

impl Drop for Settling {
    fn drop(&mut self) {
        self.0.update(|progress| progress.is_settling = false);
    }
}

async fn settle(
    session: &Session,
    policy: UnnamedPolicy,
    restored: Option<CheckpointId>,
    left: Vec<TxnContext>,
) -> Result<()> {
    let mut unnamed = Vec::new();
    for txn in left {
        let looked_up = session.authority.require_coordinator()?.get(&txn.client, txn.txn_id, None).await;
        let found = match interpret_txn_response(&txn.client, txn.txn_id, looked_up) {
            Ok(found) => Some(found),
            Err(RuntimeError::TxnExpired { .. } | RuntimeError::TxnNotFound { .. }) => None,
            Err(error) => return Err(error),
        };
        match unclaimed_txn_action(policy, found.as_ref().map(|found| &found.state)) {
            UnclaimedTxnAction::Ended | UnclaimedTxnAction::LeaveAlone => continue,
            UnclaimedTxnAction::Fail => {
                unnamed.push((txn.client, txn.txn_id));
                continue;
            }
            UnclaimedTxnAction::Commit => {}
        }
        let payload = found.and_then(|found| found.payload);
        let handle = session.destination.decode_handle(&required_handle(&txn, payload.as_ref())?)?;
        let decided = session.authority.commit_prepared(RetryLimit::Unlimited, &txn.client, txn.txn_id, None).await?;
        // If the commit is already acknowledged, another worker has published it meanwhile.
        if CommitStep::after_decision(&decided.state).after_apply() == CommitStep::Acknowledge {
            let _ = replay(session, RetryLimit::Unlimited, &txn, &handle, payload).await?;
            session.authority.ack(RetryLimit::Unlimited, &txn, Outcome::Committed).await?;
        }
    }
    if unnamed.is_empty() { Ok(()) } else { Err(RuntimeError::Unnamed { restored, txns: unnamed }) }
}
