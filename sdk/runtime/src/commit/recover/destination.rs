//! The part of `open` that compares the destination with the client's commits, and takes the claim.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{SystemTime, UNIX_EPOCH},
};

use ratified_protocol::{ClientName, Epoch, Escaped, LastCommitted, Outcome, Told, Txn, TxnId, TxnState, WallTime};

use super::{Opening, Raised};
use crate::{
    client::retry::Limit,
    commit::{
        claims::{
            lineage::{Action, EarlierDestination, Lineage, MAX_DESTINATION_BYTES},
            records::{CommitValue, Evidence, Key, Records},
            store::{Foreign, Guard, Known, of_claims},
        },
        decide::Rules,
        direct::direct_payload,
        error::RuntimeError,
        payload::Envelope,
        repair::Repair,
        session::Env,
    },
    error::SinkError,
};

const MAX_EFFECT_BYTES: usize = 300;

pub(crate) const LACKS_CLAIMS: &str = "a sink stores no claims, so guarantees 9 (one writer per destination) and 10 (no \
    gap) do not hold: a second copy or a restored destination may go unnoticed. Implement SinkCommitter::claims";

impl Known {
    /// What the coordinator's commits say about the destination.
    pub(crate) async fn load(
        env: &Env,
        limit: Limit,
        last: &Lineage,
        unfinished: &[Txn],
    ) -> Result<Self, RuntimeError> {
        let mut known = Self { published: last.previous.clone(), accepted: last.accepted, ..Self::default() };
        for txn in unfinished.iter().filter(|txn| txn.state == Told::Known(TxnState::Committing)) {
            let payload = match txn.payload.clone() {
                None => env.limited(limit).get(&txn.client_name, txn.txn_id, None).await?.payload,
                listed => listed,
            };
            known.decided.extend(payload.map(|payload| (txn.txn_id, payload)));
        }
        for txn in unfinished.iter().filter(|txn| txn.state != Told::Known(TxnState::Committing)) {
            known.undecided.extend(direct_payload(env, limit, txn).await?.map(|payload| (txn.txn_id, payload)));
        }
        if let Some(oldest) = known.decided.values().next() {
            known.published = Lineage::of(&Envelope::from_payload(oldest)?)?.previous;
        }
        Ok(known)
    }
}

impl Guard {
    /// Looks for another writer's data without writing.
    pub(crate) async fn survey(&self, env: &Env, limit: Limit) -> Result<(Foreign, Vec<Records>), RuntimeError> {
        let (mut foreign, lists) = self.look(env, limit).await?;
        // Another job's last commit may be older than this job's, if this job has written somewhere else so far.
        for newest in lists.iter().filter_map(|records| records.txns().max()) {
            let is_accounted = {
                let known = self.known();
                let is_last = known.published.as_ref().map(|write| write.txn).max(known.inherited) == Some(newest);
                is_last || known.decided.contains_key(&newest) || known.accepted >= Some(newest)
            };
            if !is_accounted
                && !foreign.published.contains(&newest)
                && !foreign.staged.contains(&newest)
                && self
                    .get::<CommitValue>(Key::Commit(newest))
                    .await?
                    .is_some_and(|value| value.store != self.claim.store)
            {
                foreign.published.push(newest);
            }
        }
        Ok((foreign, lists))
    }

    /// Fails if the destination has changed since an operator confirmed a repair.
    fn check_preview(&self, repair: &Repair, lists: &[Records]) -> Result<(), RuntimeError> {
        if lists.iter().flat_map(Records::txns).max() == repair.previewed {
            return Ok(());
        }
        Err(RuntimeError::Contended { client: self.client.clone() })
    }

    /// The error for another writer's data.
    pub(crate) async fn ahead(&self, env: &Env, place: String, foreign: Foreign) -> RuntimeError {
        let other = self.other_writer(&self.list().await.unwrap_or_default()).await;
        let place = other.map_or(place.clone(), |other| format!("{place}, written by {}", Escaped(&other)));
        let (client, this) = (self.client.clone(), env.owner.to_string());
        RuntimeError::SinkAhead { client, place, this, visible: foreign.published, staged: foreign.staged }
    }
}

impl Action {
    pub(crate) fn now(owner: String, effect: &str, reason: &str) -> Self {
        let millis = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis());
        let [effect, reason] =
            [effect, reason].map(|text| crate::beginning::beginning(text, MAX_EFFECT_BYTES).to_owned());
        Self { time: WallTime::from_unix_millis(millis.try_into().unwrap_or_default()), owner, effect, reason }
    }
}

