//! Continuity for an engine's sink.
//!
//! In exactly-once mode, each worker takes the claim of its own client. It confirms the claim before each prepare, and
//! publishes with the same steps as a job. Its payloads name their predecessor, and have an empty position.
//!
//! A job finishes its own commits in order. After a rescale, an engine's workers finish each other's, in any order and without
//! the claim. The direct predecessor may therefore still be unpublished. So a worker follows the chain of predecessors to the
//! newest one that the coordinator has seen acknowledged, and checks that one.
//!
//! A worker checks its own client's last commit before it takes the claim. Once it has finished its share of the recovery, it
//! checks each client that it took over again. That includes the clients of removed workers.
//!
//! A restored snapshot can list a commit whose files consumers have removed. The worker counts it as published if it has a
//! `done` record. If the commit is already acknowledged, the client's owner decides from the records whether it is lost.
//!
//! | Setting | Effect |
//! |---|---|
//! | `accept_loss_of(id)`, `accept_loss_through(id)` | Those commits are not required as predecessors |
//! | `accept_rewind_to(n)` | The destination's own last commit suffices, if its record names checkpoint `n` or a later one |
//! | `accept_rewind` | No worker checks the last commit at `open` |
//! | At-least-once mode | Takes no claim and writes no records. `open` checks only the last exactly-once commit |

use ratified_protocol::{ClientName, Epoch, Payload, Told, TxnId, TxnState};

use super::{
    lineage::{Lineage, Write},
    records::{CommitValue, Evidence, Key, Records},
    store::{Guard, Known},
};
use crate::{
    client::retry::Limit,
    commit::{
        decide::{Rules, of_look_up},
        error::RuntimeError,
        payload::Envelope,
        recover::{Opening, Raised},
        session::Env,
    },
    connector::{Committed, TxnContext, erased::Handle},
    error::SinkError,
};

impl Known {
    pub(crate) fn of_engine(one: &Raised, awaited: Option<Write>) -> Self {
        let may_commit =
            |state: &Told<TxnState>| matches!(state.known(), Some(TxnState::Prepared | TxnState::Committing));
        let unfinished = one.unfinished.iter().filter(|txn| may_commit(&txn.state)).map(|txn| txn.txn_id);
        Self {
            inherited: unfinished.chain(one.last_committed.as_ref().map(|last| last.txn_id)).max(),
            // The coordinator does not know the data that at-least-once mode has left staged.
            accepted: one.owned.log.contents().at_least_once.last().copied(),
            awaited,
            ..Self::default()
        }
    }
}

/// The predecessor that a payload names. Another program's payload names none.
fn predecessor(payload: &Payload) -> Option<Write> {
    Lineage::of(&Envelope::from_payload(payload).ok()?).ok()?.previous
}

impl Guard {
    fn without_claim(env: &Env, client: &ClientName, epoch: Epoch, known: Known) -> Self {
        let mut guard = Self::new(env, client.clone(), epoch, known);
        guard.needs_claim = false;
        guard
    }

    /// Learns which of the commits that other workers may publish the destination must have by now.
    pub(crate) async fn catch_up(&self, env: &Env, limit: Limit) -> Result<(), RuntimeError> {
        let Some(awaited) = self.known().awaited.clone() else { return Ok(()) };
        let Some(found) = self.newest_acknowledged(env, limit, awaited).await? else { return Ok(()) };
        let acknowledged = found.txn;
        let required = self.sufficient_after_rewind(env, limit, acknowledged).await?.unwrap_or(found);
        let mut known = self.known();
        known.awaited.take_if(|awaited| awaited.txn == acknowledged);
        let is_newer = known.published.as_ref().is_none_or(|published| published.txn < required.txn);
        if is_newer && !env.accepted_losses.covers(acknowledged) {
            known.published = Some(required);
        }
        Ok(())
    }

    /// The destination's last commit, if it is older than `expected` but has the checkpoint that the engine has rewound to.
    async fn sufficient_after_rewind(
        &self,
        env: &Env,
        limit: Limit,
        expected: TxnId,
    ) -> Result<Option<Write>, RuntimeError> {
        let Some(restored) = env.accepted_losses.after else { return Ok(None) };
        let lists = Self::retry(env, "sink.claims", limit, || self.list()).await?;
        let done: fn(&Records) -> Option<TxnId> = |records| records.txns().filter(|txn| records.is_done(*txn)).max();
        // A restored lake table has the records from the middle of its last commit. The check completes that one.
        for newest in [done, |records| records.txns().max()] {
            let Some(last) = lists.iter().map(newest).min().flatten().filter(|last| *last < expected) else { continue };
            let record = Self::retry(env, "sink.claims", limit, || self.get::<CommitValue>(Key::Commit(last))).await?;
            let lineage = record.and_then(|record| Lineage::after(last, &record.payload).ok());
            if let Some(lineage) = lineage.filter(|lineage| lineage.checkpoint >= Some(restored)) {
                return Ok(lineage.previous);
            }
        }
        Ok(None)
    }

