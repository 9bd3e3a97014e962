//! Staged commit: the sinks stage their output, and the authority decides.
//!
//! 1. Begin at the authority, and write the records to the sinks.
//! 2. Call `pre_commit`, after which the staged output survives a crash.
//! 3. Check the claim and the last published commit in the destination.
//! 4. Commit at the authority, with the handles, the position and the state. This is the decision.
//! 5. Publish in the background, acknowledge, and remove the pending id.
//!
//! After a crash, the next `open` aborts a transaction that has not reached step 4, and repeats step 5 for one that
//! has.

use ratified_protocol::{Outcome, Payload};

use super::{QueuedCommit, Session, Transactions};
use crate::{
    backoff::RetryLimit,
    commit::{error::Result, policy::Point, rules::CommitStep},
    connector::TxnContext,
    pending::PendingLog,
};

/// Steps 3 and 4, which each authority performs in its own way.
pub(crate) async fn commit(transactions: &mut Transactions, txn: &TxnContext, payload: &Payload) -> Result<()> {
    let session = transactions.session.clone();
    let claim = session.required_claim()?;
    let timeout = transactions.settings.open_deadline;
    session.authority.commit(&claim, timeout, txn, payload, &mut || transactions.keep_sealed()).await
}

/// Step 5, without a deadline. It also publishes the other sinks of a direct commit, and it first records the decision
/// of an engine's completed checkpoint.
pub(super) async fn publish(session: &Session, commit: &QueuedCommit, pending: &dyn PendingLog) -> Result<()> {
    let txn = &commit.txn;
    let Some(handle) = &commit.handle else { return Ok(()) };
    let mut step = commit.step;
    loop {
        step = match step {
            CommitStep::Decide => {
                let decided =
                    session.authority.commit_prepared(RetryLimit::Unlimited, &txn.client, txn.txn_id, None).await?;
                CommitStep::after_decision(&decided.state)
            }
            CommitStep::Apply(_) => {
                session.observer.pass(Point::Decided);
                let _ = session.publish(RetryLimit::Unlimited, txn, handle).await?;
                session.observer.pass(Point::Applied);
                step.after_apply()
            }
            CommitStep::Acknowledge => {
                session.authority.ack(RetryLimit::Unlimited, txn, Outcome::Committed).await?;
                CommitStep::Done
            }
            CommitStep::Done => {
                session.observer.pass(Point::Acked);
                return Ok(pending.remove(txn.txn_id).await?);
            }
        };
    }
}