impl Opening {
    /// The error for data in the sink that the coordinator does not know. It names the other writer if it can.
    pub(crate) async fn ahead(&self, client: &ClientName, visible: Vec<TxnId>, staged: Vec<TxnId>) -> RuntimeError {
        let guard = Guard::new(&self.env, client.clone(), Epoch::new(0), Known::default());
        self.ahead_or_fenced(&guard, Foreign { published: visible, staged }).await
    }

    /// Checks the destination without writing, and then takes the claim. Earlier owners' transactions are finished later.
    pub(crate) async fn claim(&mut self, one: &mut Raised) -> Result<(), RuntimeError> {
        let (env, limit) = (self.env.clone(), self.limit);
        let mut known = if matches!(self.rules, Rules::LastCommit) {
            self.lineage = Lineage::after_last(one.last_committed.as_ref())?;
            Known::load(&env, limit, &self.lineage, &one.unfinished).await?
        } else {
            Known::of_engine(one, self.required_commit(one))
        };
        known.accepted = known.accepted.max(self.settings.accepted_through);
        let guard = match env.guard().filter(|guard| guard.is_in_destination) {
            // It has taken the claim with its epoch.
            Some(guard) => {
                known.next_checkpoint = guard.known().next_checkpoint;
                *guard.known() = known;
                guard
            }
            None => {
                let mut guard = Guard::new(&env, one.owned.client.clone(), one.owned.epoch, known);
                guard.is_command = self.settings.action.is_some();
                Arc::new(guard)
            }
        };
        self.lineage.places.clone_from(&guard.places);
        if guard.lacks_claims() && !guard.is_command && !self.settings.has_warned_of_claims.swap(true, Relaxed) {
            tracing::warn!(client = %guard.client, "{LACKS_CLAIMS}");
        }

        let (foreign, lists) = Guard::retry(&env, "sink.claims", limit, || guard.survey(&env, limit)).await?;
        one.floors.extend(lists.iter().flat_map(Records::txns).chain(foreign.staged.iter().copied()));
        if let Some(repair) = self.settings.repair.clone() {
            env.set_guard(guard.clone());
            return self.repair(&guard, one, repair).await;
        }
        if self.settings.accept_unknown_data {
            let mut known = guard.known();
            known.accepted = foreign.published.iter().chain(&foreign.staged).copied().max().max(known.accepted);
        } else if !foreign.is_empty() {
            return Err(self.displaced(&guard, foreign).await);
        }
        self.is_mid_commit = self.check_last_commit(&guard).await? == Evidence::Started;

        if guard.is_in_destination {
            guard.known().listed = lists.iter().flat_map(Records::txns).collect();
            guard.set_held(true);
            return Ok(());
        }
        env.set_guard(guard.clone());
        let foreign = Guard::retry(&env, "sink.claims", limit, || guard.take(&env, limit)).await?;
        if foreign.is_empty() { Ok(()) } else { Err(self.displaced(&guard, foreign).await) }
    }

    /// Fails if the destination has lost the last published commit, unless the program accepts that.
    async fn check_last_commit(&mut self, guard: &Guard) -> Result<Evidence, RuntimeError> {
        let env = &*self.env;
        guard.catch_up(env, self.limit).await?;
        let check = || async { guard.check_predecessor(env, &guard.list().await?).await };
        let checked = Guard::retry(env, "sink.verify_committed", self.limit, check).await;
        let mut known = guard.known();
        let last = known.published.as_ref().map(|write| write.txn);
        match checked {
            Err(error) if error.is_loss() && last.is_some_and(|last| env.accepted_losses.covers(last)) => {
                tracing::warn!(client = %guard.client, %error, "continuing without the lost output, as configured");
                known.published = None;
                known.accepted = known.accepted.max(last);
                self.lineage.accepted = self.lineage.accepted.max(last);
                self.lineage.previous.take_if(|write| Some(write.txn) == last);
                Ok(Evidence::Published)
            }
            checked => checked,
        }
    }

    /// The commits that `open` has finished may have lost their output too, such as a direct commit to a replaced table.
    pub(crate) async fn check_finished_commits(&mut self) -> Result<(), RuntimeError> {
        let Some(guard) = self.env.guard().filter(|_| self.env.accepted_losses.covers_any()) else { return Ok(()) };
        self.check_last_commit(&guard).await.map(drop)
    }

    async fn displaced(&self, guard: &Guard, foreign: Foreign) -> RuntimeError {
        match self.env.successor(&guard.client, guard.epoch).await {
            Some(fenced) => fenced,
            None => self.ahead_or_fenced(guard, foreign).await,
        }
    }

