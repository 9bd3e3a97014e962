//! What an answer may say, one function per property. An answer is judged when it leaves, whether or not it arrives.

use ratified_core::{Act, Answer, Key, Record, Request, Success, TxnCall};
use ratified_protocol::{
    ClientName, Code, EndReason, Epoch, Incarnation, OpenAnswer, Outcome, Payload, Problem, Told, Txn, TxnId, TxnState,
    Verdict as Known,
};

use super::{CheckResult, Oracle, PendingRequest, TxnKey, calls, calls::Call, ensure};
use crate::coverage::probes::Probes;

/// One thing that an answer says.
#[derive(Debug)]
enum Statement<'a> {
    Txn(&'a Txn),
    Outcome(TxnKey, Outcome, Option<EndReason>),
    NotFound(TxnKey),
    Expired(TxnKey),
    Opened(&'a ClientName, &'a OpenAnswer, Incarnation),
    Fenced(&'a ClientName, &'a Problem, Option<Epoch>),
    /// A group was asked for it: it is PREPARED.
    Asked(TxnKey),
    EpochUnknown(&'a ClientName, Option<Epoch>),
    ClientUnknown(&'a ClientName),
}

type Check = fn(&Oracle, &Statement<'_>) -> CheckResult;

const CHECKS: &[(&str, Check)] = &[
    ("all answers ever given about one id agree", answers_agree),
    ("an outcome is told only when its decision is durable", outcome_is_durable),
    ("a state is told only when it is durable", state_is_durable),
    ("terminal is told only when it is durable", terminal_is_durable),
    ("a payload is told as it was given", payload_is_true),
    ("NOT_FOUND is never told of what was acknowledged", not_found_is_true),
    ("EXPIRED is told only below a durable watermark", expired_is_true),
    ("an epoch is given to one incarnation, durably", epoch_is_unique),
    ("FENCED names a newer epoch", fenced_is_true),
    ("EPOCH_UNKNOWN is never told of an epoch that was given out", epoch_unknown_is_true),
    ("CLIENT_NOT_FOUND is never told of a client in use", client_unknown_is_true),
];

impl Oracle {
    /// Checks an answer against everything ever told and everything durable, and remembers what it says.
    ///
    /// # Errors
    /// The invariant that does not hold.
    pub fn check_response(&mut self, asked: &PendingRequest, answer: &Answer, probes: &mut Probes) -> CheckResult {
        let mut said = statements(asked, answer);
        if let Request::Batch { .. } = &asked.request {
            // An item that read what a later item changed: whoever waited for that change may have heard of it first.
            let (begun, decided) = changed_by(&asked.request);
            said.retain(|one| match one {
                Statement::Txn(txn) => txn.state.outcome().is_some() || !decided.contains(&txn.txn_id),
                Statement::NotFound((_, id)) => !begun.contains(id),
                _ => true,
            });
        }
        for one in &said {
            for (property, check) in CHECKS {
                check(self, one).map_err(|place| format!("{property}: {place}; said {one:?}"))?;
            }
        }
        success_fits(asked, answer)?;
        repeats_change_nothing(asked, answer)?;
        for one in &said {
            self.remember(asked, one);
        }
        crate::coverage::rare_paths::count_response(probes, asked, answer);
        Ok(())
    }

    /// Somebody was told that his decision is durable although the store failed.
    ///
    /// # Errors
    /// It is not.
    pub fn check_preserver_closed(&self, asked: &PendingRequest) -> CheckResult {
        for (client, id, call) in calls::of_request(&asked.request) {
            let outcome = match call {
                Call::Commit(_) => Outcome::Committed,
                Call::Abort(_) => Outcome::Aborted,
                Call::Resolve(outcome) => outcome,
                _ => continue,
            };
            let key = (client.clone(), id);
            ensure(self.is_decided_durably(&key, outcome), || {
                format!("TRANSACTION_PRESERVER_CLOSED although nothing is durable: {key:?} {outcome}")
            })?;
        }
        Ok(())
    }

    fn remember(&mut self, asked: &PendingRequest, said: &Statement<'_>) {
        match said {
            Statement::Txn(txn) => {
                let key = (txn.client_name.clone(), txn.txn_id);
                let fact = self.reported_txns.entry(key).or_default();
                fact.exists = true;
                fact.prepared |= txn.state != TxnState::Open;
                fact.terminal |= txn.state.is_terminal();
                if let Some(outcome) = txn.state.outcome() {
                    fact.outcome = Some(outcome);
                    fact.reason = fact.reason.or(reason_of(txn));
                }
                if let Some(payload) = given_payload(asked, txn).filter(|_| fact.payload.is_none()) {
                    fact.payload = Some(payload.to_bytes());
                }
            }
            Statement::Outcome(key, outcome, reason) => {
                let fact = self.reported_txns.entry(key.clone()).or_default();
                fact.exists = true;
                fact.prepared = true;
                fact.outcome = Some(*outcome);
                fact.reason = fact.reason.or(*reason);
            }
            Statement::Asked(key) => {
                let fact = self.reported_txns.entry(key.clone()).or_default();
                (fact.exists, fact.prepared) = (true, true);
            }
            Statement::Expired(key) => self.reported_txns.entry(key.clone()).or_default().expired = true,
            Statement::Opened(client, answer, incarnation) => {
                let fact = self.reported_clients.entry((*client).clone()).or_default();
                fact.epochs.insert(answer.epoch, *incarnation);
                fact.evicted_through = fact.evicted_through.max(answer.evicted_through);
            }
            _ => {}
        }
    }

    fn durable_client(&self, client: &ClientName) -> Option<&ratified_core::ClientRecord> {
        match self.durable.get(&Key::Client(client.clone())) {
            Some(Record::Client(_, record)) => Some(record),
            _ => None,
        }
    }

    fn is_evicted_durably(&self, (client, id): &TxnKey) -> bool {
        let through = self.durable_client(client).and_then(|c| c.evicted_through);
        through.is_some_and(|through| *id <= through)
    }

    fn durable_outcome(&self, (client, id): &TxnKey) -> Option<Outcome> {
        if let Some(Record::Outcome(_, _, record)) = self.durable.get(&Key::Outcome(client.clone(), *id)) {
            return Some(record.outcome);
        }
        if let Some(Record::Transaction(_, _, header)) = self.durable.get(&Key::Transaction(client.clone(), *id)) {
            return header.state.outcome();
        }
        let last = self.durable_client(client)?.last_committed?;
        (last.txn_id == *id).then_some(Outcome::Committed)
    }

    fn is_decided_durably(&self, key: &TxnKey, outcome: Outcome) -> bool {
        match self.durable_outcome(key) {
            Some(durable) => durable == outcome,
            None => self.is_evicted_durably(key),
        }
    }
}

/// What a batch begins, and what it decides.
fn changed_by(request: &Request) -> (Vec<TxnId>, Vec<TxnId>) {
    let (mut begun, mut decided) = (Vec::new(), Vec::new());
    for (_, id, call) in calls::of_request(request) {
        match call {
            Call::Begin(_) => begun.push(id),
            Call::Commit(_) | Call::Abort(_) => decided.push(id),
            _ => {}
        }
    }
    (begun, decided)
}

/// The payload that this call set, if it was the one that did.
fn given_payload<'a>(asked: &'a PendingRequest, txn: &Txn) -> Option<&'a Payload> {
    let Request::Txn { call, .. } = &asked.request else { return None };
    let committed = txn.state.outcome() == Some(Outcome::Committed);
    match call {
        TxnCall::Prepare(request) if txn.state == TxnState::Prepared => request.payload.as_ref(),
        TxnCall::Commit(request) if committed && asked.has_changed_state => request.payload.as_ref(),
        _ => None,
    }
}

fn statements<'a>(asked: &'a PendingRequest, answer: &'a Answer) -> Vec<Statement<'a>> {
    let mut said = Vec::new();
    let client = client_of(&asked.request);
    match answer {
        Answer::Txn(_, txn) => said.push(Statement::Txn(txn)),
        Answer::Open(open) => {
            let (Some(client), Request::Open { body, .. }) = (client, &asked.request) else { return said };
            said.push(Statement::Opened(client, open, body.incarnation));
            said.extend(open.unfinished.iter().map(Statement::Txn));
            if let Some(last) = &open.last_committed {
                let key = (client.clone(), last.txn_id);
                said.push(Statement::Outcome(key, Outcome::Committed, last.end_reason.known()));
            }
        }
        Answer::Batch(batch) => {
            let calls = calls::of_request(&asked.request);
            for (result, (client, id, call)) in batch.results.iter().zip(calls) {
                said.extend(result.txn.as_ref().map(Statement::Txn));
                if let Some(problem) = &result.problem {
                    refusal(&mut said, client, Some((id, call.epoch())), problem);
                }
            }
        }
        Answer::Decisions(decisions) => said.extend(
            decisions
                .decisions
                .iter()
                .filter_map(|d| Some(Statement::Outcome((d.client_name.clone(), d.txn_id), d.outcome.known()?, None))),
        ),
        Answer::Checks(told) => {
            said.extend(told.checks.iter().map(|check| Statement::Asked((check.client_name.clone(), check.txn_id))));
        }
        Answer::Preserver(all) => said.extend(
            all.outcomes
                .iter()
                .filter_map(|o| Some((o, o.outcome.known()?)))
                .map(|(o, out)| Statement::Outcome((all.client_name.clone(), o.txn_id), out, o.end_reason.known())),
        ),
        Answer::Preserved(one) => {
            let key = client.map(|client| (client.clone(), one.txn_id));
            said.extend(
                key.zip(one.outcome.known()).map(|(key, out)| Statement::Outcome(key, out, one.end_reason.known())),
            );
        }
        Answer::Txns(list) => said.extend(list.items.iter().map(Statement::Txn)),
        Answer::Problem(problem) => {
            let Some(client) = client else { return said };
            let call = calls::of_request(&asked.request).into_iter().next();
            refusal(&mut said, client, call.map(|(_, id, call)| (id, call.epoch())), problem);
        }
        _ => {}
    }
    said
}

fn refusal<'a>(
    said: &mut Vec<Statement<'a>>,
    client: &'a ClientName,
    call: Option<(TxnId, Option<Epoch>)>,
    problem: &'a Problem,
) {
    said.extend(problem.txn.as_deref().map(Statement::Txn));
    let epoch = call.and_then(|(_, epoch)| epoch);
    let key = call.map(|(id, _)| (client.clone(), id));
    match (problem.code.known(), key) {
        (Some(Code::TxnNotFound), Some(key)) => said.push(Statement::NotFound(key)),
        (Some(Code::OutcomeExpired | Code::TxnIdTooOld), Some(key)) => said.push(Statement::Expired(key)),
        (Some(Code::Fenced), _) => said.push(Statement::Fenced(client, problem, epoch)),
        (Some(Code::EpochUnknown), _) => said.push(Statement::EpochUnknown(client, epoch)),
        (Some(Code::ClientNotFound), _) => said.push(Statement::ClientUnknown(client)),
        _ => {}
    }
}

