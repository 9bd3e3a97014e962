//! A takeover with head records, which replaces the coordinator's `open` request. `rules/heads.rs` lists its steps.
//!
//! It takes the claim and fences the sink together with the epoch, because it can read the last commit only after that.
//! So recovery's later calls for those two steps have nothing to do. A *head* is a record in the destination with an
//! epoch and the last commit. `NO_STORE` marks the claims and commits of a job without a coordinator.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use ratified_protocol::{ClientName, Epoch, TxnId, describe_position};
use tokio::time::sleep;

use super::{Authority, DynSinkBuilder, OpenContext, Opened, OtherSink, Settings};
use crate::{
    backoff::{RetryLimit, jittered},
    boxed::boxed,
    commit::{
        claims::{Foreign, WriterClaim, rivals, store_error},
        destination::Destination,
        error::{Conflict, Result, RuntimeError},
        formats::{ClaimValue, Lineage, Liveness, Records},
        rules::{ClientToOpen, Condition, HeadCommit, NO_STORE, Obstacle, Progress, are_disjoint, heads_in},
        settle::{FirstHead, HeadLog, HeadRecords, Outcomes, Owner, Recorded, restored},
    },
    connector::{Key, Slot},
    error::Cause,
    pending::{MemoryStore, PendingStore as _},
};

/// Two processes that request the same epoch both lose it, and try again.
const MAX_REQUESTS: usize = 20;
const REQUEST_PAUSE: Duration = Duration::from_millis(50);

/// Describes the conflict, if the records are those of a job with other targets (tables or topics).
pub(crate) fn other_job(found: &Recorded, destination: &Destination) -> Option<String> {
    if destination.allows_new_targets || !are_disjoint(&found.targets, &destination.targets) {
        return None;
    }
    let payload = found.last.as_ref()?.payload.as_ref()?;
    let position = describe_position(payload.as_bytes()).map(|text| format!(" up to {text}")).unwrap_or_default();
    let stored = found.targets.join(", ");
    let wanted = destination.targets.join(", ");
    Some(format!("a job of this name has written to {stored}{position}, and this one writes to {wanted}"))
}

pub(crate) fn lacks_state(client: &ClientName, place: &str) -> RuntimeError {
    Conflict::NoState.error(client, format!("the job has no state in {place}, but its output is not empty"))
}

struct Takeover<'a> {
    heads: &'a HeadRecords,
    context: &'a OpenContext,
    destination: &'a Destination,
    settings: &'a Settings,
    limit: RetryLimit,
}

