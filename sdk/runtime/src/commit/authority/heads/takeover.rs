//! Opens a client whose state is in its destination. This replaces the coordinator's `open` request.

use std::{sync::Arc, time::Duration};

use ratified_protocol::{ClientName, Epoch, LastCommitted, TxnId, describe_position};
use tokio::time::sleep;

use super::{
    log::{Outcomes, Recorded, heads_in, restored},
    rules::{Condition, HeadCommit, NO_STORE, Obstacle, Tenure, are_disjoint},
};
use crate::{
    client::{
        pending::{MemoryStore, PendingStore as _},
        retry::jittered,
    },
    commit::{
        claims::{
            lineage::Lineage,
            process::Liveness,
            records::{ClaimValue, CommitValue, Key, Records},
            store::{BEHIND, Guard, Known, of_claims},
        },
        decide::Progress,
        error::RuntimeError,
        recover::{Opening, Raised},
        transaction::Owned,
    },
    connector::Slot,
    error::Cause,
};

/// Two processes that request the same epoch both lose it, and try again.
const MAX_REQUESTS: usize = 20;
const REQUEST_PAUSE: Duration = Duration::from_millis(50);

/// The state that a job brings from its coordinator.
#[derive(Debug, Clone)]
pub(crate) struct Imported {
    pub(crate) epoch: Epoch,
    pub(crate) last: LastCommitted,
}

/// Says that the records are those of a job with other targets.
pub(crate) fn other_job(found: &Recorded, own: &[String]) -> Option<String> {
    let payload = found.last.as_ref()?.payload.as_ref()?;
    let position = describe_position(payload.as_bytes()).map(|text| format!(" up to {text}")).unwrap_or_default();
    let (stored, wanted) = (found.targets.join(", "), own.join(", "));
    are_disjoint(&found.targets, own).then(|| {
        format!(
            "a job of this name has written to {stored}{position}, and this one writes to {wanted}. If that is another \
             job, give this one another name. To move that job's later output here, use `accept --force`"
        )
    })
}

/// Says that a job without a disk has found output, but no state.
pub(crate) fn lacks_state(place: &str) -> String {
    format!(
        "the job has no state in {place}, but its output is not empty. If the job wrote that output, restore its state too, \
         or give the seek command the position of the first missing record. If it is a new job, use `seek --to start`, \
         or call .first_start(true) for one run"
    )
}

impl Opening {
    /// Takes the next epoch, fences earlier owners, and records their last commit again.
    pub(crate) async fn take_over(&self, tenure: &Tenure, client: ClientName) -> Result<Raised, RuntimeError> {
        let (env, limit) = (&*self.env, self.limit);
        let condition = self.settings.opener.as_ref().map_or(Condition::Always, |opener| opener.condition());
        let reader = Guard::new(env, client.clone(), Epoch::new(0), Known::default());
        if reader.lacks_claims() {
            let why = "the sink stores no claims, so it cannot keep a job's state; use state_dir or a coordinator";
            return Err(RuntimeError::Setup(Cause::new(why)));
        }
        Guard::retry(env, BEHIND, limit, || self.check_origin(&reader)).await?;
        let epoch = Guard::retry(env, BEHIND, limit, || self.win_epoch(&reader, tenure, condition)).await?;
        self.settings.opener.iter().for_each(|opener| opener.note_epoch(epoch));

        let mut guard = Guard::new(env, client.clone(), epoch, Known::default());
        guard.is_command = self.settings.action.is_some();
        guard.targets = self.sink().capabilities().targets;
        let guard = Arc::new(guard);
        env.set_guard(guard.clone());
        Guard::retry(env, BEHIND, limit, || self.claim_epoch(&guard)).await?;
        self.fence_claimed(&client, epoch).await?;
        let (found, staged) = Guard::retry(env, BEHIND, limit, || self.adopt_last_commit(&guard)).await?;

        match condition {
            Condition::Owning(_) if found.last_txn() < tenure.last_commit(&client) => return Err(restored(&client)),
            Condition::Unchanged { last, .. } if last != found.last_txn() => {
                return Err(RuntimeError::Contended { client });
            }
            _ => found.last_txn().into_iter().for_each(|txn| tenure.note_commit(&client, txn)),
        }
        self.settings.opener.iter().for_each(|opener| opener.note_open(found.last.is_some()));
        let log = MemoryStore::new().open(&client).await?;
        Ok(Raised {
            unfinished: found.unfinished(&client)?,
            owned: Owned { client, slot: Slot::new(0), epoch, log },
            newest: found.last_txn(),
            floors: staged.iter().copied().chain(found.last_txn()).collect(),
            abandoned: staged.into_iter().filter(|txn| Some(*txn) != found.last_txn()).collect(),
            last_committed: found.last,
        })
    }