    /// Another process that has committed since this one was the writer has taken over, with its own coordinator.
    async fn ahead_or_fenced(&self, guard: &Guard, foreign: Foreign) -> RuntimeError {
        if !foreign.published.is_empty() && self.settings.opener.as_ref().is_some_and(|opener| opener.has_claimed()) {
            let fenced = guard.fenced(&self.env, &guard.list().await.unwrap_or_default()).await;
            if matches!(&fenced, RuntimeError::Fenced { this, owner: Some(other), .. } if this != other) {
                return fenced;
            }
        }
        guard.ahead(&self.env, self.place(), foreign).await
    }

    /// Takes the claim whatever the destination holds, and accepts all of that.
    async fn repair(&mut self, guard: &Guard, one: &mut Raised, repair: Repair) -> Result<(), RuntimeError> {
        let (env, limit) = (&*self.env, self.limit);
        let take = || async {
            if !guard.is_in_destination {
                guard.evict_others(env).await?;
            }
            // A lake table discards the receipts of lost commits with the next change to its records.
            for claims in env.committer.claims(&guard.client).iter().filter(|claims| !claims.is_guarded) {
                claims.store.delete(&Key::Claim(guard.claim).to_string()).await.map_err(of_claims)?;
            }
            Ok((guard.staged(env).await?, guard.list().await?))
        };
        let (staged, lists) = Guard::retry(env, "sink.claims", limit, take).await?;
        guard.check_preview(&repair, &lists)?;
        Guard::retry(env, "sink.claims", limit, || guard.adopt_all(&lists)).await?;
        guard.set_held(true);
        one.floors.extend(staged);
        self.lineage.accepted = one.floors.iter().copied().max();
        if let Some(published) = &repair.adopts {
            self.lineage.notes.adopt(published.notes());
        }
        self.lineage.previous = repair.adopts.map(|published| published.write);
        let mut known = guard.known();
        (known.published, known.accepted) = (None, self.lineage.accepted);
        Ok(())
    }

    /// Fences older owners in the sink. The epoch that it has stored may come from another coordinator.
    pub(crate) async fn fence_claimed(&self, client: &ClientName, epoch: Epoch) -> Result<(), RuntimeError> {
        let (env, limit) = (&self.env, self.limit);
        let fence = || env.sink_call("sink.fence", limit, || env.committer.fence(client, epoch));
        let fenced = fence().await;
        let is_claimed = env.guard().is_some_and(|guard| guard.client == *client && !guard.stores.is_empty());
        if !is_claimed || !matches!(fenced, Err(RuntimeError::Sink { error: SinkError::Rejected(_), .. })) {
            return fenced;
        }
        if let Some(guard) = env.guard().filter(|guard| guard.is_in_destination) {
            let lists = Guard::retry(env, "sink.claims", limit, || guard.list()).await?;
            if guard.is_superseded(&lists) {
                return Err(guard.fenced(env, &lists).await);
            }
        } else if env.client_item(client).await?.is_none_or(|item| item.epoch != epoch) {
            return fenced;
        }
        for claims in env.committer.claims(client) {
            env.sink_call("sink.claims", limit, || claims.store.forget_epoch()).await?;
        }
        fence().await
    }

    /// A direct commit is invisible until it lands, and only the fence ends it. So the records are read again after that.
    pub(crate) async fn check_after_fence(&self) -> Result<(), RuntimeError> {
        let (env, limit) = (&*self.env, self.limit);
        let Some(guard) = env.guard().filter(|guard| !guard.stores.is_empty()) else { return Ok(()) };
        if let Some(repair) = &self.settings.repair {
            return guard.check_preview(repair, &Guard::retry(env, "sink.claims", limit, || guard.list()).await?);
        }
        let (foreign, _) = Guard::retry(env, "sink.claims", limit, || guard.look(env, limit)).await?;
        if !foreign.published.is_empty() {
            return Err(self.displaced(&guard, foreign).await);
        }
        self.settings.opener.iter().for_each(|opener| opener.note_claim());
        Ok(())
    }

    /// Completes a commit that the destination has only in part, before later ones are finished.
    pub(crate) async fn complete_last_commit(&mut self) -> Result<(), RuntimeError> {
        let Some(guard) = self.env.guard() else { return Ok(()) };
        let repair = self.settings.repair.as_ref();
        let adopted = repair.and_then(|repair| repair.adopts.as_ref());
        if let Some(adopted) = adopted {
            guard.known().published = Some(adopted.write.clone());
        }
        if !self.is_mid_commit && adopted.is_none_or(|adopted| adopted.is_done) {
            return Ok(());
        }
        match Guard::retry(&self.env, "sink.commit", self.limit, || guard.complete_predecessor(&self.env)).await {
            Err(error) if error.is_loss() && repair.is_some_and(|repair| repair.accepts_loss) => {
                tracing::warn!(client = %guard.client, %error, "continuing without the lost part of the last commit");
                (guard.known().published, self.lineage.previous) = (None, None);
                Ok(())
            }
            // The advice for `sink.commit` is the command that has just failed.
            Err(RuntimeError::Sink { error, .. }) if error.is_lost() && adopted.is_some() => {
                Err(RuntimeError::Sink { call: "sink.complete", error })
            }
            completed => completed,
        }
    }

