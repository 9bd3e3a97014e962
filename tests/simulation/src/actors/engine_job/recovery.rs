//! The recovery that a simulated worker of a Flink-like engine runs before it writes.
//!
//! A worker writes under a *client*, which is like a Kafka transactional id: opening it raises its epoch, which fences
//! earlier owners. An earlier owner may have left unfinished transactions, whose rows are *staged*: written to the
//! sink, but not visible. Recovery finishes those transactions so that the output matches the restored checkpoint:
//!
//! 1. The worker opens its own client. After a scale-down, it also opens its share of the removed workers' clients.
//! 2. It reads the state of those clients from the coordinator and the sink.
//! 3. It fails if the committed output is ahead of the checkpoint, because the job would write that output again.
//! 4. It commits the checkpoint's transactions, and aborts those that were prepared after the checkpoint.
//! 5. It removes the staged rows of aborted transactions.
//!
//! The SDK's real `spi::rules` makes the decisions, and this file simulates the I/O. Each `has_defect` branch is a
//! planted defect that the simulation must detect, and `hit_probe` counts a rare path for coverage.

use std::{collections::BTreeMap, rc::Rc};

use ratified_core::{ClientNames, MachineResponse, Page, Request, TxnCall, TxnFilter};
use ratified_protocol::{
    ClientItem, ClientName, Epoch, Generation, NameSet, OpenRequest, OpenResponse, Outcome, ShortText, TxnState,
};
use ratified_runtime::{
    Lost, LostPolicy, RuntimeError,
    spi::{
        Slot,
        rules::{
            ClientProgress, ClientToOpen, CommitStep, MAX_RECOVERY_ATTEMPTS, OwnedClient, PreparedTxnOrigin,
            RecoveryInput, RecoveryRules, RecoveryStep, StagedDataAction, check_restore, check_sink, clients_to_open,
            filter_sink_client, interpret_abort, interpret_client_response, interpret_lookup, newest_known_id, plan,
            skippable_loss, staged_data_action, unfinished_states,
        },
    },
};

use super::{
    messages::Failure,
    worker::{RETRY_TIMEOUT_MS, Worker},
};
use crate::{
    actors::{CallError, abort},
    coverage::probes::Probe,
    defects::model_defect::ModelDefect,
    invariants::TxnKey,
};

/// Fences earlier owners of the worker's clients, and finishes the transactions that they left.
///
/// # Errors
/// Fails if another worker competes for a client, if the checkpoint must not be restored, or if one of its
/// transactions cannot be committed.
pub async fn recover(worker: &Rc<Worker>) -> Result<(), Failure> {
    // If every pass finds its plan outdated, another process is still deciding these transactions (`Contended`).
    for _ in 0..MAX_RECOVERY_ATTEMPTS {
        if run_recovery_pass(worker).await? == RecoveryPass::Done {
            return Ok(());
        }
    }
    Err(RuntimeError::Contended { client: worker.client.clone() }.into())
}

/// The result of a recovery pass, or of one of its steps.
#[derive(Debug, PartialEq, Eq)]
pub enum RecoveryPass {
    /// The pass or step completed.
    Done,
    /// Another process committed a transaction that this pass planned to abort. The plan is outdated, so recovery must
    /// start again.
    Retry,
}

/// A client that this worker has opened, and therefore owns.
struct OpenedClient {
    client: ClientName,
    response: OpenResponse,
}

