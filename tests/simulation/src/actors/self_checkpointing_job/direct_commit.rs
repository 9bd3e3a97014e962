//! Simulates a *direct commit*, in which a database without a prepare step decides each outcome, and the coordinator
//! only records it.
//!
//! The job writes each record to two outputs. The [`Destination`] is that database. The *sink* holds its rows invisibly
//! (*stages* them), and must publish them exactly if the database commits.
//!
//! 1. The job writes its rows in an open database transaction. It adds a *commit marker*, a row with the transaction's
//!    id, whose presence later proves the commit.
//! 2. It prepares the transaction at the coordinator, with a payload that says that the database decides.
//! 3. It commits in the database. This is the decision.
//! 4. If no confirmation arrives, it *settles* the outcome: it rolls back the database transaction if that is still
//!    open, and then reads the marker.
//! 5. It commits at the coordinator, which stores the source position.
//!
//! After a crash, the next instance of the job settles the unfinished transactions in the same way. `mod.rs` runs step
//! 1, and publishes the staged rows after step 5.
//!
//! Each `has_defect` branch is a planted defect that the simulation must detect, and `hit_probe` counts a rare path for
//! coverage.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    rc::Rc,
};

use ratified_core::TxnCall;
use ratified_protocol::{CommitRequest, Epoch, OpenResponse, Outcome, Payload, TxnId, TxnState, deciding_sink};
use ratified_runtime::{
    RuntimeError,
    spi::rules::{Settlement, interpret_txn_response, settlement},
};

use super::StopReason;
use crate::{
    actors,
    coverage::probes::Probe,
    defects::model_defect::ModelDefect,
    invariants::{CheckResult, TxnKey},
    model::world::World,
};

/// How long the job waits for the database to confirm a commit.
const COMMIT_TIMEOUT_MS: u64 = 30;

/// A database with ordinary transactions and no prepare step. A killed job's transaction stays open.
#[derive(Debug, Default)]
pub struct Destination(RefCell<Tables>);

#[derive(Debug, Default)]
struct Tables {
    /// The open transactions, each with the offsets of the source records that it has written.
    open_txns: BTreeMap<TxnId, Range<u64>>,
    /// The commit markers: the ids of the committed transactions.
    markers: BTreeSet<TxnId>,
    /// The committed source records are `0..row_count`.
    row_count: u64,
}

impl Destination {
    /// Opens a transaction that contains these source records and its own commit marker.
    pub(super) fn write(&self, id: TxnId, rows: Range<u64>) {
        self.0.borrow_mut().open_txns.insert(id, rows);
    }

    /// Commits a transaction, unless it was rolled back. Fails if its rows leave a gap or duplicate committed ones.
    fn commit(&self, id: TxnId) -> CheckResult {
        let mut tables = self.0.borrow_mut();
        let Some(rows) = tables.open_txns.remove(&id) else { return Ok(()) };
        if rows.start != tables.row_count {
            return Err(format!("every record is committed exactly once: {rows:?} follows 0..{}", tables.row_count));
        }
        tables.row_count = rows.end;
        tables.markers.insert(id);
        Ok(())
    }

    fn roll_back(&self, id: TxnId) {
        self.0.borrow_mut().open_txns.remove(&id);
    }

    /// Reads the commit marker. A missing marker proves an abort only if the transaction is no longer open.
    fn outcome_from_marker(&self, id: TxnId) -> Outcome {
        if self.0.borrow().markers.contains(&id) { Outcome::Committed } else { Outcome::Aborted }
    }

    /// Checks that the outcome that the staged sink applies is the one that the database has decided.
    pub(super) fn check_same_outcome(&self, key: &TxnKey, applied: Outcome) -> CheckResult {
        let (_, id) = key;
        let decided = self.outcome_from_marker(*id);
        // In the message, the "members" are the database and the sink.
        if decided == applied { Ok(()) } else { Err(format!("the members agree: {key:?} is {decided} and {applied}")) }
    }

    /// Checks that the database has committed exactly `records` source records.
    pub(crate) fn check_has_all_records(&self, records: u64) -> CheckResult {
        let row_count = self.0.borrow().row_count;
        if row_count == records {
            Ok(())
        } else {
            Err(format!("every record is committed exactly once: {row_count} of {records}"))
        }
    }
}

