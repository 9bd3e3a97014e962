//! Direct commit: the destination's own commit is the decision.
//!
//! That commit includes a marker, whose presence is the outcome. `connector/commit_record.rs` has the rules of the commit
//! record.
//!
//! # A checkpoint
//!
//! 1. Begin at the coordinator. Write the rows to an ordinary transaction in the destination.
//! 2. Hold and check the commit record, add the marker and run deferred checks. The job's other sinks stage their data.
//! 3. Prepare at the coordinator, with the handles, the position, the state and the name of the deciding sink.
//! 4. Replace the record, and commit in the destination. This is the decision.
//! 5. Record the outcome at the coordinator. The other sinks then publish, and the source is acknowledged.
//!
//! The job reads and transforms ahead meanwhile. It prepares the next checkpoint only after this one is published, so a client
//! has at most one undecided transaction. That transaction has no timeout.
//!
//! # Settling
//!
//! After any error in step 4, and for each direct commit that `open` finds unpublished, the job calls `SinkCommitter::settle`.
//! The sink ends the transaction or waits for its end, and then reads the marker.
//!
//! | Coordinator | Marker | Result |
//! |---|---|---|
//! | Prepared | Present | Record the commit, and read the position again |
//! | Prepared | Absent | Abort, and read the input again under a new id |
//! | Committed | Absent | Stop: an operator forced the commit, or the destination lost it |
//! | Aborted | Present | Stop: an operator forced the abort, or it was settled against a stale replica |
//!
//! A stop leaves the transaction as it is, so every later `open` stops too. Commands settle before their preview, because the
//! position depends on the outcome.
//!
//! # Why each rule is needed
//!
//! | Rule | Without it |
//! |---|---|
//! | Prepare before committing | A crash leaves rows whose position nobody knows |
//! | Roll back if the prepare fails | A fenced owner commits input that its successor also reads |
//! | End the transaction before reading the marker | A frozen owner commits after its successor has found no marker |
//! | Never presume an outcome | A lost response duplicates or loses the checkpoint |
//! | Take the position after settling | The job reads a committed checkpoint again |
//!
//! The model checker and the simulation break these rules, and must find the fault.

use std::sync::Arc;

use ratified_protocol::{
    ClientName, CommitRequest, Escaped, Outcome, Payload, PrepareRequest, Txn, TxnId, deciding_sink,
};

use super::{
    claims::Guard,
    decide::{Settlement, of_txn, settlement},
    error::RuntimeError,
    payload::Envelope,
    policy::Point,
    recover::{Opening, Raised, finish::Finished},
    session::Env,
    transaction::{Intervals, Sealed},
};
use crate::{
    client::retry::Limit,
    connector::TxnContext,
    error::{ErrorScope, SinkError},
};

const SETTLE: &str = "sink.settle";

/// The payload of a transaction that a sink decides; `None` for any other.
pub(crate) async fn direct_payload(env: &Env, limit: Limit, txn: &Txn) -> Result<Option<Payload>, RuntimeError> {
    let payload = match txn.payload_omitted {
        true => env.limited(limit).get(&txn.client_name, txn.txn_id, None).await?.payload,
        false => txn.payload.clone(),
    };
    Ok(payload.filter(|payload| deciding_sink(payload.as_bytes()).is_some()))
}

fn name_of(payload: &Payload) -> String {
    Escaped(deciding_sink(payload.as_bytes()).unwrap_or_default()).to_string()
}

fn unrecorded(env: &Env, client: &ClientName, txn: TxnId, payload: &Payload) -> RuntimeError {
    let place = format!("{}, which committed it although it was aborted at the coordinator", name_of(payload));
    let (client, this) = (client.clone(), env.owner.to_string());
    RuntimeError::SinkAhead { client, place, this, visible: vec![txn], staged: Vec::new() }
}

fn missing(txn: &TxnContext, payload: &Payload) -> RuntimeError {
    let (id, client, name) = (txn.txn_id, &txn.client, name_of(payload));
    let fact = format!(
        "commit {id} of {client} is missing from {name}: an operator forced it at the coordinator, or the destination \
         was restored or has failed over"
    );
    RuntimeError::Sink { call: "sink.commit", error: SinkError::lost(fact) }
}

impl Env {
    pub(crate) async fn settle(
        &self,
        limit: Limit,
        txn: &TxnContext,
        payload: &Payload,
    ) -> Result<Outcome, RuntimeError> {
        let handle = Envelope::from_payload(payload)?.handle.and_then(|handle| self.decode_handle(&handle).ok());
        let found = match &handle {
            Some(handle) => self.sink_call(SETTLE, limit, || self.committer.settle(txn, handle)).await?,
            None => None,
        };
        found.ok_or_else(|| {
            let (id, name) = (txn.txn_id, name_of(payload));
            let why = format!("only {name} knows the outcome of {id}; run the job once more with that sink");
            RuntimeError::Sink { call: SETTLE, error: SinkError::unusable(why) }
        })
    }
}