fn client_of(request: &Request) -> Option<&ClientName> {
    match request {
        Request::Open { client, .. }
        | Request::Txn { client, .. }
        | Request::Batch { client, .. }
        | Request::Preserver { client }
        | Request::PreserverLookup { client, .. }
        | Request::OpenRestored { client, .. } => Some(client),
        Request::Operate(operate) => match &operate.act {
            Act::Resolve { client, .. } | Act::Forget(client) => Some(client),
            _ => None,
        },
        _ => None,
    }
}

fn reason_of(txn: &Txn) -> Option<EndReason> {
    txn.end_reason.as_ref().and_then(Told::known)
}

fn answers_agree(oracle: &Oracle, said: &Statement<'_>) -> CheckResult {
    let (key, outcome, reason) = match said {
        Statement::Txn(txn) => ((txn.client_name.clone(), txn.txn_id), txn.state.outcome(), reason_of(txn)),
        Statement::Outcome(key, outcome, reason) => (key.clone(), Some(*outcome), *reason),
        Statement::Asked(key) => (key.clone(), None, None),
        _ => return Ok(()),
    };
    let Some(fact) = oracle.reported_txn(&key) else { return Ok(()) };
    let live_again = outcome.is_none() && fact.outcome.is_some();
    let other = outcome.is_some() && fact.outcome.is_some() && outcome != fact.outcome;
    let other_reason = reason.is_some() && fact.reason.is_some() && reason != fact.reason;
    ensure(!live_again && !other && !other_reason, || format!("{key:?} was told as {fact:?}"))?;
    ensure(outcome.is_some() || !fact.expired, || format!("{key:?} was told to be expired"))
}

