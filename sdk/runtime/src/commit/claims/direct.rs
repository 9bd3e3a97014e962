//! The `commit` record of a direct writer that does not maintain it itself. Others cannot see an open transaction,
//! so the record stands in for staged data: it is written before the decision, and removed if the transaction aborts.
//!
//! A job whose sinks keep claims in several places uses these separate calls too. Before it prepares, the job checks the
//! predecessor, writes the record, and checks its claim.
//!
//! Such a record without `done` is not a decision:
//!
//! * `open` settles it if the job's coordinator knows the transaction. Otherwise it belongs to another copy.
//! * A running job ignores a late record of a replaced owner, but only while it keeps its claim.
//! * `seek --to destination` adopts it only if its output is visible. It then settles the records of all writers, and fails if
//!   one of them has committed since the preview.
//!
//! A backup holds the state of both the undecided transaction and its predecessor.

use std::{collections::BTreeMap, time::Duration};

use ratified_protocol::{Payload, TxnId, deciding_sink};
use tokio::time::timeout;

use super::{
    records::{CommitValue, Key, Records},
    store::{Guard, of_claims},
};
use crate::{
    client::retry::Limit,
    commit::{error::RuntimeError, session::Env},
};

const WITHDRAW_TIMEOUT: Duration = Duration::from_secs(5);

impl Guard {
    /// Checks the predecessor, writes the record, and then checks the claim.
    pub(crate) async fn announce(
        &self,
        env: &Env,
        limit: Limit,
        txn: TxnId,
        payload: &Payload,
    ) -> Result<(), RuntimeError> {
        let value = self.commit_value(env, payload.clone());
        let announce = || async {
            self.check(env, limit).await?;
            self.known().undecided.insert(txn, payload.clone());
            self.put(Key::Commit(txn), &value).await?;
            self.hold(env, limit, &self.list().await?).await
        };
        Self::retry(env, "sink.claims", limit, announce).await
    }

    /// Removes the record of a transaction that can no longer commit. After a failure, the next `open` does it.
    pub(crate) async fn withdraw(&self, txn: TxnId) {
        let removal = async {
            for claims in &self.stores {
                claims.store.delete(&Key::Commit(txn).to_string()).await.map_err(of_claims)?;
            }
            Ok::<_, RuntimeError>(())
        };
        let is_announced = self.known().undecided.contains_key(&txn);
        if is_announced && !matches!(timeout(WITHDRAW_TIMEOUT, removal).await, Ok(Ok(()))) {
            tracing::debug!(client = %self.client, txn_id = %txn, "cannot remove the record of an aborted transaction");
        }
    }

    /// Accounts for the record of a transaction that this coordinator began. Returns `false` if its writer may still
    /// commit: a copy of the state directory knows the same transaction, and may have taken the claim.
    pub(crate) fn adopt(&self, txn: TxnId, payload: Payload, lists: &[Records]) -> bool {
        let mut known = self.known();
        if !known.is_settled {
            known.undecided.insert(txn, payload);
        } else if self.has_claim(lists) {
            known.late.insert(txn);
        } else {
            return false;
        }
        true
    }

    /// Lets a repair settle the direct commits of any writer.
    pub(crate) async fn adopt_all(&self, lists: &[Records]) -> Result<(), RuntimeError> {
        for txn in lists.iter().flat_map(Records::txns).collect::<Vec<_>>() {
            let payload = self.announced(txn, lists).await?;
            self.known().undecided.extend(payload.map(|payload| (txn, payload)));
        }
        Ok(())
    }

    /// The direct commits that `open` must settle, whether the coordinator has an outcome for them or not.
    pub(crate) fn take_unsettled(&self) -> BTreeMap<TxnId, Payload> {
        let mut known = self.known();
        known.is_settled = true;
        let direct = known.decided.iter().filter(|(_, payload)| deciding_sink(payload.as_bytes()).is_some());
        direct.chain(&known.undecided).map(|(txn, payload)| (*txn, payload.clone())).collect()
    }

    /// The payload in a transaction's record, if that is a direct commit which may still abort.
    pub(crate) async fn announced(&self, txn: TxnId, lists: &[Records]) -> Result<Option<Payload>, RuntimeError> {
        let is_done = lists.iter().any(|records| records.has(Key::Done(txn)));
        if is_done { Ok(None) } else { self.direct_record(txn).await }
    }

    pub(crate) async fn direct_record(&self, txn: TxnId) -> Result<Option<Payload>, RuntimeError> {
        let payload = self.get::<CommitValue>(Key::Commit(txn)).await?.map(|value| value.payload);
        Ok(payload.filter(|payload| deciding_sink(payload.as_bytes()).is_some()))
    }
}
