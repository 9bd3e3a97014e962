//! No gap: a commit is published only onto its predecessor.

use std::time::Duration;

use ratified_protocol::{Payload, TxnId};
use tokio::time::Instant;

use super::{
    lineage::{Lineage, Write},
    records::{CommitValue, Evidence, Key, Records},
    store::{BEHIND, Guard, of_claims},
};
use crate::{
    boxed::boxed,
    client::retry::Limit,
    commit::{error::RuntimeError, session::Env},
    connector::{Committed, TxnContext, erased::Handle},
    error::SinkError,
};

/// How often an idle job checks its destination.
pub(crate) const WATCH_PERIOD: Duration = Duration::from_secs(30);

impl Guard {
    /// Confirms that this process is the only writer, and that the destination has the last published commit. Call it
    /// between staging a transaction and deciding it, so that nothing is decided that was staged in a replaced table.
    pub(crate) async fn confirm(&self, env: &Env, limit: Limit) -> Result<(), RuntimeError> {
        let published = || self.known().published.as_ref().map(|write| write.txn);
        let attempt = || async {
            loop {
                let before = published();
                match self.check(env, limit).await {
                    // The background committer has replaced the records during the check.
                    Err(error) if error.is_loss() && published() != before => {}
                    checked => return checked.map(drop),
                }
            }
        };
        Self::retry(env, "sink.claims", limit, attempt).await
    }

    /// Publishes a decided transaction.
    pub(crate) async fn publish(
        &self,
        env: &Env,
        limit: Limit,
        txn: &TxnContext,
        handle: &Handle,
    ) -> Result<Committed, RuntimeError> {
        let is_recorded = self.known().recorded.contains(&txn.txn_id);
        if is_recorded && env.committer.commit(txn, handle).await.is_ok() {
            self.advance(txn)?;
            return Ok(Committed::Now);
        }
        let txn = &TxnContext { record: None, ..txn.clone() };
        let how = Self::retry(env, "sink.commit", limit, || self.publish_once(env, limit, txn, handle)).await?;
        if is_recorded {
            // The sink's own check of this commit has failed.
            Self::retry(env, "sink.verify_committed", limit, || self.check(env, limit)).await?;
        }
        // The sink only confirms a direct commit, which is no replay in the process that made it.
        Ok(if self.known().committed_here == Some(txn.txn_id) { Committed::Now } else { how })
    }

    async fn publish_once(
        &self,
        env: &Env,
        limit: Limit,
        txn: &TxnContext,
        handle: &Handle,
    ) -> Result<Committed, RuntimeError> {
        let (id, lists) = (txn.txn_id, self.check(env, limit).await?);
        self.start(&lists, id, &self.commit_value(env, self.payload_of(txn)?)).await?;
        let was_done = !lists.is_empty() && lists.iter().all(|records| records.is_done(id));
        let how = match env.committer.commit(txn, handle).await {
            // Consumers have removed the output since.
            Err(error) if error.is_lost() && was_done => Committed::Already,
            result => result.map_err(|error| RuntimeError::Sink { call: "sink.commit", error })?,
        };
        // A proxy can hide a failover, so the predecessor's records are checked again before they are replaced.
        let lists = self.list().await?;
        let previous = self.known().published.clone();
        if let Some(previous) = previous.filter(|previous| self.evidence(previous, &lists) != Evidence::Published) {
            return Err(self.behind(&previous, &lists));
        }
        self.put(Key::Done(id), &[]).await?;
        self.advance(txn)?;
        if let Err(error) = self.delete(&lists, |key| key.txn().is_some_and(|txn| txn < id)).await {
            tracing::warn!(client = %self.client, %error, "cannot remove old commit records; retrying after the next commit");
        }
        Ok(how)
    }

    fn payload_of(&self, txn: &TxnContext) -> Result<Payload, RuntimeError> {
        let lost = || RuntimeError::HandleLost { client: txn.client.clone(), txn_id: txn.txn_id };
        self.known().decided.get(&txn.txn_id).cloned().ok_or_else(lost)
    }

