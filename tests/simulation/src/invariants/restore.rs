//! A backup that was taken during the run is put back at its end: nothing of the time between, which the restored store does
//! not know, is contradicted or given out again.

use std::collections::BTreeMap;

use ratified_core::{
    Act, Answer, Effect, Input, Key, Limits, Lineage, Now, Operate, Record, Recovery, Request, Restoration,
    StateMachine, Success, Sweep, Ticket, TxnCall, Uptime, check_all,
};
use ratified_protocol::{
    BeginRequest, ClientName, Code, CommitRequest, Epoch, Incarnation, OpenRequest, ShortText, StoreId, TxnId,
    TxnState, WallTime,
};
use uuid::Uuid;

use super::{CheckResult, Oracle, ReportedTxn, TxnKey, ensure};
use crate::coverage::probes::{Probe, Probes};

/// The load that the backup is of; any number would do.
const LOADS: u64 = 1000;
/// Long after the run: no time that passes decides anything for a client that nobody has accepted.
const NOW: Now = Now { uptime: Uptime::from_millis(1 << 40), wall: WallTime::from_unix_millis(1_700_000_000_000) };

/// A store that was made of a backup.
struct Restored {
    machine: StateMachine,
    asked: u64,
}

impl Restored {
    fn of(backup: &BTreeMap<Key, Record>, limits: Limits) -> Result<Self, String> {
        let (from, owner) = (StoreId::new(Uuid::nil(), LOADS), ShortText::default());
        let incarnation = Incarnation::new(Uuid::from_u128(0xbac));
        let restoration = Restoration::new(from, Lineage::default(), NOW.wall, incarnation, owner);
        let restoration = restoration.map_err(|e| e.to_string())?;
        let recovery = Recovery::new(limits, Restoration::loads(LOADS));
        let mut recovery = recovery.restored_from(restoration.lineage().clone());
        for record in backup.values().filter_map(|record| restoration.restore(record.clone())) {
            recovery.add(record).map_err(|e| format!("a backup can be restored: {e}"))?;
        }
        let (machine, _) = recovery.finish(NOW).map_err(|e| format!("a backup can be restored: {e}"))?;
        check_all(&machine)?;
        Ok(Self { machine, asked: 0 })
    }

    fn ask(&mut self, request: Request) -> Answer {
        self.asked += 1;
        let asked = Ticket(self.asked);
        let mut input = Input::Request { ticket: asked, request };
        loop {
            let mut effects = Vec::new();
            self.machine.step(NOW, input, &mut effects);
            let answer = effects.into_iter().find_map(|effect| match effect {
                Effect::Reply { ticket, answer, .. } if ticket == asked => Some(answer),
                _ => None,
            });
            if let Some(answer) = answer {
                return answer;
            }
            // Some calls take several steps.
            input = Input::Sweep(Sweep::Calls);
        }
    }

    fn ask_about(&mut self, (client, id): &TxnKey, call: TxnCall) -> Answer {
        self.ask(Request::Txn { client: client.clone(), txn_id: *id, call, wait_ms: 0 })
    }
}

impl Oracle {
    /// Keeps a backup of what is durable now.
    pub fn take_backup(&mut self) {
        self.backup = Some(self.durable.clone());
    }

    /// Puts the backup back, if there is one.
    ///
    /// # Errors
    /// What the restored store says or does against what anybody was told.
    pub fn check_restore(&self, probes: &mut Probes) -> CheckResult {
        let Some(backup) = &self.backup else { return Ok(()) };
        let mut restored = Restored::of(backup, self.limits)?;
        let is_known = |client: &ClientName| backup.contains_key(&Key::Client(client.clone()));
        let facts: Vec<_> =
            self.reported_txns.iter().filter(|((client, _), fact)| fact.exists && is_known(client)).collect();
        for (key, fact) in &facts {
            nothing_is_contradicted(&mut restored, key, fact, probes)?;
            nothing_changes_unasked(&mut restored, key)?;
        }
        for (client, fact) in &self.reported_clients {
            let newest = self.reported_txns.iter().rev().find(|((name, _), fact)| name == client && fact.exists);
            let newest = newest.map(|((_, id), _)| *id);
            nothing_is_given_out_again(&mut restored, client, (fact.epochs.keys().max().copied(), newest))?;
        }
        facts.iter().try_for_each(|(key, fact)| nothing_is_contradicted(&mut restored, key, fact, probes))
    }
}

fn nothing_is_contradicted(
    restored: &mut Restored,
    key: &TxnKey,
    fact: &ReportedTxn,
    probes: &mut Probes,
) -> CheckResult {
    let place = |said: &dyn std::fmt::Debug| format!("a restore contradicts nobody: {key:?} was {fact:?}, is {said:?}");
    match restored.ask_about(key, TxnCall::Get) {
        Answer::Txn(_, txn) => {
            let outcome = txn.state.outcome();
            let agrees = outcome.is_none() || fact.outcome.is_none() || outcome == fact.outcome;
            probes.add(Probe::DecisionLostInRestore, u64::from(outcome.is_none() && fact.outcome.is_some()));
            ensure(agrees && txn.state != TxnState::Open, || place(&txn))
        }
        Answer::Problem(problem) => ensure(problem.code.known() != Some(Code::TxnNotFound), || place(&problem)),
        answer => Err(place(&answer)),
    }
}

/// A call of a job that does not know of the restore.
fn nothing_changes_unasked(restored: &mut Restored, key: &TxnKey) -> CheckResult {
    let before = restored.machine.revision();
    let answer = restored.ask_about(key, TxnCall::Commit(CommitRequest::default()));
    let is_unchanged = restored.machine.revision() == before;
    ensure(is_unchanged, || format!("a restored client changes once it is accepted: {key:?} {answer:?}"))
}

/// `given`: the greatest epoch that anybody was given, and the greatest id that anybody was told of.
fn nothing_is_given_out_again(
    restored: &mut Restored,
    client: &ClientName,
    given: (Option<Epoch>, Option<TxnId>),
) -> CheckResult {
    let place = |answer: &Answer| format!("a restore gives out nothing again: {client} had {given:?}, now {answer:?}");
    let reason = ShortText::try_from("compared".to_owned()).ok();
    restored.ask(Request::Operate(Box::new(Operate::new(Act::Accept(client.clone()), reason))));
    let incarnation = Incarnation::new(Uuid::from_u128(0xbac2));
    let body = OpenRequest { create: true, ..OpenRequest::new(incarnation) };
    let answer = restored.ask(Request::OpenRestored { client: client.clone(), body, by: None });
    let Answer::Open(open) = &answer else { return Err(place(&answer)) };
    ensure(given.0 < Some(open.epoch), || place(&answer))?;
    let Some(newest) = given.1 else { return Ok(()) };
    let begin = TxnCall::Begin(BeginRequest { epoch: Some(open.epoch), ..BeginRequest::default() });
    let answer = restored.ask_about(&(client.clone(), newest), begin);
    ensure(!matches!(answer, Answer::Txn(Success::Created, _)), || place(&answer))
}
