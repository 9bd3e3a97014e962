//! Restores a stale backup at the end of the run, and checks that it is safe.
//!
//! The backup was taken during the run, so it lacks all later epochs, transactions and decisions. The restored
//! coordinator must still satisfy three rules:
//!
//! 1. It contradicts no response of the original coordinator. The `Oracle`, the simulation's reference model, remembers
//!    those responses.
//! 2. It changes no transaction of a *client*, which is like a Kafka transactional id, until an operator *accepts* that
//!    client. The original coordinator may have decided those transactions after the backup, so the operator must first
//!    confirm that the client may continue from the restored state.
//! 3. After that, the client reuses no epoch or transaction id.

use std::{collections::BTreeMap, fmt::Debug};

use ratified_core::{
    Effect, Input, Key, Limits, Lineage, MachineResponse, Now, OperatorAction, OperatorRequest, Record, Recovery,
    Request, Restoration, StateMachine, Success, Sweep, Ticket, TxnCall, Uptime, check_invariants,
};
use ratified_protocol::{
    BeginRequest, ClientName, Code, CommitRequest, Epoch, Incarnation, OpenRequest, ShortText, StoreId, TxnId,
    TxnState, WallTime,
};
use uuid::Uuid;

use super::{CheckResult, Oracle, ReportedTxn, TxnKey, ensure};
use crate::coverage::probes::{Probe, Probes};

/// The backup's load count: how often a coordinator had started on the store, which is like a Raft term. The value is
/// arbitrary.
const BACKUP_LOADS: u64 = 1000;
/// The time of every step. It is long after every deadline, so the checks also catch a timeout that wrongly aborts a
/// restored transaction.
const NOW: Now = Now { uptime: Uptime::from_millis(1 << 40), wall: WallTime::from_unix_millis(1_700_000_000_000) };

/// A state machine that was recovered from a backup. It is called directly, without a disk or a network.
struct RestoredCoordinator {
    machine: StateMachine,
    requests_sent: u64,
}

impl RestoredCoordinator {
    fn from_backup(backup: &BTreeMap<Key, Record>, limits: Limits) -> Result<Self, String> {
        // `Restoration` converts the backup's records into those of a new store. Its arguments are:
        //
        // - The original store's id.
        // - That store's lineage: the stores from which it was itself restored, here none.
        // - The time of the restore.
        // - An arbitrary process id (incarnation), which stands for the restore as the clients' owner.
        // - The name of that owner, here empty.
        let source = StoreId::new(Uuid::nil(), BACKUP_LOADS);
        let incarnation = Incarnation::new(Uuid::from_u128(0xbac));
        let restoration = Restoration::new(source, Lineage::default(), NOW.wall, incarnation, ShortText::default())
            .map_err(|error| error.to_string())?;
        // Load the converted records. `Restoration::loads` returns the new store's load count, which skips far ahead so
        // that it repeats no count that the original store reached after the backup.
        let mut recovery = Recovery::new(limits, Restoration::next_load_count(BACKUP_LOADS))
            .restored_from(restoration.lineage().clone());
        for record in backup.values().filter_map(|record| restoration.restore(record.clone())) {
            recovery.add(record).map_err(|error| format!("a backup can be restored: {error}"))?;
        }
        let (machine, _) = recovery.finish(NOW).map_err(|error| format!("a backup can be restored: {error}"))?;
        check_invariants(&machine)?;
        Ok(Self { machine, requests_sent: 0 })
    }

    /// Applies a request to the state machine, and returns its response.
    fn send(&mut self, request: Request) -> MachineResponse {
        self.requests_sent += 1;
        // The ticket matches the reply to this request.
        let own_ticket = Ticket(self.requests_sent);
        let mut input = Input::Request { ticket: own_ticket, request };
        loop {
            let mut effects = Vec::new();
            self.machine.step(NOW, input, &mut effects);
            let response = effects.into_iter().find_map(|effect| match effect {
                Effect::Reply { ticket, response, .. } if ticket == own_ticket => Some(response),
                _ => None,
            });
            if let Some(response) = response {
                return response;
            }
            // There is no reply yet, because a request that touches many records takes several steps. The input
            // `Sweep::Calls` runs its next step.
            input = Input::Sweep(Sweep::Calls);
        }
    }

    fn send_txn_call(&mut self, (client, id): &TxnKey, call: TxnCall) -> MachineResponse {
        self.send(Request::Txn { client: client.clone(), txn_id: *id, call, wait_ms: 0 })
    }
}

impl Oracle {
    /// Saves the durable records as the backup.
    pub fn take_backup(&mut self) {
        self.backup = Some(self.durable.clone());
    }