    /// Makes a published commit the predecessor of the next.
    fn advance(&self, txn: &TxnContext) -> Result<(), RuntimeError> {
        let write = Lineage::after(txn.txn_id, &self.payload_of(txn)?)?.previous;
        let mut known = self.known();
        known.decided.remove(&txn.txn_id);
        known.recorded.remove(&txn.txn_id);
        known.awaited = None;
        known.published = write.map(|write| Write { places: self.places.clone(), ..write });
        Ok(())
    }

    /// Writes a commit's record. A complete one is left alone, since a crash could cut the new one short.
    async fn start(&self, lists: &[Records], id: TxnId, value: &[u8]) -> Result<(), RuntimeError> {
        let key = Key::Commit(id).to_string();
        for (claims, records) in self.stores.iter().zip(lists) {
            if records.has(Key::Done(id)) && !records.is_done(id) {
                claims.store.delete(&Key::Done(id).to_string()).await.map_err(of_claims)?;
            }
            let stored =
                if records.has(Key::Commit(id)) { claims.store.get(&key).await.map_err(of_claims)? } else { None };
            if stored.is_none_or(|stored| serde_json::from_slice::<CommitValue>(&stored).is_err()) {
                claims.store.put(&key, value).await.map_err(of_claims)?;
            }
        }
        Ok(())
    }

    /// Checks the last published commit and the claim, and returns the records.
    pub(crate) async fn check(&self, env: &Env, limit: Limit) -> Result<Vec<Records>, RuntimeError> {
        self.catch_up(env, limit).await?;
        let lists = self.list().await?;
        let evidence = self.check_predecessor(env, &lists).await?;
        self.hold(env, limit, &lists).await?;
        if evidence == Evidence::Started {
            self.complete_predecessor(env).await?;
        }
        Ok(lists)
    }

    /// Fails if the destination has lost the last published commit. This changes nothing.
    pub(crate) async fn check_predecessor(&self, env: &Env, lists: &[Records]) -> Result<Evidence, RuntimeError> {
        let Some(previous) = self.known().published.clone() else { return Ok(Evidence::Published) };
        match self.evidence(&previous, lists) {
            Evidence::Missing => Err(self.behind(&previous, lists)),
            Evidence::Started if self.direct_record(previous.txn).await?.is_none() => Ok(Evidence::Started),
            // A direct commit writes its record before the decision, and cannot be repeated.
            Evidence::Started => match self.verify(env, &previous, lists).await {
                Err(RuntimeError::Sink { error, .. }) => Err(RuntimeError::Sink { call: BEHIND, error }),
                verified => verified.map(|()| Evidence::Started),
            },
            Evidence::Published => self.verify(env, &previous, lists).await.map(|()| Evidence::Published),
        }
    }

    /// The destination is as it was in the middle of the last commit. That commit can be repeated.
    pub(crate) async fn complete_predecessor(&self, env: &Env) -> Result<(), RuntimeError> {
        let Some(mut previous) = self.known().published.clone() else { return Ok(()) };
        if previous.handle.is_empty()
            && let Some(CommitValue { payload, .. }) = self.get(Key::Commit(previous.txn)).await?
        {
            previous = Lineage::after(previous.txn, &payload)?.previous.unwrap_or(previous);
        }
        let Ok(handle) = env.decode_handle(previous.handle.as_bytes()) else {
            return Err(self.behind(&previous, &self.list().await?));
        };
        let committed = env.committer.commit(&self.context(previous.txn), &handle).await;
        let _ = committed.map_err(|error| RuntimeError::Sink { call: "sink.commit", error })?;
        self.verify(env, &previous, &[]).await?;
        self.put(Key::Done(previous.txn), &[]).await
    }

    /// The check of an idle job. An outage is left for the next commit to report.
    pub(crate) async fn watch(&self, env: &Env) -> Result<(), RuntimeError> {
        let end = Instant::now() + WATCH_PERIOD;
        match tokio::time::timeout_at(end, boxed(self.check(env, Limit::Until(end)))).await {
            Ok(Err(
                error @ (RuntimeError::Fenced { .. } | RuntimeError::Sink { error: SinkError::Rejected(_), .. }),
            )) => Err(error),
            _ => Ok(()),
        }
    }
}