    /// Follows the predecessors from `write` on. The coordinator forgets only finished transactions.
    async fn newest_acknowledged(&self, env: &Env, limit: Limit, write: Write) -> Result<Option<Write>, RuntimeError> {
        let mut next = Some(write);
        while let Some(write) = &next {
            let found = of_look_up(&self.client, env.limited(limit).get(&self.client, write.txn, None).await)?;
            let Some(unpublished) = found.filter(|txn| txn.state != Told::Known(TxnState::Committed)) else { break };
            next = unpublished.payload.as_ref().and_then(predecessor).filter(|earlier| earlier.txn < write.txn);
        }
        Ok(next)
    }
}

impl Env {
    /// Publishes a decided transaction of an earlier owner of any client. `payload` is `None` once the transaction is
    /// acknowledged.
    pub(crate) async fn replay(
        &self,
        limit: Limit,
        txn: &TxnContext,
        handle: &Handle,
        payload: Option<Payload>,
    ) -> Result<Committed, RuntimeError> {
        let id = txn.txn_id;
        let guard = Guard::without_claim(self, &txn.client, txn.epoch, Known::default());
        let lists = Guard::retry(self, "sink.claims", limit, || guard.list()).await?;
        let all = |holds: &dyn Fn(&Records) -> bool| !lists.is_empty() && lists.iter().all(holds);
        // Consumers may remove published output. Whether an acknowledged commit is lost is for the client's owner to
        // tell, from the records.
        let was_published = if payload.is_some() { all(&|records| records.is_done(id)) } else { !lists.is_empty() };
        let is_recorded = all(&|records| records.evidence(id) == Evidence::Published);
        let result = match payload.filter(|_| !is_recorded) {
            Some(payload) => {
                guard.known().awaited = predecessor(&payload);
                guard.decided(id, payload, false);
                guard.publish(self, limit, txn, handle).await
            }
            None => self.sink_call("sink.commit", limit, || self.committer.commit(txn, handle)).await,
        };
        match result {
            Err(error) if error.is_loss() && was_published => Ok(self.count_commit(Committed::Already)),
            Err(RuntimeError::Sink { call: call @ "sink.commit", error: SinkError::Rejected(cause) })
                if cause.is_lost() =>
            {
                let fact = format!("commit {id} of {} cannot be published: {cause}", txn.client);
                Err(RuntimeError::Sink { call, error: SinkError::lost(fact) })
            }
            result => result.map(|how| self.count_commit(how)),
        }
    }
}

impl Opening {
    /// Checks that the destination has a client's last commit, once this worker has finished its share. `kept` is the
    /// client's newest transaction that was unfinished and is not aborted.
    pub(crate) async fn check_engine_client(&mut self, one: &Raised, kept: Option<TxnId>) -> Result<(), RuntimeError> {
        let env = self.env.clone();
        let client = &one.owned.client;
        let claimed = env.guard().filter(|guard| guard.client == *client);
        let newest = self.newest_write(one, kept).await?;
        let is_own = claimed.is_some();
        let guard =
            claimed.unwrap_or_else(|| Guard::without_claim(&env, client, one.owned.epoch, Known::default()).into());
        guard.known().awaited = newest;
        Guard::retry(&env, "sink.verify_committed", self.limit, || guard.check(&env, self.limit)).await?;
        if is_own {
            let known = guard.known();
            self.lineage.previous = known.awaited.clone().or_else(|| known.published.clone());
        }
        Ok(())
    }

    /// The client's last commit, unless `accept_rewind` waives the check.
    pub(crate) fn required_commit(&self, one: &Raised) -> Option<Write> {
        let is_waived = matches!(self.rules, Rules::Engine { accept_rewind: true, .. })
            && self.settings.accepted_losses.after.is_none();
        Lineage::after_last(one.last_committed.as_ref().filter(|_| !is_waived)).ok()?.previous
    }

    async fn newest_write(&self, one: &Raised, kept: Option<TxnId>) -> Result<Option<Write>, RuntimeError> {
        let last = one.last_committed.as_ref();
        if let Some(id) = kept.filter(|id| last.is_none_or(|last| last.txn_id < *id)) {
            let listed = one.unfinished.iter().find(|txn| txn.txn_id == id).and_then(|txn| txn.payload.clone());
            let payload = match listed {
                None => self.look_up(&one.owned.client, id).await?.and_then(|txn| txn.payload),
                listed => listed,
            };
            return Ok(payload.and_then(|payload| Lineage::after(id, &payload).ok()?.previous));
        }
        Ok(self.required_commit(one))
    }
}