/// Runs steps 2 to 5 for one transaction. If it aborts, the job restarts, and the next instance removes the staged
/// rows.
pub(super) async fn commit(
    world: &Rc<World>,
    destination: &Rc<Destination>,
    key: &TxnKey,
    request: CommitRequest,
) -> Result<(), StopReason> {
    let (client, id) = key;
    let epoch = request.epoch.unwrap();
    // Step 2: prepare at the coordinator. The first `None` below sets no timeout for the prepared transaction, and the
    // second retries the call without a time limit.
    let payload = add_deciding_sink(&request.payload.unwrap());
    let prepare = actors::prepare(epoch, request.checkpoint_id.unwrap().as_u64(), payload.clone(), None);
    // Defect: without a prepare, the coordinator can still abort the transaction after the database has committed it.
    if !world.has_defect(ModelDefect::DecidesUnprepared) {
        let prepared = world.call_txn((client, *id), prepare, None).await;
        // A rejected prepare means, for example, that a newer instance has fenced this one. The defect commits in the
        // database anyway, so both instances write the same records.
        if prepared.is_err() && !world.has_defect(ModelDefect::FailedPrepareIgnored) {
            destination.roll_back(*id);
            return Err(StopReason::Restart);
        }
    }
    // Steps 3 and 4: commit in the database, and settle the outcome if that is not confirmed.
    let is_confirmed = commit_in_destination(world, destination, *id).await;
    if !is_confirmed {
        if settle(world, destination, *id).await == Outcome::Aborted {
            world.hit_probe(Probe::DirectErrorAborted);
            return Err(StopReason::Restart);
        }
        world.hit_probe(Probe::DirectErrorCommitted);
    }
    // Step 5: commit at the coordinator.
    let request = CommitRequest { payload: Some(payload), ..request };
    let result = world.call_txn((client, *id), TxnCall::Commit(request), None).await;
    match interpret_txn_response(client, *id, result) {
        Ok(_) => Ok(()),
        // The database has committed, but the coordinator has aborted. A restart would duplicate the records.
        Err(RuntimeError::TxnAborted { .. }) => Err(halt_on_conflict(world, key, Probe::DirectUnrecorded)),
        Err(_) => Err(StopReason::Restart),
    }
}

/// Marks the payload as that of a direct commit, by inserting the name of the deciding database, `db`.
///
/// A payload starts with a six-byte header, whose first byte is the format's version. The input has version 1. The
/// result has version 2, in which the length-prefixed name follows the header.
fn add_deciding_sink(payload: &Payload) -> Payload {
    let (header, body) = payload.as_bytes().split_at(6);
    // Version 2, the rest of the header, the name's length (2, as a little-endian u32), the name, and the body.
    Payload::new([&[2], &header[1..], b"\x02\0\0\0db", body].concat())
}

/// Sends the commit to the database. Returns whether the job has received a confirmation. Without one, the commit may
/// have happened, or may still happen.
async fn commit_in_destination(world: &Rc<World>, destination: &Rc<Destination>, id: TxnId) -> bool {
    // A slow commit usually arrives after the job has stopped waiting for it. `draw_fault(n)` is true with a
    // probability of n in 1,000.
    let is_slow = world.draw_fault(150);
    let max_delay = if is_slow { 20 * COMMIT_TIMEOUT_MS } else { COMMIT_TIMEOUT_MS };
    let delay = world.draw(|rng| rng.below(max_delay));
    let has_database_timed_out = world.draw_fault(50);
    if has_database_timed_out {
        destination.roll_back(id);
    }
    let is_request_lost = world.draw_fault(world.mix.loss);
    if !is_request_lost {
        // The commit runs in its own process, so it continues if the job is killed.
        let database_process = world.new_process();
        world.spawn(database_process, commit_after_delay(world.clone(), destination.clone(), id, delay));
    }
    // Wait until just after the commit or the timeout. If the commit has happened by then, the database confirms it,
    // but that response can be lost.
    world.sleep(delay.min(COMMIT_TIMEOUT_MS) + 1).await;
    if destination.outcome_from_marker(id) != Outcome::Committed {
        return false;
    }
    let is_response_lost = world.draw_fault(100);
    !is_response_lost
}