fn outcome_is_durable(oracle: &Oracle, said: &Statement<'_>) -> CheckResult {
    let (key, outcome) = match said {
        Statement::Txn(txn) => ((txn.client_name.clone(), txn.txn_id), txn.state.outcome()),
        Statement::Outcome(key, outcome, _) => (key.clone(), Some(*outcome)),
        _ => return Ok(()),
    };
    let Some(outcome) = outcome else { return Ok(()) };
    ensure(oracle.is_decided_durably(&key, outcome), || format!("{key:?} {outcome}"))
}

fn state_is_durable(oracle: &Oracle, said: &Statement<'_>) -> CheckResult {
    let (key, is_open) = match said {
        Statement::Txn(txn) if txn.state.outcome().is_none() => {
            ((txn.client_name.clone(), txn.txn_id), txn.state == TxnState::Open)
        }
        Statement::Asked(key) => (key.clone(), false),
        _ => return Ok(()),
    };
    let durable = match oracle.durable.get(&Key::Transaction(key.0.clone(), key.1)) {
        Some(Record::Transaction(_, _, header)) => is_open || header.state != TxnState::Open,
        _ => oracle.durable_outcome(&key).is_some() || oracle.is_evicted_durably(&key),
    };
    ensure(durable, || format!("{key:?} OPEN {is_open}"))
}