/// Runs the five steps once.
async fn run_recovery_pass(worker: &Rc<Worker>) -> Result<RecoveryPass, Failure> {
    let is_first_start = worker.config.is_first_start;
    // Step 1: open the clients.
    let known_clients = list_clients(worker).await?;
    // `clients_to_open` lists the clients whose epochs this worker must raise. Its own client comes first, so index 0
    // below refers to that client.
    let mut to_open =
        clients_to_open(&worker.sink_name, worker.config.assignment, &known_clients, is_first_start).unwrap();
    if worker.world.has_defect(ModelDefect::NoTakeOver) {
        // Defect: no worker opens the clients of removed workers, so their transactions may stay unfinished.
        to_open.truncate(1);
    }
    let mut opened_clients = Vec::new();
    for target in to_open {
        opened_clients.push(open_client(worker, target).await?);
    }

    // Step 2: read their state.
    let findings = read_state(worker, &opened_clients).await?;
    set_epoch_and_newest_id(worker, &opened_clients[0], &findings.owned[0]);

    // Step 3: compare the checkpoint with the coordinator's state. A *rewind* is a restore of a checkpoint that is
    // older than the committed output. The defect skips this check, so the job writes committed records again.
    if !worker.world.has_defect(ModelDefect::RewindNotRejected)
        && let Err(error) = check_restore(&worker.recovery_rules, &findings)
    {
        worker.world.hit_probe(Probe::RewindRejected);
        return Err(error.into());
    }
    // Compare with the sink too. If it has published a transaction that neither the coordinator nor the checkpoint
    // knows, or one that step 4 would abort, the job would write those records a second time.
    if let Err(error) = check_sink(&worker.recovery_rules, &findings, is_first_start) {
        // If a newer worker has fenced this one meanwhile, those rows may be the newer worker's, and the error is
        // harmless.
        return Err(if is_fenced(worker, &opened_clients) { Failure::Superseded } else { error.into() });
    }

    // Step 4: finish the unfinished transactions.
    let commands = plan(&worker.recovery_rules, &findings)?;
    // `unclaimed` collects the prepared transactions that the plan leaves to other workers. Each pass starts empty.
    worker.state.borrow_mut().unclaimed.clear();
    for command in commands {
        if execute_command(worker, &opened_clients, &findings, command).await? == RecoveryPass::Retry {
            return Ok(RecoveryPass::Retry);
        }
    }

    // Step 5: clean up the sink.
    for opened in &opened_clients {
        remove_aborted_rows(worker, &opened.client).await?;
    }
    Ok(RecoveryPass::Done)
}

/// Lists the existing clients of the job's sink, each with its *slot*: the index of the worker that it belongs to. It
/// requests pages of two, to test pagination.
async fn list_clients(worker: &Worker) -> Result<Vec<(Slot, ClientItem)>, Failure> {
    let mut clients = Vec::new();
    let mut token = None;
    loop {
        // `visible` is the names that the caller may see.
        let names = ClientNames::WithPrefix(format!("{}.", worker.job.sink_name));
        let request = Request::Clients { names, visible: NameSet::all(), page: Page { size: Some(2), token } };
        let result = worker.world.call_with_retries(&request, Some(RETRY_TIMEOUT_MS)).await;
        let response = interpret_client_response(&worker.client, result.map_err(CallError::into_api_error))?;
        let MachineResponse::Clients(page) = response else { return Ok(clients) };
        // `filter_sink_client` keeps the clients of this sink, and extracts each one's slot.
        clients.extend(page.items.into_iter().filter_map(|item| filter_sink_client(&worker.sink_name, item)));
        token = page.next_page_token;
        if token.is_none() {
            return Ok(clients);
        }
    }
}

