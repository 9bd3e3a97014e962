//! Applies a commit or an abort to every member.

use std::{collections::BTreeSet, fmt, sync::Arc};

use async_trait::async_trait;
use ratified_protocol::{ClientName, Epoch, Outcome, TxnId};

use super::{
    failures::{Failures, named},
    handle::CompositeHandle,
    member::MemberCommitter,
};
use crate::{
    connector::{Claims, Committed, SinkCommitter, TxnContext, author::Newest},
    error::SinkError,
};

/// Commits or aborts every member, in the order they were added. One member's failure does not block the others.
#[derive(Clone)]
pub struct CompositeCommitter {
    members: Arc<[MemberCommitter]>,
}

impl CompositeCommitter {
    pub(super) fn new(members: Vec<MemberCommitter>) -> Self {
        Self { members: members.into() }
    }

    fn note_missing(&self, handle: &CompositeHandle, failures: &mut Failures) {
        for (name, _) in &handle.members {
            if self.members.iter().all(|member| member.name != *name) {
                let missing = "a pending transaction needs this removed member; add it again";
                failures.note::<()>(name, Err(SinkError::rejected(missing)));
            }
        }
    }
}

impl fmt::Debug for CompositeCommitter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<_> = self.members.iter().map(|member| &member.name).collect();
        f.debug_struct("CompositeCommitter").field("members", &names).finish_non_exhaustive()
    }
}

#[async_trait]
impl SinkCommitter for CompositeCommitter {
    type Handle = CompositeHandle;

    /// Returns [`Committed::Already`] only if every participating member did.
    ///
    /// # Errors
    /// [`SinkError::Retry`] while any member may still succeed. After that, [`SinkError::Rejected`] names those that
    /// failed.
    async fn commit(&self, txn: &TxnContext, handle: &CompositeHandle) -> Result<Committed, SinkError> {
        let mut failures = Failures::default();
        self.note_missing(handle, &mut failures);
        let mut committed = Committed::Already;
        for member in &*self.members {
            // A member that was added later takes no part.
            let Some(part) = handle.get(&member.name) else { continue };
            let result = async { member.committer.commit(txn, &*member.handle_type.resolve(part)?).await };
            if failures.note(&member.name, result.await) == Some(Committed::Now) {
                committed = Committed::Now;
            }
        }
        failures.after_decision().map(|()| committed)
    }

    async fn abort(&self, txn: &TxnContext, handle: Option<&CompositeHandle>) -> Result<(), SinkError> {
        let mut failures = Failures::default();
        if let Some(handle) = handle {
            self.note_missing(handle, &mut failures);
        }
        for member in &*self.members {
            let part = handle.and_then(|handle| handle.get(&member.name));
            let part = part.map(|part| member.handle_type.resolve(part)).transpose();
            let result = async { member.committer.abort(txn, part?.as_deref()).await };
            failures.note(&member.name, result.await);
        }
        failures.after_decision()
    }

    async fn settle(&self, txn: &TxnContext, handle: &CompositeHandle) -> Result<Option<Outcome>, SinkError> {
        for member in &*self.members {
            let Some(part) = handle.get(&member.name) else { continue };
            let part = named(&member.name, member.handle_type.resolve(part))?;
            if let Some(outcome) = named(&member.name, member.committer.settle(txn, &part).await)? {
                return Ok(Some(outcome));
            }
        }
        Ok(None)
    }

    async fn list_staged(&self, client: &ClientName) -> Result<Vec<TxnId>, SinkError> {
        let mut failures = Failures::default();
        let mut staged = BTreeSet::new();
        for member in &*self.members {
            staged.extend(failures.note(&member.name, member.committer.list_staged(client).await).unwrap_or_default());
        }
        failures.before_decision().map(|()| staged.into_iter().collect()) // Reports the most severe error.
    }

    /// The transactions published in any member. `None` if there are none and a member cannot list its own.
    async fn list_visible(&self, client: &ClientName) -> Result<Option<Vec<TxnId>>, SinkError> {
        let mut failures = Failures::default();
        let mut newest = Newest::default();
        let mut all_can_list = true;
        for member in &*self.members {
            match failures.note(&member.name, member.committer.list_visible(client).await) {
                Some(Some(visible)) => newest.extend(visible),
                Some(None) => all_can_list = false,
                None => {}
            }
        }
        failures.before_decision()?;
        let visible = newest.into_ids();
        Ok((all_can_list || !visible.is_empty()).then_some(visible))
    }

    async fn verify_committed(&self, txn: &TxnContext, handle: Option<&CompositeHandle>) -> Result<(), SinkError> {
        let mut failures = Failures::default();
        for member in &*self.members {
            // Only the handle shows that a member was not added later.
            let Some(part) = handle.and_then(|handle| handle.get(&member.name)) else { continue };
            // A handle of another type was written by another kind of sink under this name.
            let Ok(part) = member.handle_type.resolve(part) else { continue };
            failures.note(&member.name, member.committer.verify_committed(txn, Some(&part)).await);
        }
        failures.before_decision()
    }

    async fn fence(&self, client: &ClientName, epoch: Epoch) -> Result<(), SinkError> {
        let mut failures = Failures::default();
        for member in &*self.members {
            failures.note(&member.name, member.committer.fence(client, epoch).await);
        }
        failures.before_decision()
    }

    fn claims(&self, client: &ClientName) -> Vec<Claims> {
        let each: Vec<_> = self.members.iter().map(|member| member.committer.claims(client)).collect();
        // `is_partial` tells the runtime that these claims do not protect every member.
        let lacks_some = each.iter().any(Vec::is_empty);
        each.into_iter()
            .flatten()
            .map(|claims| Claims { is_partial: claims.is_partial || lacks_some, ..claims })
            .collect()
    }
}