async fn commit_after_delay(world: Rc<World>, destination: Rc<Destination>, id: TxnId, delay: u64) {
    world.sleep(delay).await;
    world.check(destination.commit(id));
}

/// Determines the final outcome of a transaction in the database.
async fn settle(world: &Rc<World>, destination: &Destination, id: TxnId) -> Outcome {
    // A database outage only delays the result.
    let max_pause = if world.draw_fault(100) { 400 } else { 5 };
    let pause = world.draw(|rng| rng.below(max_pause));
    world.sleep(pause).await;
    // The rollback comes first, so that a delayed commit cannot succeed after the marker was read. The defect omits it,
    // so the job can record an abort for a transaction that then commits.
    if !world.has_defect(ModelDefect::MarkerReadEarly) {
        destination.roll_back(id);
    }
    // These two defects guess instead of reading the marker. A wrong abort duplicates records, and a wrong commit loses
    // them.
    if world.has_defect(ModelDefect::AbortPresumed) {
        Outcome::Aborted
    } else if world.has_defect(ModelDefect::CommitPresumed) {
        Outcome::Committed
    } else {
        destination.outcome_from_marker(id)
    }
}

/// Settles the direct commits that earlier instances of the job left unfinished. `opened` is the coordinator's response
/// to this instance's `open` request, which fenced those instances and lists their transactions.
pub(super) async fn recover(
    world: &Rc<World>,
    destination: &Destination,
    opened: &OpenResponse,
) -> Result<(), StopReason> {
    for txn in &opened.unfinished {
        let is_direct = txn.payload.as_ref().is_some_and(|payload| deciding_sink(payload.as_bytes()).is_some());
        if !is_direct {
            continue;
        }
        let key = (txn.client_name.clone(), txn.txn_id);
        let outcome = settle(world, destination, txn.txn_id).await;
        // The SDK's `settlement` compares the coordinator's state with the database's outcome.
        match settlement(txn.state.known(), outcome) {
            // The database has committed, and the transaction is still prepared at the coordinator.
            Settlement::RecordCommit => record_recovered_commit(world, &key, opened.epoch).await?,
            // In these two arms, the coordinator does not contradict the database. `finish_earlier_txns` in `mod.rs`
            // runs next. It aborts the transaction if it is still prepared, and applies the outcome in the sink.
            Settlement::Aborted if txn.state == TxnState::Prepared => world.hit_probe(Probe::DirectAbortedAtOpen),
            Settlement::Aborted | Settlement::Committed => {}
            // The coordinator has a commit that the database lacks.
            Settlement::Missing => return Err(halt_on_conflict(world, &key, Probe::DirectMissing)),
            // The database has a commit that the coordinator has aborted.
            Settlement::Unrecorded => return Err(halt_on_conflict(world, &key, Probe::DirectUnrecorded)),
        }
    }
    Ok(())
}

/// Records at the coordinator a commit that only the database has, and then requests a restart. This instance got its
/// source position from `open`, before this commit advanced it. The next instance gets the new position.
async fn record_recovered_commit(world: &Rc<World>, (client, id): &TxnKey, epoch: Epoch) -> Result<(), StopReason> {
    let result = world.call_txn((client, *id), actors::commit(Some(epoch)), None).await;
    if result.is_ok() {
        world.hit_probe(Probe::DirectRecordedAtOpen);
        // Defect: the job continues from the old position, so it writes this transaction's records again.
        if world.has_defect(ModelDefect::PositionFromOpen) {
            return Ok(());
        }
    }
    Err(StopReason::Restart)
}

/// Halts the job because the coordinator and the database have different outcomes. That is a violation, unless the
/// reference model (`oracle`) shows that an operator forced the coordinator's outcome.
fn halt_on_conflict(world: &World, key: &TxnKey, conflict: Probe) -> StopReason {
    world.hit_probe(conflict);
    if !world.oracle.borrow().was_overridden(key) {
        world.record_violation(|| format!("the coordinator has the destination's outcome: {key:?} is {conflict:?}"));
    }
    StopReason::Halt(format!("{conflict:?}"))
}