/// Opens a client. The coordinator raises its epoch, which fences the previous owner.
async fn open_client(worker: &Worker, target: ClientToOpen) -> Result<OpenedClient, Failure> {
    let ClientToOpen { client, may_create, .. } = target;
    let attempt = worker.config.attempt;
    let body = OpenRequest {
        owner: ShortText::try_from(format!("{}#{attempt}", worker.client)).ok(),
        create: may_create,
        // An *attempt* is one start of the job by the engine. Some runs (`mix.generations`) send its number as the
        // generation. The coordinator rejects an `open` whose generation is below one that it has seen, so a late
        // worker of an old attempt cannot fence a newer attempt.
        generation: worker.world.mix.generations.then(|| Generation::new(attempt)),
        // The incarnation is this worker's unique id, so a retry of the request does not raise the epoch again.
        ..OpenRequest::new(worker.incarnation)
    };
    let request = Request::Open { client: client.clone(), body, by: None };
    let result = worker.world.call_with_retries(&request, Some(RETRY_TIMEOUT_MS)).await;
    match interpret_client_response(&client, result.map_err(CallError::into_api_error)) {
        Ok(MachineResponse::Open(response)) => Ok(OpenedClient { client, response: *response }),
        Ok(other) => {
            worker.world.record_violation(|| format!("open of {client} was answered {other:?}"));
            Err(RuntimeError::Contended { client }.into())
        }
        Err(error) => {
            if matches!(error, RuntimeError::Fenced { .. }) {
                worker.world.hit_probe(Probe::WorkerFenced);
            }
            Err(error.into())
        }
    }
}

/// Reads the state of the coordinator and the sink, from which the SDK plans the recovery. This runs after the clients
/// are opened, so an earlier owner cannot begin a transaction that the read misses.
async fn read_state(worker: &Worker, opened_clients: &[OpenedClient]) -> Result<RecoveryInput, Failure> {
    let clients = list_clients(worker).await?;
    // A job that starts without a checkpoint reads its source from the beginning. That is unsafe if an earlier
    // submission of the job has left prepared transactions, because a completed checkpoint may list them. So in this
    // case, list the prepared transactions for step 3 to check.
    let has_prepared = clients.iter().any(|(_, item)| item.count(TxnState::Prepared) > 0);
    let has_no_checkpoint = matches!(worker.recovery_rules, RecoveryRules::Engine { restored: None, .. });
    let prepared = if has_no_checkpoint && has_prepared { list_prepared_txns(worker).await? } else { Vec::new() };
    let sink = worker.world.sink.borrow();
    let owned = opened_clients
        .iter()
        .map(|OpenedClient { client, response }| OwnedClient {
            client: client.clone(),
            // The first two fields come from the coordinator. The last two are the ids of the transactions that the
            // sink has published, and of those that it has only staged.
            unfinished: unfinished_states(&response.unfinished),
            newest: response.newest_txn_id,
            visible: Some(sink.visible(client)),
            staged: sink.staged(client),
        })
        .collect();
    Ok(RecoveryInput { clients: clients.iter().map(|(_, item)| ClientProgress::of(item)).collect(), prepared, owned })
}

/// Returns whether another worker has since opened one of these clients. This reads the `oracle`, the simulation's
/// reference model of the coordinator.
fn is_fenced(worker: &Worker, opened_clients: &[OpenedClient]) -> bool {
    let oracle = worker.world.oracle.borrow();
    opened_clients
        .iter()
        .any(|opened| oracle.client(&opened.client).is_some_and(|current| current.epoch > opened.response.epoch))
}

/// Lists the prepared transactions of the job's sink. Each comes with a label that identifies the submission (*run*) of
/// the job that began it.
async fn list_prepared_txns(worker: &Worker) -> Result<Vec<PreparedTxnOrigin>, Failure> {
    let client_prefix = Some(format!("{}.", worker.job.sink_name));
    let filter = TxnFilter { state: Some(TxnState::Prepared), client_prefix, ..TxnFilter::default() };
    let mut prepared = Vec::new();
    let mut token = None;
    loop {
        let request =
            Request::Txns { filter: filter.clone(), visible: NameSet::all(), page: Page { size: Some(2), token } };
        let result = worker.world.call_with_retries(&request, Some(RETRY_TIMEOUT_MS)).await;
        let response = interpret_client_response(&worker.client, result.map_err(CallError::into_api_error))?;
        let MachineResponse::Txns(page) = response else { return Ok(prepared) };
        prepared.extend(page.items.into_iter().filter_map(|txn| PreparedTxnOrigin::of(&worker.sink_name, txn)));
        token = page.next_page_token;
        if token.is_none() {
            return Ok(prepared);
        }
    }
}