impl Intervals {
    /// Prepares a sealed transaction, commits it in the destination, and records the outcome. Afterwards its context has
    /// a commit record only if that is known to have replaced its predecessor's.
    pub(crate) async fn commit_directly(
        &mut self,
        sealed: &mut Sealed,
        payload: &Payload,
        limit: Limit,
    ) -> Result<(), RuntimeError> {
        let env = self.env.clone();
        let guard = env.guard().ok_or(RuntimeError::Interrupted)?;
        // The predecessor's records are complete only once it is published.
        env.status.until_fewer_than(1).await?;
        guard.set_next_checkpoint(sealed.txn.checkpoint.map_or(0, |number| number.as_u64().saturating_add(1)));
        let mut is_recorded = !self.has_other_parts();
        if let Some(record) = &mut sealed.txn.record {
            *record = Arc::new(guard.prepared(&env, record, sealed.txn.txn_id, payload, is_recorded));
        }
        let txn = &sealed.txn;
        if let Err(error) = prepare(&env, &guard, txn, payload, limit).await {
            self.drop_writer();
            guard.withdraw(txn.txn_id).await;
            return Err(error);
        }
        // From here on only the destination decides, so closing must not abort the transaction.
        self.sealed_is_safe();
        env.observer.pass(Point::Prepared);
        if let Err(error) = self.decide_in_sink(sealed).await {
            self.drop_writer();
            is_recorded = false;
            tracing::warn!(client = %txn.client, txn_id = %txn.txn_id, %error, "the commit failed or got no response; checking its outcome");
            // Settling may end the transaction of a successor, which settles this one anyway.
            if let Some(fenced) = env.successor(&txn.client, txn.epoch).await {
                return Err(fenced);
            }
            if env.settle(Limit::Never, txn, payload).await? == Outcome::Aborted {
                guard.withdraw(txn.txn_id).await;
                if !self.abort_staged(txn, &sealed.handle, limit).await? {
                    return Err(missing(txn, payload));
                }
                return Err(RuntimeError::Sink { call: "sink.decide", error: error.with_scope(ErrorScope::Sink) });
            }
        }
        env.observer.pass(Point::LocallyCommitted);
        sealed.txn.record.take_if(|_| !is_recorded);
        let txn = &sealed.txn;
        match record_commit(&env, Limit::Never, txn).await {
            Err(RuntimeError::TxnAborted { .. }) => Err(unrecorded(&env, &txn.client, txn.txn_id, payload)),
            recorded => recorded,
        }
    }
}

async fn prepare(
    env: &Env,
    guard: &Guard,
    txn: &TxnContext,
    payload: &Payload,
    limit: Limit,
) -> Result<(), RuntimeError> {
    if txn.record.is_none() {
        guard.announce(env, limit, txn.txn_id, payload).await?;
    }
    if env.tenure.is_some() {
        return Ok(());
    }
    let (epoch, checkpoint_id, payload) = (Some(txn.epoch), txn.checkpoint, Some(payload.clone()));
    let request = PrepareRequest { epoch, checkpoint_id, payload, ..PrepareRequest::default() };
    of_txn(&txn.client, txn.txn_id, env.coordinator.prepare(&txn.client, txn.txn_id, &request).await).map(drop)
}

async fn record_commit(env: &Env, limit: Limit, txn: &TxnContext) -> Result<(), RuntimeError> {
    if env.tenure.is_some() {
        return Ok(());
    }
    let request = CommitRequest { epoch: Some(txn.epoch), ..CommitRequest::default() };
    of_txn(&txn.client, txn.txn_id, env.limited(limit).commit(&txn.client, txn.txn_id, &request, None).await).map(drop)
}

impl Opening {
    /// Settles the direct commits of earlier owners. After a new commit, `open` must read the position again.
    pub(crate) async fn settle_direct(&self, one: &Raised) -> Result<Finished, RuntimeError> {
        let Some(guard) = self.env.guard() else { return Ok(Finished::Done) };
        let repair = self.settings.repair.as_ref();
        let mut finished = Finished::Done;
        for (id, payload) in guard.take_unsettled() {
            let txn = one.owned.context(id);
            let found = match self.env.settle(self.limit, &txn, &payload).await {
                // The operator has confirmed a repair from what the destination has now.
                Err(RuntimeError::Sink { error: SinkError::Rejected(_), .. }) if repair.is_some() => Outcome::Aborted,
                found => found?,
            };
            if found == Outcome::Committed && repair.is_some_and(|repair| repair.previewed_output < Some(id)) {
                return Err(RuntimeError::Contended { client: txn.client });
            }
            let recorded = one.unfinished.iter().find(|txn| txn.txn_id == id).and_then(|txn| txn.state.known());
            let is_accepted =
                repair.is_some() || self.settings.accept_unknown_data || self.settings.accepted_through >= Some(id);
            match settlement(recorded, found) {
                Settlement::RecordCommit if !self.keeps(id) => {
                    record_commit(&self.env, self.limit, &txn).await?;
                    finished = Finished::LookAgain;
                }
                Settlement::Missing if repair.is_none() => return Err(missing(&txn, &payload)),
                Settlement::Aborted | Settlement::Missing => guard.withdraw(id).await,
                Settlement::Unrecorded if !is_accepted => {
                    let fenced = self.env.successor(&txn.client, txn.epoch).await;
                    return Err(fenced.unwrap_or_else(|| unrecorded(&self.env, &txn.client, id, &payload)));
                }
                Settlement::RecordCommit | Settlement::Committed | Settlement::Unrecorded => {}
            }
        }
        Ok(finished)
    }
}
