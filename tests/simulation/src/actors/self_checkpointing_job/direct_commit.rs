//! Direct commit for the self-checkpointing job: a destination that decides, and the steps that the runtime takes with it.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    rc::Rc,
};

use ratified_core::TxnCall;
use ratified_protocol::{CommitRequest, Epoch, OpenAnswer, Outcome, Payload, TxnId, TxnState, deciding_sink};
use ratified_runtime::{
    RuntimeError,
    runtime::decide::{Settlement, of_txn, settlement},
};

use super::StopReason;
use crate::{
    actors::prepare,
    coverage::probes::Probe,
    defects::model_defect::ModelDefect,
    invariants::{CheckResult, TxnKey},
    model::world::World,
};

/// How long a job waits for the response to its commit in the destination.
const RESPONSE_MS: u64 = 30;

/// A database with ordinary transactions and no prepare step. A killed job's transaction stays open.
#[derive(Debug, Default)]
pub struct Destination(RefCell<Tables>);

#[derive(Debug, Default)]
struct Tables {
    open: BTreeMap<TxnId, Range<u64>>,
    markers: BTreeSet<TxnId>,
    /// The committed source records are `0..rows`.
    rows: u64,
}

impl Destination {
    /// Opens a transaction with these source records and its marker.
    pub(super) fn write(&self, id: TxnId, rows: Range<u64>) {
        self.0.borrow_mut().open.insert(id, rows);
    }

    fn commit(&self, id: TxnId) -> CheckResult {
        let mut tables = self.0.borrow_mut();
        let Some(rows) = tables.open.remove(&id) else { return Ok(()) };
        if rows.start != tables.rows {
            return Err(format!("every record is committed exactly once: {rows:?} follows 0..{}", tables.rows));
        }
        tables.rows = rows.end;
        tables.markers.insert(id);
        Ok(())
    }

    fn roll_back(&self, id: TxnId) {
        self.0.borrow_mut().open.remove(&id);
    }

    fn marker(&self, id: TxnId) -> Outcome {
        if self.0.borrow().markers.contains(&id) { Outcome::Committed } else { Outcome::Aborted }
    }

    /// The staged member may apply only the destination's outcome.
    pub(super) fn check_same_outcome(&self, key: &TxnKey, applied: Outcome) -> CheckResult {
        let found = self.marker(key.1);
        if found == applied { Ok(()) } else { Err(format!("the members agree: {key:?} is {found} and {applied}")) }
    }

    pub(crate) fn check_has_all_records(&self, records: u64) -> CheckResult {
        let rows = self.0.borrow().rows;
        if rows == records {
            Ok(())
        } else {
            Err(format!("every record is committed exactly once: {rows} of {records}"))
        }
    }
}

/// Prepares at the coordinator, commits in the destination, and records the outcome. After an abort, the next `open`
/// removes the staged data.
pub(super) async fn commit(
    world: &Rc<World>,
    destination: &Rc<Destination>,
    key: &TxnKey,
    request: CommitRequest,
) -> Result<(), StopReason> {
    let ((client, id), epoch) = (key, request.epoch.unwrap());
    let payload = with_decider(&request.payload.unwrap());
    let call = prepare(epoch, request.checkpoint_id.unwrap().as_u64(), payload.clone(), None);
    let is_prepared =
        world.mix.defect.is(ModelDefect::DecidesUnprepared) || world.call_txn((client, *id), call, None).await.is_ok();
    if !is_prepared && !world.mix.defect.is(ModelDefect::FailedPrepareIgnored) {
        destination.roll_back(*id);
        return Err(StopReason::Restart);
    }
    if !decide(world, destination, *id).await {
        if settle(world, destination, *id).await == Outcome::Aborted {
            world.hit_probe(Probe::DirectErrorAborted);
            return Err(StopReason::Restart);
        }
        world.hit_probe(Probe::DirectErrorCommitted);
    }
    let request = CommitRequest { payload: Some(payload), ..request };
    match of_txn(client, *id, world.call_txn((client, *id), TxnCall::Commit(request), None).await) {
        Ok(_) => Ok(()),
        Err(RuntimeError::TxnAborted { .. }) => Err(contradicted(world, key, Probe::DirectUnrecorded)),
        Err(_) => Err(StopReason::Restart),
    }
}