    /// Whether a repair drops a decided commit without trying to publish it.
    pub(crate) fn discards(&self, txn: TxnId) -> bool {
        self.settings.repair.as_ref().is_some_and(|repair| {
            repair.discards_pending && repair.adopts.as_ref().is_none_or(|adopted| adopted.write.txn < txn)
        })
    }

    /// Whether a repair continues from this transaction or a later one.
    pub(crate) fn keeps(&self, txn: TxnId) -> bool {
        let adopted = self.settings.repair.as_ref().and_then(|repair| repair.adopts.as_ref());
        adopted.is_some_and(|adopted| adopted.write.txn >= txn)
    }

    /// Ends a decided commit without its output.
    pub(crate) async fn drop_commit(&mut self, txn: &crate::connector::TxnContext) -> Result<(), RuntimeError> {
        self.remove_staged(txn).await?;
        self.env.ack(self.limit, txn, Outcome::Committed).await?;
        self.report.dropped.push((txn.client.clone(), txn.txn_id));
        Ok(())
    }

    /// Removes what a repair leaves of the transactions that it did not publish.
    pub(crate) async fn clean_up_repaired(&mut self, one: &Raised) -> Result<(), RuntimeError> {
        let (Some(guard), Some(repair)) = (self.env.guard(), &self.settings.repair) else { return Ok(()) };
        if !guard.is_in_destination {
            for txn in self.staged_by(&one.owned).await? {
                self.remove_staged(&one.owned.context(txn)).await?;
            }
        }
        let Some(adopted) = &repair.adopts else { return Ok(()) };
        let remove = || async { guard.delete(&guard.list().await?, |key| key.txn() > Some(adopted.write.txn)).await };
        Guard::retry(&self.env, "sink.claims", self.limit, remove).await
    }

    pub(crate) async fn remove_staged(&self, txn: &crate::connector::TxnContext) -> Result<(), RuntimeError> {
        let is_published =
            self.settings.repair.as_ref().is_some_and(|repair| repair.previewed_output >= Some(txn.txn_id));
        match self.env.sink_abort(self.limit, txn, None).await {
            // The sink's remedy would be to delete output that the operator has chosen to keep.
            Err(RuntimeError::Sink { error: SinkError::Rejected(_), .. }) if is_published => Ok(()),
            Err(RuntimeError::Sink { error: SinkError::Rejected(why), .. }) => {
                tracing::warn!(client = %txn.client, txn_id = %txn.txn_id, %why, "cannot remove a transaction; it may be published in part");
                Ok(())
            }
            removed => removed,
        }
    }

    /// Notes the destination for the next commits, and reports it if the last commit had another.
    pub(crate) fn note_destination(&mut self, client: &ClientName, last: Option<&LastCommitted>) {
        let current = self.sink().capabilities().described().join(", ");
        let current = crate::beginning::beginning(&current, MAX_DESTINATION_BYTES).to_owned();
        let destination = std::mem::replace(&mut self.lineage.destination, current.clone());
        if destination.is_empty() || current.is_empty() || destination == current || self.lineage.previous.is_none() {
            return;
        }
        let payload = last.and_then(|last| last.payload.as_ref());
        let position = payload.and_then(|payload| ratified_protocol::describe_position(payload.as_bytes()));
        let position = position.unwrap_or_default();
        let effect = format!("the output up to {position} is in {destination}; later output goes to {current}");
        tracing::warn!(%client, "the destination has changed: {}", Escaped(&effect));
        self.lineage.record(Action::now(self.env.owner.to_string(), &effect, ""));
        self.report.earlier_destination = Some(EarlierDestination { destination, position });
    }
}

impl Guard {
    /// Removes the client's records and markers from all sinks, the claim of this process last. A head record stays,
    /// so that epochs keep growing.
    pub(crate) async fn forget(&self, env: &Env, limit: Limit) -> Result<(), RuntimeError> {
        let forget = || async {
            for claims in env.committer.claims(&self.client) {
                claims.store.forget_commits().await.map_err(of_claims)?;
                claims.store.forget_epoch().await.map_err(of_claims)?;
            }
            self.delete(&self.list().await?, |key| key != Key::Claim(self.claim) && !matches!(key, Key::Head(_))).await
        };
        Self::retry(env, "sink.claims", limit, forget).await
    }
}