fn terminal_is_durable(oracle: &Oracle, said: &Statement<'_>) -> CheckResult {
    let Statement::Txn(txn) = said else { return Ok(()) };
    let live = oracle.durable.contains_key(&Key::Transaction(txn.client_name.clone(), txn.txn_id));
    ensure(!(txn.state.is_terminal() && live), || format!("{} still has its header", txn.txn_id))
}

fn payload_is_true(oracle: &Oracle, said: &Statement<'_>) -> CheckResult {
    let Statement::Txn(txn) = said else { return Ok(()) };
    let key = (txn.client_name.clone(), txn.txn_id);
    let Some(given) = oracle.reported_txn(&key).and_then(|f| f.payload.as_ref()) else { return Ok(()) };
    let told = txn.payload.as_ref().map(Payload::as_bytes);
    let must = !txn.state.is_terminal() && !txn.payload_omitted;
    let right = told.map_or(!must, |told| told == given.as_ref());
    ensure(right, || format!("{key:?} {told:?} instead of {given:?}"))
}

fn not_found_is_true(oracle: &Oracle, said: &Statement<'_>) -> CheckResult {
    let Statement::NotFound(key) = said else { return Ok(()) };
    let fact = oracle.reported_txn(key);
    ensure(fact.is_none_or(|f| !f.exists && !f.expired), || format!("{key:?} was told as {fact:?}"))
}

