//! The invariants of a client's record, checked each time the coordinator's state machine changes it.
//!
//! A client is a named writer, like a Kafka transactional id. Each `open` request carries an *incarnation*, which is a
//! unique id of the opening process. A new incarnation raises the epoch, which fences the previous owner.
//!
//! An operator, or a periodic scan for idle clients (a *sweep*), can delete (*forget*) a client. Its record then stays
//! as a tombstone, so that a recreated client reuses no epoch or transaction id.

use ratified_core::{ClientRecord, Input, Key, Request, Sweep};
use ratified_protocol::{ClientName, Epoch, OpenRequest};

use super::{CheckResult, as_client, ensure, state_changes::RecordChange};

/// A change of a client's record.
struct ClientChange<'a> {
    /// The step of the state machine that made the change, by applying one request or sweep (`step.input`).
    /// `step.oracle` is the simulation's reference model before the step, and `step.machine` is the state machine after
    /// it.
    step: &'a RecordChange<'a>,
    name: &'a ClientName,
    /// `None` if the step created the client.
    before: Option<&'a ClientRecord>,
    after: &'a ClientRecord,
}

type ClientCheck = fn(&ClientChange<'_>) -> CheckResult;

const CHECKS: &[(&str, ClientCheck)] = &[
    ("only open raises the epoch, and by one", only_open_raises_epoch),
    ("a repeated or superseded open keeps the epoch", repeated_open_keeps_epoch),
    ("watermarks never decrease", watermarks_never_decrease),
    ("lastCommitted is the greatest committed id", last_committed_is_greatest),
    ("only an operator or the idle sweep forgets a client, and only an idle one", forgotten_only_when_idle),
];

/// Checks a change of the record of client `name`.
///
/// # Errors
/// Describes the first violated property.
pub fn check(step: &RecordChange<'_>, name: &ClientName) -> CheckResult {
    let Some(after) = as_client(step.after) else { return Err(format!("a client record is never deleted: {name}")) };
    let change = ClientChange { step, name, before: as_client(step.before), after };
    for (property, check) in CHECKS {
        check(&change).map_err(|details| format!("{property}: {name} {details}"))?;
    }
    Ok(())
}

impl ClientChange<'_> {
    /// Returns the step's request, if it opens this client.
    fn open_request(&self) -> Option<&OpenRequest> {
        match self.step.input {
            Input::Request { request: Request::Open { client, body, .. }, .. } if client == self.name => Some(body),
            _ => None,
        }
    }
}

/// Checks a change of the epoch:
///
/// - The step is an `open`, whose sender becomes the owner. The record lists the owner's incarnation last.
/// - If the client is new or forgotten, that `open` sets `create`.
/// - The new epoch is the old one plus 1.
fn only_open_raises_epoch(change: &ClientChange<'_>) -> CheckResult {
    let old_epoch = change.before.map_or(Epoch::new(0), |before| before.epoch);
    let new_epoch = change.after.epoch;
    if old_epoch == new_epoch {
        return Ok(());
    }
    let open = change.open_request();
    let opener_is_owner = open.is_some_and(|open| change.after.incarnations.last() == Some(&open.incarnation));
    let exists_or_is_created =
        change.before.is_some_and(|before| !before.forgotten) || open.is_some_and(|open| open.create);
    let is_next_epoch = old_epoch.next() == Some(new_epoch);
    ensure(opener_is_owner && exists_or_is_created && is_next_epoch, || format!("{old_epoch} became {new_epoch}"))
}

/// An `open` with an incarnation that the record already lists is a retry, or a delayed request of an earlier owner.
/// Raising the epoch for it would fence the current owner.
fn repeated_open_keeps_epoch(change: &ClientChange<'_>) -> CheckResult {
    let (Some(before), Some(open)) = (change.before, change.open_request()) else { return Ok(()) };
    let is_repeated = before.incarnations.contains(&open.incarnation);
    ensure(!is_repeated || before.epoch == change.after.epoch, || {
        format!("incarnation {} raised the epoch a second time", open.incarnation)
    })
}

/// The record has two watermarks, which prevent the reuse of transaction ids. `newest_txn_id` is the greatest id that
/// has begun. `evicted_through` is the greatest id whose stored outcome the coordinator has removed (*evicted*). The
/// coordinator cannot know whether an id up to that one was used, so it lets none of them begin.
fn watermarks_never_decrease(change: &ClientChange<'_>) -> CheckResult {
    let Some(before) = change.before else { return Ok(()) };
    let after = change.after;
    ensure(before.evicted_through <= after.evicted_through, || {
        format!("evicted_through {:?} became {:?}", before.evicted_through, after.evicted_through)
    })?;
    ensure(before.newest_txn_id <= after.newest_txn_id, || {
        format!("newest_txn_id {:?} became {:?}", before.newest_txn_id, after.newest_txn_id)
    })
}

/// The record keeps the client's greatest committed transaction, even after that transaction's outcome is evicted.
fn last_committed_is_greatest(change: &ClientChange<'_>) -> CheckResult {
    if change.after.forgotten {
        return Ok(());
    }
    let old_id = change.before.and_then(|before| before.last_committed).map(|last| last.txn_id);
    let new_id = change.after.last_committed.map(|last| last.txn_id);
    // The stored id must not decrease, and must be at least the greatest commit that the reference model knows.
    ensure(old_id <= new_id, || format!("{old_id:?} became {new_id:?}"))?;
    let greatest = change.step.oracle.newest_commit(change.name, change.step.machine);
    ensure(greatest <= new_id, || format!("has {new_id:?}, but {greatest:?} is committed"))
}

/// Checks a step that turns the record into a tombstone, or a tombstone back into a client.
fn forgotten_only_when_idle(change: &ClientChange<'_>) -> CheckResult {
    let ClientChange { step, name, before, after } = *change;
    let was_forgotten = before.is_some_and(|before| before.forgotten);
    if was_forgotten == after.forgotten {
        return Ok(());
    }
    if was_forgotten {
        let is_recreated = change.open_request().is_some_and(|open| open.create);
        return ensure(is_recreated, || "was recreated without an open that sets `create`".to_owned());
    }
    // The step has forgotten the client. The sweep may do so only if the client has no stored outcome and no last
    // commit. Any other step needs an operator's request.
    let is_permitted = match step.input {
        Input::Sweep(Sweep::IdleClients) => {
            let has_outcomes = step.oracle.outcomes(name).next().is_some();
            !has_outcomes && before.is_some_and(|before| before.last_committed.is_none())
        }
        input => step.oracle.may_forget(input, name),
    };
    ensure(is_permitted, || "was forgotten by a step that may not forget it".to_owned())?;
    // In both cases, none of the client's transactions may still be unfinished after the step.
    let has_unfinished = step.oracle.unfinished_txns().any(|(client, id, _)| {
        client == name && step.machine.record_at(&Key::Transaction(client.clone(), id)).is_some()
    });
    ensure(!has_unfinished, || "was forgotten with an unfinished transaction".to_owned())?;
    // The tombstone must reject every id that the client has used, so `evicted_through` must reach the greatest one.
    ensure(after.evicted_through == after.newest_txn_id, || "left a tombstone that lets its ids begin again".to_owned())
}