/// Stores the epoch of the worker's own client, and the greatest transaction id that the checkpoint, the sink or the
/// coordinator knows for it.
fn set_epoch_and_newest_id(worker: &Worker, own: &OpenedClient, found: &OwnedClient) {
    let mut state = worker.state.borrow_mut();
    state.epoch = own.response.epoch;
    // Defect: the worker ignores the known ids, so it reuses the ids of earlier attempts.
    if worker.world.has_defect(ModelDefect::IdsRestart) {
        return;
    }
    // Each element is one transaction that the restored checkpoint lists.
    let own_elements = worker.config.elements.iter().filter(|element| element.client == own.client);
    let in_checkpoint = own_elements.map(|element| element.txn_id).max();
    let in_sink = found.visible.iter().flatten().chain(&found.staged).copied().max();
    let at_coordinator = newest_known_id(&own.response);
    state.newest_txn_id = state.newest_txn_id.max(in_checkpoint).max(in_sink).max(at_coordinator);
}

/// Executes one command of the SDK's recovery plan.
async fn execute_command(
    worker: &Worker,
    opened_clients: &[OpenedClient],
    findings: &RecoveryInput,
    command: RecoveryStep,
) -> Result<RecoveryPass, Failure> {
    let world = &worker.world;
    match command {
        // The restored checkpoint lists this transaction.
        RecoveryStep::Commit((id, client)) => commit_restored_txn(worker, findings, (client, id)).await?,
        // Defect: a transaction that the coordinator has committed is skipped, so its rows stay invisible.
        RecoveryStep::Apply(_) if world.has_defect(ModelDefect::OpenSkipsCommitting) => {}
        // The coordinator has decided to commit, but the sink has not acknowledged that. Publish the rows in the sink,
        // and acknowledge.
        RecoveryStep::Apply((id, client)) => {
            world.hit_probe(Probe::FinishedCommitting);
            worker.finish_commit(&(client, id), CommitStep::after_decision(&TxnState::Committing.into())).await?;
        }
        // The coordinator has decided to abort, but the sink has not acknowledged that. Remove the staged rows, and
        // acknowledge.
        RecoveryStep::Remove((id, client)) => {
            world.hit_probe(Probe::FinishedAborting);
            apply_abort(worker, &(client, id)).await?;
        }
        // The transaction is prepared, and is not in this worker's share of the checkpoint. It may be in another
        // worker's share, and that worker then commits it. With the defect, the next arm aborts it instead, so that the
        // other worker's commit fails.
        RecoveryStep::LeaveAlone((id, client)) if !world.has_defect(ModelDefect::AbortsUnnamed) => {
            world.hit_probe(Probe::LeftPrepared);
            worker.state.borrow_mut().unclaimed.push((client, id));
        }
        // The restored checkpoint does not cover this prepared transaction, so the job will write its records again.
        RecoveryStep::Abort((id, client)) | RecoveryStep::LeaveAlone((id, client)) => {
            world.hit_probe(Probe::AbortedUncheckpointed);
            let opened = opened_clients.iter().find(|opened| opened.client == client);
            let epoch = opened.map_or(Epoch::FIRST, |opened| opened.response.epoch);
            let key = (client, id);
            // This worker may be outdated: the engine has replaced its attempt, or has a newer checkpoint than the one
            // that it restored. The newer checkpoint may list this transaction. After the abort, a restore of that
            // checkpoint cannot commit it, and the job fails permanently. That failure is correct behavior, so mark the
            // transaction in the reference model, which then reports no violation.
            if !worker.job.is_current(worker.config.attempt, worker.config.restored) {
                world.oracle.borrow_mut().mark_overridden(key.clone());
            }
            return abort_txn(worker, &key, epoch).await;
        }
    }
    Ok(RecoveryPass::Done)
}