impl Takeover<'_> {
    async fn run(&self, client: ClientName) -> Result<Opened> {
        let Self { destination, limit, .. } = *self;
        let opener = self.settings.opener.as_ref();
        let condition = opener.map_or(Condition::Always, |opener| opener.condition());
        let reader = self.context.reader(&client); // Reaches the records before this process has a claim.
        if reader.records.is_incomplete() {
            let why = "the sink stores no claims, so it cannot keep a job's state; use state_dir or a coordinator";
            return Err(RuntimeError::Setup(Cause::new(why)));
        }
        let services = self.context.sink.capabilities().services;
        let other = destination.retry_claims(limit, || OtherSink::read(&services, &client)).await?;
        // `other` has the records of another kind of sink in this database. If their epoch has passed the one that
        // is being imported from there, a process has used that sink since the export.
        let imported = self.settings.imported.as_ref().map(|imported| imported.epoch);
        if self.settings.earlier_sink.is_some() && imported.is_some() && other.epoch > imported {
            return Err(RuntimeError::Contended { client });
        }
        destination.retry_claims(limit, || self.check_origin(&reader, &other)).await?;
        let epoch =
            destination.retry_claims(limit, || self.win_epoch(&reader, condition, imported.max(other.epoch))).await?;
        if let Some(opener) = opener {
            opener.note_epoch(epoch);
        }

        let claim = self.context.new_claim(&client, epoch);
        self.context.session.set_claim(claim.clone());
        // A failover can undo the fence, so the takeover may return to that step once.
        let mut may_repeat = true;
        let (found, staged) = loop {
            self.fence_earlier_owners(&claim).await?;
            match destination.retry_claims(limit, || self.adopt_last_commit(&claim, may_repeat)).await? {
                Some(adopted) => break adopted,
                None => may_repeat = false,
            }
        };

        let last = found.last_txn();
        match condition {
            // This process has seen a later commit than the destination has, so the destination has lost it.
            Condition::Owning(_) if last < self.heads.last_commit(&client) => return Err(restored(&client)),
            // A preview counts a commit that any member of a composite shows, but a failover can take it from the first.
            Condition::Unchanged { last: previewed, .. } if last < previewed => return Err(restored(&client)),
            Condition::Unchanged { last: previewed, .. } if previewed != last => {
                return Err(RuntimeError::Contended { client });
            }
            _ => {}
        }
        destination.retry_claims(limit, || self.resume_dead_letters(&client, last)).await?;
        if let Some(last) = last {
            self.heads.note_commit(&client, last);
        }
        if let Some(opener) = opener {
            opener.note_open();
        }
        let pending = MemoryStore::new().open(&client).await?;
        Ok(Opened {
            unfinished: found.unfinished(&client)?,
            owner: Owner { client, slot: Slot::new(0), epoch, pending },
            newest: last,
            floors: staged.iter().copied().chain(last).collect(), // New ids must be greater than these.
            abandoned: staged.into_iter().filter(|txn| Some(*txn) != last).collect(),
            last_committed: found.last,
        })
    }

    /// Dead-letter sinks get no head records, so nothing else tells them that a restore has moved the job back.
    async fn resume_dead_letters(&self, client: &ClientName, last: Option<TxnId>) -> Result<()> {
        for claims in self.destination.committer.claims(client).iter().filter(|claims| !claims.is_guarded) {
            claims.store.resume_after(last).await.map_err(store_error)?;
        }
        Ok(())
    }

    /// Fails, before anything is written, if the records are another job's. A command has checked that itself.
    async fn check_origin(&self, reader: &WriterClaim, other: &OtherSink) -> Result<()> {
        if self.settings.is_origin_checked() {
            return Ok(());
        }
        let found = HeadLog { claim: reader }.read(Outcomes::Observe).await?;
        let client = reader.client();
        other.check(client, heads_in(&found.lists).epoch())?;
        if let Some(fact) = other_job(&found, self.destination) {
            return Err(Conflict::OtherTargets.error(client, fact));
        }
        if self.has_coordinated_writer(reader, &found).await? {
            let fact = format!("a job with a state directory or a coordinator has written to {}", self.context.place());
            return Err(Conflict::CoordinatedWriter.error(client, fact));
        }
        if self.may_have_lost_state(reader, &found).await? {
            return Err(lacks_state(client, &self.context.place()));
        }
        Ok(())
    }

    /// Whether the sink has output but no head record, and no setting says where the job starts.
    async fn may_have_lost_state(&self, reader: &WriterClaim, found: &Recorded) -> Result<bool> {
        let has_state = |lists: &[Records]| heads_in(lists).epoch().is_some();
        let Settings { first_start, has_stated_start, imported, .. } = self.settings;
        if has_state(&found.lists) || *first_start || *has_stated_start || imported.is_some() {
            return Ok(false);
        }
        // A failover can lose the last head. Recovery then reports the commit records, which still have the position.
        if self.settings.accepted_through.is_none() && found.lists.iter().any(|records| records.txns().next().is_some())
        {
            return Ok(false);
        }
        let services = self.context.sink.capabilities().services;
        // Another copy may have started meanwhile.
        Ok(services.has_output().await.map_err(store_error)? && !has_state(&reader.records.list().await?))
    }

    /// Whether a job with a coordinator has a later commit or staged data here. Its position may have moved without a
    /// record, and its staged data may be decided.
    async fn has_coordinated_writer(&self, reader: &WriterClaim, found: &Recorded) -> Result<bool> {
        let accepted = Lineage::after_last(found.last.as_ref())?.accepted.max(self.settings.accepted_through);
        let known = found.last_txn().max(accepted); // An operator has accepted all commits up to `accepted`.
        for key in found.lists.iter().flat_map(|records| &records.0) {
            let is_coordinated = match *key {
                Key::Commit(txn) if Some(txn) > known => {
                    reader.records.commit(txn).await?.is_some_and(|value| value.store != NO_STORE)
                }
                Key::Claim(claim) if claim.store != NO_STORE => {
                    let process = reader.records.get::<ClaimValue>(*key).await?.and_then(|value| value.process);
                    process.is_none_or(|process| process.liveness(claim.token) != Liveness::Ended)
                        && !reader.staged().await?.is_empty()
                }
                _ => false,
            };
            if is_coordinated {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Requests epochs above `floor` until one is granted. A request is an empty head, which wins only if the next
    /// listing has no other head of that epoch or a later one.
    async fn win_epoch(&self, reader: &WriterClaim, condition: Condition, floor: Option<Epoch>) -> Result<Epoch> {
        let client = reader.client().clone();
        for _ in 0..MAX_REQUESTS {
            let lists = reader.records.list().await?;
            let request = match heads_in(&lists).request(self.heads.token, condition, floor) {
                Ok(request) => request,
                Err(Obstacle::Restored) => return Err(restored(&client)),
                Err(Obstacle::Successor) if matches!(condition, Condition::Owning(_)) => {
                    return Err(rivals::fenced(reader, &lists).await);
                }
                Err(Obstacle::Successor) => break,
            };
            reader.records.put(Key::Head(request), &[]).await?;
            if heads_in(&reader.records.list().await?).grant(request) {
                return Ok(Epoch::new(request.epoch));
            }
            sleep(jittered(REQUEST_PAUSE)).await;
        }
        Err(RuntimeError::Contended { client })
    }

    async fn fence_earlier_owners(&self, claim: &WriterClaim) -> Result<()> {
        let Self { destination, limit, .. } = *self;
        // A later owner requests its epoch first, so it either shows in this listing or removes this claim.
        let take_claim = || async { claim.check_not_superseded(&claim.evict_others().await?).await };
        destination.retry_claims(limit, take_claim).await?;
        let is_owner = async {
            let lists = destination.retry_claims(limit, || claim.records.list()).await?;
            claim.check_not_superseded(&lists).await.map(|()| true)
        };
        self.context.fence_sink(claim.client(), claim.epoch, boxed(is_owner)).await
    }

    /// Also returns the staged transactions. They were listed before the new head was decided, so no later owner has
    /// staged them, and only the last commit among them can ever be published.
    ///
    /// With `may_repeat`, returns `None` if an earlier owner must be fenced again.
    async fn adopt_last_commit(&self, claim: &WriterClaim, may_repeat: bool) -> Result<Option<(Recorded, Vec<TxnId>)>> {
        let staged = claim.staged().await?;
        let log = HeadLog { claim };
        let mut found = match log.read(Outcomes::Settle(self.limit)).await {
            // The operator has confirmed a repair from what the destination has now.
            Err(error @ RuntimeError::Sink { .. }) if !error.is_temporary() && self.settings.repair.is_some() => {
                Recorded { undecided: None, ..log.read(Outcomes::Observe).await? }
            }
            found => found?,
        };
        if let Some(imported) = self.settings.imported.as_ref().filter(|one| Some(one.last.txn_id) > found.last_txn()) {
            found.last = Some(imported.last.clone());
        }
        claim.ledger().next_checkpoint = Progress::resumed(found.last.as_ref())?.checkpoint().as_u64();
        let commit = found.last.as_ref().and_then(HeadCommit::of);
        if !may_repeat {
            log.write_head(self.heads.token, commit).await?;
        } else if let FirstHead::Withdrawn = log.try_first_head(self.heads.token, commit).await? {
            return Ok(None);
        }
        Ok(Some((found, staged)))
    }
}

#[async_trait]
impl Authority for HeadRecords {
    fn for_session(self: Arc<Self>) -> Arc<dyn Authority> {
        self
    }

    fn is_exclusive(&self) -> bool {
        false
    }

    async fn open(&self, context: &OpenContext, client: ClientToOpen) -> Result<Opened> {
        let OpenContext { destination, settings, limit, .. } = context;
        Takeover { heads: self, context, destination, settings, limit: *limit }.run(client.client).await
    }

    fn claim_of(&self, context: &OpenContext, _: &Owner) -> Result<Arc<WriterClaim>> {
        context.session.required_claim()
    }

    async fn take_claim(&self, _: &OpenContext, claim: &WriterClaim, lists: &[Records]) -> Result<Foreign> {
        claim.mark_taken(lists);
        Ok(Foreign::default())
    }

    async fn seize_claim(&self, _: &WriterClaim) -> Result<()> {
        Ok(())
    }

    async fn fence_sink(&self, _: &OpenContext, _: &Owner) -> Result<()> {
        Ok(())
    }

    /// The takeover has listed them. A new listing could include the data of a successor.
    async fn staged_leftovers(&self, _: &OpenContext, _: &Owner) -> Result<Vec<TxnId>> {
        Ok(Vec::new())
    }

    /// Head records are restored together with the output.
    async fn was_replaced(&self, _: &DynSinkBuilder, _: &ClientName) -> Result<bool> {
        Ok(false)
    }

    fn has_gone_back(&self, client: &ClientName, last: TxnId) -> bool {
        self.last_commit(client) > Some(last)
    }
}