    /// Fails, before anything is written, if the records are not this job's to adopt. A command has checked that itself.
    async fn check_origin(&self, reader: &Guard) -> Result<(), RuntimeError> {
        if self.settings.action.is_some() || self.settings.repair.is_some() || self.settings.accept_unknown_data {
            return Ok(());
        }
        let found = reader.recorded(&self.env, Outcomes::Observe).await?;
        let reason = match other_job(&found, &self.sink().capabilities().targets) {
            None if self.has_coordinated_writer(reader, &found).await? => format!(
                "a job with a state directory or a coordinator has written to {}. To move its state there, keep its \
                 state_dir or coordinator call beside state_in_destination for one run. If that state is lost, use \
                 `seek --to destination`. If that is another job, give this one another name",
                self.place()
            ),
            None if self.may_have_lost_state(reader, &found).await? => lacks_state(&self.place()),
            None => return Ok(()),
            Some(reason) => reason,
        };
        Err(RuntimeError::CannotContinue { client: reader.client.clone(), reason })
    }

    async fn may_have_lost_state(&self, reader: &Guard, found: &Recorded) -> Result<bool, RuntimeError> {
        let has_state = |lists: &[Records]| heads_in(lists).epoch().is_some();
        if has_state(&found.lists) || self.settings.first_start || self.settings.imported.is_some() {
            return Ok(false);
        }
        let services = self.sink().capabilities().services;
        // Another copy may have started meanwhile.
        Ok(services.has_output().await.map_err(of_claims)? && !has_state(&reader.list().await?))
    }

    /// Such a writer's position may have moved without a record, and its staged data may be decided.
    async fn has_coordinated_writer(&self, reader: &Guard, found: &Recorded) -> Result<bool, RuntimeError> {
        let accepted = Lineage::after_last(found.last.as_ref())?.accepted.max(self.settings.accepted_through);
        let known = found.last_txn().max(accepted);
        for key in found.lists.iter().flat_map(|records| &records.0) {
            let is_coordinated = match *key {
                Key::Commit(txn) if Some(txn) > known => {
                    reader.get::<CommitValue>(*key).await?.is_some_and(|value| value.store != NO_STORE)
                }
                Key::Claim(claim) if claim.store != NO_STORE => {
                    let process = reader.get::<ClaimValue>(*key).await?.and_then(|value| value.process);
                    process.is_none_or(|process| process.liveness(claim.token) != Liveness::Ended)
                        && !reader.staged(&self.env).await?.is_empty()
                }
                _ => false,
            };
            if is_coordinated {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn win_epoch(&self, reader: &Guard, tenure: &Tenure, condition: Condition) -> Result<Epoch, RuntimeError> {
        let client = reader.client.clone();
        let floor = self.settings.imported.as_ref().map(|imported| imported.epoch);
        for _ in 0..MAX_REQUESTS {
            let lists = reader.list().await?;
            let request = match heads_in(&lists).request(tenure.token, condition, floor) {
                Ok(request) => request,
                Err(Obstacle::Restored) => return Err(restored(&client)),
                Err(Obstacle::Successor) if matches!(condition, Condition::Owning(_)) => {
                    return Err(reader.fenced(&self.env, &lists).await);
                }
                Err(Obstacle::Successor) => break,
            };
            reader.put(Key::Head(request), &[]).await?;
            if heads_in(&reader.list().await?).grant(request) {
                return Ok(Epoch::new(request.epoch));
            }
            sleep(jittered(REQUEST_PAUSE)).await;
        }
        Err(RuntimeError::Contended { client })
    }

    /// A later owner requests its epoch first, so it either shows in this listing or removes this claim.
    async fn claim_epoch(&self, guard: &Guard) -> Result<(), RuntimeError> {
        let lists = guard.evict_others(&self.env).await?;
        if guard.is_superseded(&lists) { Err(guard.fenced(&self.env, &lists).await) } else { Ok(()) }
    }

    /// Also returns the staged transactions. They were listed before the new head was decided, so no later owner has
    /// staged them, and only the last commit among them can ever be published.
    async fn adopt_last_commit(&self, guard: &Guard) -> Result<(Recorded, Vec<TxnId>), RuntimeError> {
        let staged = guard.staged(&self.env).await?;
        let mut found = match guard.recorded(&self.env, Outcomes::Settle(self.limit)).await {
            // The operator has confirmed a repair from what the destination has now.
            Err(error @ RuntimeError::Sink { .. }) if !error.is_temporary() && self.settings.repair.is_some() => {
                guard.recorded(&self.env, Outcomes::Observe).await?.without_undecided()
            }
            found => found?,
        };
        if let Some(imported) = self.settings.imported.as_ref().filter(|one| Some(one.last.txn_id) > found.last_txn()) {
            found.last = Some(imported.last.clone());
        }
        guard.set_next_checkpoint(Progress::resumed(found.last.as_ref())?.checkpoint().as_u64());
        guard.write_head(&self.env, found.last.as_ref().and_then(HeadCommit::of)).await?;
        Ok((found, staged))
    }
}