/// Commits a transaction of the restored checkpoint, which may belong to another worker's client.
async fn commit_restored_txn(worker: &Worker, findings: &RecoveryInput, key: TxnKey) -> Result<(), Failure> {
    let (client, _) = &key;
    if *client != worker.client {
        worker.world.hit_probe(Probe::CommittedForOther);
    }
    match worker.request_commit(&key).await {
        Ok(next_step) => worker.finish_commit(&key, next_step).await,
        Err(Failure::Runtime(error)) if may_skip_lost_txn(worker, findings, &error, &key) => Ok(()),
        Err(failure) => Err(failure),
    }
}

/// Returns whether the job may continue although the commit of a checkpointed transaction has failed with `error`.
///
/// The SDK has a policy for two such errors: the transaction has aborted, or the coordinator no longer keeps its
/// outcome (`Expired`). The source resumes after the transaction's records, so skipping it can lose them. Here, only
/// planted defects set the policy to `Skip`.
fn may_skip_lost_txn(worker: &Worker, findings: &RecoveryInput, error: &RuntimeError, (client, id): &TxnKey) -> bool {
    let mut policies = BTreeMap::new();
    if worker.world.has_defect(ModelDefect::SkipOnAborted) {
        policies.insert(Lost::Aborted, LostPolicy::Skip);
    }
    if worker.world.has_defect(ModelDefect::SkipOnExpired) {
        policies.insert(Lost::Expired, LostPolicy::Skip);
    }
    let found = findings.clients.iter().find(|found| found.client == *client);
    let last_committed = found.and_then(|found| found.last_committed);
    // `skippable_loss` returns the kind of loss if the policies allow the skip.
    skippable_loss(&worker.recovery_rules, &policies, error, *id, last_committed).is_some()
}

/// Aborts a transaction at the coordinator and in the sink. Returns [`RecoveryPass::Retry`] if it is already committed.
///
/// # Errors
/// Fails if the coordinator rejects the abort for any other reason, or rejects the acknowledgement.
pub async fn abort_txn(worker: &Worker, key: &TxnKey, epoch: Epoch) -> Result<RecoveryPass, Failure> {
    let (client, id) = key;
    let result = worker.world.call_txn((client, *id), abort(epoch), None).await;
    // `interpret_abort` returns `None` if the abort found the transaction committed.
    let is_committed = interpret_abort(client, *id, result)?.is_none();
    if is_committed {
        return Ok(RecoveryPass::Retry);
    }
    apply_abort(worker, key).await?;
    Ok(RecoveryPass::Done)
}

/// Removes an aborted transaction's staged rows, and acknowledges the abort.
async fn apply_abort(worker: &Worker, key: &TxnKey) -> Result<(), Failure> {
    let result = worker.world.sink.borrow_mut().abort(key);
    worker.world.check(result);
    worker.acknowledge(key, Outcome::Aborted).await
}

/// Removes a client's staged rows if the coordinator reports their transaction as aborted. The rows of a transaction
/// that the coordinator does not know stay in place, because they may belong to a commit.
async fn remove_aborted_rows(worker: &Worker, client: &ClientName) -> Result<(), Failure> {
    let staged_ids = worker.world.sink.borrow().staged(client);
    for id in staged_ids {
        // `Get` reads the transaction's state. `txn` is `None` if the coordinator does not know it.
        let result = worker.world.call_txn((client, id), TxnCall::Get, Some(RETRY_TIMEOUT_MS)).await;
        let txn = interpret_lookup(client, result)?;
        if staged_data_action(txn.as_ref().map(|txn| &txn.state)) == StagedDataAction::Remove {
            worker.world.hit_probe(Probe::StagedCleaned);
            let removed = worker.world.sink.borrow_mut().abort(&(client.clone(), id));
            worker.world.check(removed);
        }
    }
    Ok(())
}
