//! A simulated program that calls the coordinator's API directly, without a sink. It ends transactions in every
//! possible way: by commit or abort, with or without a prepare, near a timeout, with two racing requests, and after a
//! crash.
//!
//! The program runs as the *client* `ledger`. A client is a name like a Kafka transactional id. Opening it raises its
//! epoch and fences its previous owner, as `InitProducerId` does.
//!
//! This file checks nothing itself. The simulation's *oracle*, in `invariants/responses.rs`, records every response
//! that the program receives, and reports a violation if two of them contradict each other.

use std::time::Duration;

use ratified_protocol::{
    BatchItem, BatchOp, BatchRequest, BeginRequest, Code, CommitRequest, EpochRequest, Incarnation, OpenRequest,
    ParticipantName, ParticipantSet, PrepareRequest, Txn,
};
use ratified_runtime::{ApiError, ClientName, CoordinatorApi, Epoch, Outcome, TxnId, TxnState};
use uuid::Uuid;

use crate::model::world::{Host, World, coordinator_api};

const CLIENT: &str = "ledger";
/// How many transactions the client starts in a run.
const TRANSACTIONS: usize = 8;

/// The client's durable state, which survives crashes of its host.
#[derive(Debug, Default)]
pub struct ApiClientState {
    /// Each transaction is recorded before its first request is sent.
    txns: Vec<RecordedTxn>,
    has_opened: bool,
    /// Whether the client has seen all its transactions finish.
    pub is_done: bool,
}

#[derive(Debug, Clone)]
struct RecordedTxn {
    id: TxnId,
    is_finished: bool,
}

/// The client from one `open` until its next error or crash.
struct Session {
    world: World,
    coordinator: CoordinatorApi,
    client: ClientName,
    epoch: Epoch,
}

/// Runs one session after another until all transactions are finished.
pub async fn run(world: World, host: Host) {
    while !world.api_client().is_done {
        if let Err(error) = run_session(&world, host).await {
            // An error is no violation here, because the network may deliver a late duplicate of an earlier request,
            // which can make a current request fail. The oracle catches the errors that must never occur.
            let code = error.code().map_or_else(|| "no answer".to_owned(), |code| format!("{code:?}"));
            world.trace(format!("ledger fails: {code}"));
            world.sleep_up_to(200).await;
        }
    }
    // Keep the simulated host alive.
    std::future::pending::<()>().await;
}

async fn run_session(world: &World, host: Host) -> Result<(), ApiError> {
    let coordinator = coordinator_api(world, host);
    let client: ClientName = CLIENT.parse().expect("a name");
    // Allow the coordinator to create the client only until one `open` has succeeded. If the coordinator later loses
    // the client, `open` then fails instead of hiding the loss by creating it again.
    let create = !world.api_client().has_opened;
    // The incarnation is a random id that lets the coordinator tell a retry of this `open` from a new owner.
    let request = OpenRequest {
        incarnation: Incarnation::new(Uuid::new_v4()),
        owner: None,
        create,
        generation: None,
        if_epoch: None,
    };
    let epoch = coordinator.open(&client, &request).await?.epoch;
    world.api_client().has_opened = true;
    // Finish the transactions of earlier sessions, run the remaining ones, and then finish those too.
    let session = Session { world: world.clone(), coordinator, client, epoch };
    session.finish_all().await?;
    while world.api_client().txns.len() < TRANSACTIONS {
        session.run_random_txn().await?;
        world.sleep_up_to(150).await;
    }
    session.finish_all().await?;
    world.api_client().is_done = true;
    Ok(())
}

impl Session {
    fn mark_finished(&self, id: TxnId) {
        let mut state = self.world.api_client();
        for txn in state.txns.iter_mut().filter(|txn| txn.id == id) {
            txn.is_finished = true;
        }
    }

    /// Decides each recorded transaction that has no outcome, and waits until all of them are finished. A transaction
    /// is finished once its *participants*, the hosts `p-0` and `p-1`, have applied and acknowledged its outcome (see
    /// `participant.rs`).
    async fn finish_all(&self) -> Result<(), ApiError> {
        let unfinished: Vec<_> =
            self.world.api_client().txns.iter().filter(|txn| !txn.is_finished).map(|txn| txn.id).collect();
        for id in unfinished {
            loop {
                // Read the state, and wait up to a second for the transaction to finish. Commit half of the prepared
                // transactions, and abort all other undecided ones.
                match self.coordinator.get(&self.client, id, Some(Duration::from_secs(1))).await {
                    Ok(txn) if txn.state.is_terminal() => break,
                    Ok(txn) if txn.state == TxnState::Prepared && self.world.random_below(2) == 0 => {
                        self.commit(id, None).await?
                    }
                    Ok(txn) if txn.state.outcome().is_none() => self.abort(id).await?,
                    // The transaction is decided, but a participant has yet to acknowledge it.
                    Ok(_) => {}
                    // The id was recorded before its `begin` was sent, so that request may never have arrived. If the
                    // `begin` did succeed, the coordinator has lost the transaction, and the oracle reports that.
                    Err(error) if error.code() == Some(Code::TxnNotFound) => break,
                    Err(error) => return Err(error),
                }
            }
            self.mark_finished(id);
        }
        Ok(())
    }