    /// Restores the backup, if this run took one, and checks the module's three rules.
    ///
    /// # Errors
    /// Describes the first violation.
    pub fn check_restore(&self, probes: &mut Probes) -> CheckResult {
        let Some(backup) = &self.backup else { return Ok(()) };
        let mut restored = RestoredCoordinator::from_backup(backup, self.limits)?;
        let is_in_backup = |client: &ClientName| backup.contains_key(&Key::Client(client.clone()));
        // Rules 1 and 2, for each reported transaction whose client is in the backup.
        let reported_txns: Vec<_> =
            self.reported_txns.iter().filter(|((client, _), txn)| txn.exists && is_in_backup(client)).collect();
        for (key, reported) in &reported_txns {
            check_no_contradiction(&mut restored, key, reported, probes)?;
            check_read_only(&mut restored, key)?;
        }
        // Rule 3. This accepts and opens each client.
        for (client, reported) in &self.reported_clients {
            let newest_epoch = reported.epochs.keys().max().copied();
            check_no_reuse(&mut restored, client, newest_epoch, self.newest_reported_id(client))?;
        }
        // Rule 1 again: accepting and opening the clients must not have introduced a contradiction.
        for (key, reported) in &reported_txns {
            check_no_contradiction(&mut restored, key, reported, probes)?;
        }
        Ok(())
    }

    fn newest_reported_id(&self, client: &ClientName) -> Option<TxnId> {
        let newest = self.reported_txns.iter().rev().find(|((owner, _), txn)| owner == client && txn.exists);
        newest.map(|((_, id), _)| *id)
    }
}

/// Reads a transaction from the restored coordinator, which may have lost its decision. Three responses are forbidden:
///
/// - The opposite of the reported outcome.
/// - `OPEN`, which a timeout could abort although the original coordinator may have committed it.
/// - "Not found", which claims that the transaction never began.
fn check_no_contradiction(
    restored: &mut RestoredCoordinator,
    key: &TxnKey,
    reported: &ReportedTxn,
    probes: &mut Probes,
) -> CheckResult {
    let describe = |response: &dyn Debug| {
        format!("a restore contradicts no earlier response: {key:?} was {reported:?}, is {response:?}")
    };
    match restored.send_txn_call(key, TxnCall::Get) {
        MachineResponse::Txn(_, txn) => {
            let outcome = txn.state.outcome();
            if outcome.is_none() && reported.outcome.is_some() {
                probes.hit(Probe::DecisionLostInRestore);
            }
            let agrees = outcome.is_none() || reported.outcome.is_none() || outcome == reported.outcome;
            ensure(agrees && txn.state != TxnState::Open, || describe(&txn))
        }
        MachineResponse::Problem(problem) => {
            ensure(problem.code.known() != Some(Code::TxnNotFound), || describe(&problem))
        }
        response => Err(describe(&response)),
    }
}

/// Checks rule 2. It sends a commit, as a job that is unaware of the restore would. The commit must change nothing.
fn check_read_only(restored: &mut RestoredCoordinator, key: &TxnKey) -> CheckResult {
    // The revision increases with every change of the stored state.
    let revision_before = restored.machine.revision();
    let response = restored.send_txn_call(key, TxnCall::Commit(CommitRequest::default()));
    let is_unchanged = restored.machine.revision() == revision_before;
    ensure(is_unchanged, || format!("a restored client is read-only until it is accepted: {key:?} {response:?}"))
}

/// Checks rule 3. `newest_epoch` and `newest_id` are the greatest epoch and transaction id that the original
/// coordinator has reported for the client. After the client is accepted and opened, its epoch must exceed
/// `newest_epoch`, and `newest_id` must not begin again.
fn check_no_reuse(
    restored: &mut RestoredCoordinator,
    client: &ClientName,
    newest_epoch: Option<Epoch>,
    newest_id: Option<TxnId>,
) -> CheckResult {
    let describe = |response: &MachineResponse| {
        format!("a restore reuses no epoch or id: {client} had {newest_epoch:?} and {newest_id:?}, got {response:?}")
    };
    // The reason is arbitrary text for the audit log, and the incarnation is an arbitrary id of the opening process.
    let reason = ShortText::try_from("compared".to_owned()).ok();
    restored.send(Request::Operator(Box::new(OperatorRequest::new(OperatorAction::Accept(client.clone()), reason))));

    let incarnation = Incarnation::new(Uuid::from_u128(0xbac2));
    let body = OpenRequest { create: true, ..OpenRequest::new(incarnation) };
    // `OpenRestored` is the `open` of a caller that last used the original store.
    let response = restored.send(Request::OpenRestored { client: client.clone(), body, by: None });
    let MachineResponse::Open(opened) = &response else { return Err(describe(&response)) };
    ensure(newest_epoch < Some(opened.epoch), || describe(&response))?;

    let Some(used_id) = newest_id else { return Ok(()) };
    let begin = TxnCall::Begin(BeginRequest { epoch: Some(opened.epoch), ..BeginRequest::default() });
    let response = restored.send_txn_call(&(client.clone(), used_id), begin);
    // An error or the earlier transaction's state is fine. Only `Created` would mean that the id was reused.
    ensure(!matches!(response, MachineResponse::Txn(Success::Created, _)), || describe(&response))
}