/// Turns a payload of version 1 into one of version 2.
fn with_decider(staged: &Payload) -> Payload {
    let (header, parts) = staged.as_bytes().split_at(6);
    Payload::new([&[2], &header[1..], b"\x02\0\0\0db", parts].concat())
}

/// Sends the commit, which outlives the job's process. Returns whether the job has received a confirmation.
async fn decide(world: &Rc<World>, destination: &Rc<Destination>, id: TxnId) -> bool {
    let longest = if world.draw_fault(150) { 20 * RESPONSE_MS } else { RESPONSE_MS };
    let delay = world.draw(|rng| rng.below(longest));
    if world.draw_fault(50) {
        // The destination's own timeout.
        destination.roll_back(id);
    }
    if !world.draw_fault(world.mix.loss) {
        let (server, w, destination) = (world.scheduler.borrow_mut().new_process(), world.clone(), destination.clone());
        world.spawn(server, async move {
            w.sleep(delay).await;
            w.check(destination.commit(id));
        });
    }
    world.sleep(delay.min(RESPONSE_MS) + 1).await;
    destination.marker(id) == Outcome::Committed && !world.draw_fault(100)
}

async fn settle(world: &Rc<World>, destination: &Destination, id: TxnId) -> Outcome {
    // An outage of the destination only delays it.
    let longest = if world.draw_fault(100) { 400 } else { 5 };
    let pause = world.draw(|rng| rng.below(longest));
    world.sleep(pause).await;
    let has = |fault| world.mix.defect.is(fault);
    if !has(ModelDefect::MarkerReadEarly) {
        destination.roll_back(id);
    }
    if has(ModelDefect::AbortPresumed) {
        Outcome::Aborted
    } else if has(ModelDefect::CommitPresumed) {
        Outcome::Committed
    } else {
        destination.marker(id)
    }
}

/// Settles the direct commits that earlier owners have left.
pub(super) async fn recover(
    world: &Rc<World>,
    destination: &Destination,
    opened: &OpenAnswer,
) -> Result<(), StopReason> {
    for txn in &opened.unfinished {
        if txn.payload.as_ref().is_none_or(|payload| deciding_sink(payload.as_bytes()).is_none()) {
            continue;
        }
        let key = (txn.client_name.clone(), txn.txn_id);
        match settlement(txn.state.known(), settle(world, destination, txn.txn_id).await) {
            Settlement::RecordCommit => record_at_open(world, &key, opened.epoch).await?,
            Settlement::Aborted if txn.state == TxnState::Prepared => world.hit_probe(Probe::DirectAbortedAtOpen),
            Settlement::Aborted | Settlement::Committed => {}
            Settlement::Missing => return Err(contradicted(world, &key, Probe::DirectMissing)),
            Settlement::Unrecorded => return Err(contradicted(world, &key, Probe::DirectUnrecorded)),
        }
    }
    Ok(())
}

/// The job then opens again, because its position has moved.
async fn record_at_open(world: &Rc<World>, (client, id): &TxnKey, epoch: Epoch) -> Result<(), StopReason> {
    let is_recorded = world.call_txn((client, *id), crate::actors::commit(Some(epoch)), None).await.is_ok();
    world.probes.borrow_mut().add(Probe::DirectRecordedAtOpen, is_recorded.into());
    if is_recorded && world.mix.defect.is(ModelDefect::PositionFromOpen) { Ok(()) } else { Err(StopReason::Restart) }
}

/// Only an operator can make the coordinator contradict the destination.
fn contradicted(world: &World, key: &TxnKey, how: Probe) -> StopReason {
    world.hit_probe(how);
    if !world.oracle.borrow().was_overridden(key) {
        world.record_violation(|| format!("the coordinator has the destination's outcome: {key:?} is {how:?}"));
    }
    StopReason::Halt(format!("{how:?}"))
}