    /// Begins a transaction, and follows one of nine random plans for it.
    async fn run_random_txn(&self) -> Result<(), ApiError> {
        let id = TxnId::try_from(Uuid::now_v7()).expect("a UUIDv7");
        self.world.api_client().txns.push(RecordedTxn { id, is_finished: false });
        let plan = self.world.random_below(9);
        self.world.trace(format!("ledger {} plan {plan}", self.world.short_id(id)));
        // Plan 8 sends a single batch request. Plans 0 to 7 are the arms of the `match` below.
        if plan == 8 {
            return self.run_as_one_batch(id).await;
        }
        // The argument is the transaction's timeout in milliseconds. Plan 5 needs a short one.
        let request = self.begin_request(if plan == 5 { 300 } else { 4000 });
        self.coordinator.begin(&self.client, id, &request).await?;
        // Sometimes add the participant `p-1` after the begin.
        if self.world.random_below(3) == 0 {
            self.coordinator.register(&self.client, id, &participant(1), self.epoch).await?;
        }
        match plan {
            0 => self.commit(id, Some(self.epoch)).await?,
            1 => {
                self.prepare(id, None).await?;
                self.commit(id, None).await?;
            }
            2 => self.abort(id).await?,
            3 => {
                self.prepare(id, None).await?;
                self.abort(id).await?;
            }
            4 => self.race_commit_and_abort(id).await?,
            5 => {
                // The commit races with the transaction's short timeout.
                self.world.sleep_up_to(600).await;
                self.commit(id, Some(self.epoch)).await?;
            }
            6 => {
                // A prepared transaction has its own timeout, here 300 ms. The commit races with it.
                self.prepare(id, Some(300)).await?;
                self.world.sleep_up_to(600).await;
                self.commit(id, None).await?;
            }
            // Plan 7: the transaction stays open, until its timeout or `finish_all` aborts it.
            _ => {}
        }
        Ok(())
    }

    /// Returns a request that names `p-0` as a participant, and half of the time also `p-1`.
    fn begin_request(&self, timeout_ms: u64) -> BeginRequest {
        let names: Vec<_> = (0..=self.world.random_below(2)).map(participant).collect();
        BeginRequest {
            epoch: Some(self.epoch),
            timeout_ms: serde_json::from_value(timeout_ms.into()).expect("a timeout"),
            require_prepare: false,
            participants: ParticipantSet::try_from(names).expect("at most two participants"),
            labels: Default::default(),
        }
    }

    /// Prepares a transaction. `timeout_ms` limits how long it may then stay undecided.
    async fn prepare(&self, id: TxnId, timeout_ms: Option<u64>) -> Result<(), ApiError> {
        let prepared_timeout_ms = timeout_ms.map(|ms| serde_json::from_value(ms.into()).expect("a timeout"));
        let request = PrepareRequest { epoch: Some(self.epoch), prepared_timeout_ms, ..Default::default() };
        accept_any_outcome(self.coordinator.prepare(&self.client, id, &request).await)
    }

    /// Commits a transaction. An open one needs the owner's `epoch`. A prepared one does not, because a later owner
    /// must be able to commit it.
    async fn commit(&self, id: TxnId, epoch: Option<Epoch>) -> Result<(), ApiError> {
        let request = CommitRequest { epoch, ..Default::default() };
        accept_any_outcome(self.coordinator.commit(&self.client, id, &request, None).await)
    }

    async fn abort(&self, id: TxnId) -> Result<(), ApiError> {
        let request = EpochRequest { epoch: Some(self.epoch) };
        accept_any_outcome(self.coordinator.abort(&self.client, id, &request, Some(Duration::from_millis(200))).await)
    }

    /// Sends a commit and an abort at once. Only one may win, and both responses must report its outcome.
    async fn race_commit_and_abort(&self, id: TxnId) -> Result<(), ApiError> {
        self.world.count("races");
        let (committed, aborted) = tokio::join!(self.commit(id, Some(self.epoch)), self.abort(id));
        committed.and(aborted)
    }

    /// Begins, prepares, commits and reads a transaction in one ordered batch request.
    async fn run_as_one_batch(&self, id: TxnId) -> Result<(), ApiError> {
        self.world.count("batch calls");
        let epoch = Some(self.epoch);
        let ops = [
            BatchOp::Begin(self.begin_request(4000)),
            BatchOp::Prepare(PrepareRequest { epoch, ..Default::default() }),
            BatchOp::Commit(CommitRequest { epoch, ..Default::default() }),
            BatchOp::Get,
        ];
        let items: Vec<_> = ops.into_iter().map(|op| BatchItem { txn_id: id, op }).collect();
        // `true` makes the batch ordered, so it stops at the first operation that fails.
        self.coordinator.batch(&self.client, &BatchRequest::new(&items, true)).await.map(drop)
    }
}

fn participant(number: u64) -> ParticipantName {
    format!("p-{number}").parse().expect("a name")
}

/// Ignores the errors that say that the transaction is already committed or aborted. They are expected, because this
/// program makes its requests race with each other and with timeouts.
fn accept_any_outcome(response: Result<Txn, ApiError>) -> Result<(), ApiError> {
    match response {
        Err(error) => match error.code() {
            Some(Code::OutcomeCommitted | Code::OutcomeAborted) => Ok(()),
            _ => Err(error),
        },
        Ok(_) => Ok(()),
    }
}

/// Returns each of the client's transactions with the outcome that the coordinator reported for it, if any.
pub fn reported_outcomes(world: &World) -> Vec<(TxnId, Option<Outcome>)> {
    let client: ClientName = CLIENT.parse().expect("a name");
    let txns = world.api_client().txns.clone();
    txns.into_iter().map(|txn| (txn.id, world.oracle().outcome(&(client.clone(), txn.id)))).collect()
}