fn expired_is_true(oracle: &Oracle, said: &Statement<'_>) -> CheckResult {
    let Statement::Expired(key) = said else { return Ok(()) };
    ensure(oracle.is_evicted_durably(key), || format!("{key:?}"))
}

fn epoch_is_unique(oracle: &Oracle, said: &Statement<'_>) -> CheckResult {
    let Statement::Opened(client, answer, incarnation) = said else { return Ok(()) };
    let durable = oracle.durable_client(client);
    let is_durable = durable.is_some_and(|c| c.epoch >= answer.epoch);
    ensure(is_durable, || format!("{client} {} is not durable", answer.epoch))?;
    let Some(fact) = oracle.reported_clients.get(*client) else { return Ok(()) };
    let newest = fact.epochs.keys().max();
    let holder = fact.epochs.get(&answer.epoch);
    ensure(holder.is_none_or(|holder| holder == incarnation), || {
        format!("{client} {} was given to {holder:?}, now {incarnation}", answer.epoch)
    })?;
    let falls = newest.is_some_and(|n| *n > answer.epoch) && holder.is_none();
    ensure(!falls, || format!("{client} {} after {newest:?}", answer.epoch))?;
    let lower = answer.evicted_through < fact.evicted_through && holder.is_none();
    ensure(!lower, || format!("{client} watermark {:?} fell", fact.evicted_through))
}

fn fenced_is_true(oracle: &Oracle, said: &Statement<'_>) -> CheckResult {
    let Statement::Fenced(client, problem, given) = said else { return Ok(()) };
    let durable = oracle.durable_client(client).map(|c| c.epoch);
    let newer = given.is_none_or(|given| Some(given) < problem.current_epoch);
    ensure(newer && problem.current_epoch <= durable, || format!("{client} {given:?} against {durable:?}"))
}

fn epoch_unknown_is_true(oracle: &Oracle, said: &Statement<'_>) -> CheckResult {
    let Statement::EpochUnknown(client, Some(given)) = said else { return Ok(()) };
    let told = oracle.reported_clients.get(*client).is_some_and(|f| f.epochs.contains_key(given));
    ensure(!told, || format!("{client} {given} was told"))
}

fn client_unknown_is_true(oracle: &Oracle, said: &Statement<'_>) -> CheckResult {
    let Statement::ClientUnknown(client) = said else { return Ok(()) };
    let opened = oracle.reported_clients.get(*client).is_some_and(|f| !f.epochs.is_empty());
    ensure(!opened || oracle.was_forgotten(client), || format!("{client} had been opened"))
}

fn success_fits(asked: &PendingRequest, answer: &Answer) -> CheckResult {
    let Answer::Txn(success, txn) = answer else { return Ok(()) };
    let decides = calls::of_request(&asked.request).iter().any(|(_, _, call)| match call {
        Call::Check(request) => request.answer != Known::Unknown,
        call => matches!(call, Call::Commit(_) | Call::Abort(_) | Call::Resolve(_)),
    });
    let accepted = *success == Success::Accepted;
    let fits = accepted == (decides && !txn.state.is_terminal());
    ensure(fits, || format!("202 while acknowledgements are missing, 200 when terminal: {success:?} {}", txn.state))
}

fn repeats_change_nothing(asked: &PendingRequest, answer: &Answer) -> CheckResult {
    let Answer::Txn(_, txn) = answer else { return Ok(()) };
    // What was over already, and is ended by the first call that meets it, is no work of the call.
    let over = [EndReason::Timeout, EndReason::PreparedTimeout, EndReason::Fenced];
    let was_over = reason_of(txn).is_some_and(|reason| over.contains(&reason));
    ensure(!(txn.replayed && asked.has_changed_state) || was_over, || {
        format!("a repeat changes no durable byte: {} {}", txn.txn_id, txn.state)
    })
}
