//! How a worker under an engine opens: raise the epochs, look, check, finish what is unfinished. What is done with what it
//! finds the SDK's runtime decides.

use std::{collections::BTreeMap, rc::Rc};

use ratified_core::{Answer, ClientNames, Page, Request, TxnCall, TxnFilter};
use ratified_protocol::{
    ClientItem, ClientName, Epoch, Generation, NameSet, OpenAnswer, OpenRequest, Outcome, ShortText, TxnState,
};
use ratified_runtime::{
    Lost, LostPolicy, RuntimeError, Slot,
    runtime::decide::{
        Command, Course, Findings, Found, Labelled, MAX_LOOKS, OwnedClient, Rules, Staged, ToRaise, check_restore,
        check_sink, given_up, newest_of, of_abort, of_client, of_look_up, of_sink, plan, staged, to_raise,
        unfinished_of,
    },
};

use super::{
    messages::Failure,
    worker::{RETRY_TIMEOUT_MS, Worker},
};
use crate::{actors::CallError, coverage::probes::Probe, defects::model_defect::ModelDefect, invariants::TxnKey};

/// Opens; returns once everything that an earlier owner left is finished.
///
/// # Errors
/// Another owner, a checkpoint that must not be restored, or a checkpointed transaction that cannot be committed.
pub async fn open(worker: &Rc<Worker>) -> Result<(), Failure> {
    for _ in 0..MAX_LOOKS {
        if look(worker).await? == RecoveryPass::Done {
            return Ok(());
        }
    }
    Err(RuntimeError::Contended { client: worker.client.clone() }.into())
}

/// Whether a look came to its end.
#[derive(Debug, PartialEq, Eq)]
pub enum RecoveryPass {
    /// It did.
    Done,
    /// Somebody committed what was to be aborted: everything must be looked at again.
    Retry,
}

/// A client whose epoch was raised.
struct Raised {
    client: ClientName,
    answer: OpenAnswer,
}

async fn look(worker: &Rc<Worker>) -> Result<RecoveryPass, Failure> {
    let has = |fault| worker.world.mix.defect.is(fault);
    let is_first_start = worker.config.is_first_start;
    let known = clients(worker).await?;
    let mut to_raise = to_raise(&worker.sink_name, worker.config.assignment, &known, is_first_start).unwrap();
    if has(ModelDefect::NoTakeOver) {
        to_raise.truncate(1);
    }
    let mut raised = Vec::new();
    for one in to_raise {
        raised.push(raise(worker, one).await?);
    }
    let findings = find(worker, &raised).await?;
    note_own(worker, &raised[0], &findings.owned[0]);
    if !has(ModelDefect::RewindNotRejected) {
        check_restore(&worker.rules, &findings).inspect_err(|_| worker.world.hit_probe(Probe::RewindRejected))?;
    }
    if let Err(error) = check_sink(&worker.rules, &findings, is_first_start) {
        return Err(if is_overtaken(worker, &raised) { Failure::Superseded } else { error.into() });
    }
    let commands = plan(&worker.rules, &findings)?;
    worker.state.borrow_mut().unclaimed.clear();
    for command in commands {
        if carry_out(worker, &raised, &findings, command).await? == RecoveryPass::Retry {
            return Ok(RecoveryPass::Retry);
        }
    }
    for one in &raised {
        clean_up(worker, &one.client).await?;
    }
    Ok(RecoveryPass::Done)
}

/// Every client of the sink that is not forgotten.
async fn clients(worker: &Worker) -> Result<Vec<(Slot, ClientItem)>, Failure> {
    let mut items = Vec::new();
    let mut token = None;
    loop {
        let names = ClientNames::From(format!("{}.", worker.job.sink_name));
        let request = Request::Clients { names, visible: NameSet::all(), page: Page { size: Some(2), token } };
        let answer = worker.world.call_with_retries(&request, Some(RETRY_TIMEOUT_MS)).await;
        let Answer::Clients(list) = of_client(&worker.client, answer.map_err(CallError::into_api_error))? else {
            return Ok(items);
        };
        items.extend(list.items.into_iter().filter_map(|item| of_sink(&worker.sink_name, item)));
        token = list.next_page_token;
        if token.is_none() {
            return Ok(items);
        }
    }
}

/// Raises the epoch of a client: whoever held it before is fenced from here on.
async fn raise(worker: &Worker, one: ToRaise) -> Result<Raised, Failure> {
    let ToRaise { client, may_create, .. } = one;
    let attempt = worker.config.attempt;
    let body = OpenRequest {
        owner: ShortText::try_from(format!("{}#{attempt}", worker.client)).ok(),
        create: may_create,
        generation: worker.world.mix.generations.then(|| Generation::new(attempt)),
        ..OpenRequest::new(worker.incarnation)
    };
    let request = Request::Open { client: client.clone(), body, by: None };
    let answer =
        worker.world.call_with_retries(&request, Some(RETRY_TIMEOUT_MS)).await.map_err(CallError::into_api_error);
    match of_client(&client, answer) {
        Ok(Answer::Open(answer)) => Ok(Raised { client, answer: *answer }),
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

/// Looked for with the epochs raised: nothing that an older owner begins can be missed.
async fn find(worker: &Worker, raised: &[Raised]) -> Result<Findings, Failure> {
    let clients = clients(worker).await?;
    let has_prepared = clients.iter().any(|(_, item)| item.count(TxnState::Prepared) > 0);
    let from_nothing = matches!(worker.rules, Rules::Engine { restored: None, .. });
    let prepared = if from_nothing && has_prepared { prepared(worker).await? } else { Vec::new() };
    let sink = worker.world.sink.borrow();
    let owned = raised.iter().map(|Raised { client, answer }| OwnedClient {
        client: client.clone(),
        unfinished: unfinished_of(&answer.unfinished),
        newest: answer.newest_txn_id,
        visible: Some(sink.visible(client)),
        staged: sink.staged(client),
    });
    let owned = owned.collect();
    Ok(Findings { clients: clients.iter().map(|(_, item)| Found::of(item)).collect(), prepared, owned })
}

/// An owner that was overtaken while it opened stops on what its successor has written.
fn is_overtaken(worker: &Worker, raised: &[Raised]) -> bool {
    let oracle = worker.world.oracle.borrow();
    raised.iter().any(|one| oracle.client(&one.client).is_some_and(|client| client.epoch > one.answer.epoch))
}

/// Everything PREPARED of the sink, with the runs that began it.
async fn prepared(worker: &Worker) -> Result<Vec<Labelled>, Failure> {
    let client_prefix = Some(format!("{}.", worker.job.sink_name));
    let filter = TxnFilter { state: Some(TxnState::Prepared), client_prefix, ..TxnFilter::default() };
    let mut prepared = Vec::new();
    let mut token = None;
    loop {
        let request =
            Request::Txns { filter: filter.clone(), visible: NameSet::all(), page: Page { size: Some(2), token } };
        let answer = worker.world.call_with_retries(&request, Some(RETRY_TIMEOUT_MS)).await;
        let answer = of_client(&worker.client, answer.map_err(CallError::into_api_error))?;
        let Answer::Txns(list) = answer else { return Ok(prepared) };
        prepared.extend(list.items.into_iter().filter_map(|txn| Labelled::of(&worker.sink_name, txn)));
        token = list.next_page_token;
        if token.is_none() {
            return Ok(prepared);
        }
    }
}

/// The epoch that it writes with, and above which ids it does.
fn note_own(worker: &Worker, own: &Raised, found: &OwnedClient) {
    let mut state = worker.state.borrow_mut();
    state.epoch = own.answer.epoch;
    if worker.world.mix.defect.is(ModelDefect::IdsRestart) {
        return;
    }
    let named = worker.config.elements.iter().filter(|element| element.client == own.client);
    let met = named.map(|element| element.txn_id).chain(found.visible.iter().flatten().chain(&found.staged).copied());
    state.newest_txn_id = met.chain(newest_of(&own.answer)).chain(state.newest_txn_id).max();
}

async fn carry_out(
    worker: &Worker,
    raised: &[Raised],
    findings: &Findings,
    command: Command,
) -> Result<RecoveryPass, Failure> {
    let has = |fault| worker.world.mix.defect.is(fault);
    match command {
        Command::Commit((id, client)) => commit(worker, findings, (client, id)).await?,
        Command::Apply(_) if has(ModelDefect::OpenSkipsCommitting) => {}
        Command::Apply((id, client)) => {
            worker.world.hit_probe(Probe::FinishedCommitting);
            worker.finish_commit(&(client, id), Course::decided(&TxnState::Committing.into())).await?;
        }
        Command::Remove((id, client)) => {
            worker.world.hit_probe(Probe::FinishedAborting);
            remove(worker, &(client, id)).await?;
        }
        Command::LeaveAlone((id, client)) if !has(ModelDefect::AbortsUnnamed) => {
            worker.world.hit_probe(Probe::LeftPrepared);
            worker.state.borrow_mut().unclaimed.push((client, id));
        }
        Command::Abort((id, client)) | Command::LeaveAlone((id, client)) => {
            worker.world.hit_probe(Probe::AbortedUncheckpointed);
            let raised = raised.iter().find(|one| one.client == client);
            let (key, epoch) = ((client, id), raised.map_or(Epoch::FIRST, |one| one.answer.epoch));
            // An attempt that no longer counts, or that was restored from an older checkpoint, may decide against the job.
            if !worker.job.is_current(worker.config.attempt, worker.config.restored) {
                worker.world.oracle.borrow_mut().mark_overridden(key.clone());
            }
            return abort(worker, &key, epoch).await;
        }
    }
    Ok(RecoveryPass::Done)
}

/// What the restored checkpoint names; given up if the policy says so, which no job of this simulation wants.
async fn commit(worker: &Worker, findings: &Findings, key: TxnKey) -> Result<(), Failure> {
    if key.0 != worker.client {
        worker.world.hit_probe(Probe::CommittedForOther);
    }
    match worker.request_commit(&key).await {
        Ok(course) => worker.finish_commit(&key, course).await,
        Err(Failure::Runtime(error)) if is_given_up(worker, findings, &error, &key) => Ok(()),
        Err(failure) => Err(failure),
    }
}

fn is_given_up(worker: &Worker, findings: &Findings, error: &RuntimeError, (client, id): &TxnKey) -> bool {
    let skipped = [(ModelDefect::SkipOnAborted, Lost::Aborted), (ModelDefect::SkipOnExpired, Lost::Expired)];
    let skipped = skipped.into_iter().filter(|(fault, _)| worker.world.mix.defect.is(*fault));
    let policies: BTreeMap<_, _> = skipped.map(|(_, lost)| (lost, LostPolicy::Skip)).collect();
    let last = findings.clients.iter().find(|one| one.client == *client).and_then(|one| one.last_committed);
    given_up(&worker.rules, &policies, error, *id, last).is_some()
}

/// Has a transaction decided for abort, and removes it from the sink.
///
/// # Errors
/// A refusal other than that it is committed.
pub async fn abort(worker: &Worker, key: &TxnKey, epoch: Epoch) -> Result<RecoveryPass, Failure> {
    let (client, id) = key;
    if of_abort(client, *id, worker.world.call_txn((client, *id), crate::actors::abort(epoch), None).await)?.is_none() {
        return Ok(RecoveryPass::Retry);
    }
    remove(worker, key).await?;
    Ok(RecoveryPass::Done)
}

async fn remove(worker: &Worker, key: &TxnKey) -> Result<(), Failure> {
    let aborted = worker.world.sink.borrow_mut().abort(key);
    worker.world.check(aborted);
    worker.acknowledge(key, Outcome::Aborted).await
}

/// What is staged in the sink and aborted is removed; what nothing accounts for is left alone.
async fn clean_up(worker: &Worker, client: &ClientName) -> Result<(), Failure> {
    let found = worker.world.sink.borrow().staged(client);
    for id in found {
        let txn = of_look_up(client, worker.world.call_txn((client, id), TxnCall::Get, Some(RETRY_TIMEOUT_MS)).await)?;
        if staged(txn.as_ref().map(|txn| &txn.state)) == Staged::Remove {
            worker.world.hit_probe(Probe::StagedCleaned);
            let aborted = worker.world.sink.borrow_mut().abort(&(client.clone(), id));
            worker.world.check(aborted);
        }
    }
    Ok(())
}
