//! Splits an input of the coordinator's state machine into *calls*: operations on one transaction each.
//!
//! An input is either a request or a *sweep*, which is periodic work such as timeouts. The same call can arrive as a
//! request of its own, as an item of a batch, or as an operator action. This file gives all three one form, so that the
//! simulation's checks can treat them alike.

use ratified_core::{Input, OperatorAction, Request, TxnCall};
use ratified_protocol::{
    BatchOp, BeginRequest, CheckRequest, ClientName, CommitRequest, Epoch, Outcome, ParticipantName, PrepareRequest,
    TxnId,
};

/// A call on one transaction.
#[derive(Debug, Clone, Copy)]
pub enum Call<'a> {
    /// Begins the transaction.
    Begin(&'a BeginRequest),
    /// Prepares it.
    Prepare(&'a PrepareRequest),
    /// Commits it.
    Commit(&'a CommitRequest),
    /// Aborts it, with the caller's epoch.
    Abort(Option<Epoch>),
    /// Extends its timeout, with the caller's epoch.
    KeepAlive(Option<Epoch>),
    /// Reads it, and changes nothing. Two other requests count as this call: a lookup in the table of finished
    /// transactions' outcomes (`PreserverLookup`), and the dry run of `Resolve`.
    Get,
    /// Adds a participant, which is a system that must acknowledge the outcome. The epoch is the caller's.
    Register(&'a ParticipantName, Option<Epoch>),
    /// A participant acknowledges that it has applied this outcome.
    Ack(&'a ParticipantName, Outcome),
    /// A producer group responds to a check-back. As in RocketMQ, that is the coordinator's request for the outcome of
    /// a prepared transaction.
    Check(&'a CheckRequest),
    /// An operator forces this outcome.
    Resolve(Outcome),
}

impl Call<'_> {
    /// Returns the caller's epoch, which is like a Kafka producer epoch. Returns `None` if the call carries none.
    pub fn epoch(&self) -> Option<Epoch> {
        match self {
            Self::Begin(request) => request.epoch,
            Self::Prepare(request) => request.epoch,
            Self::Commit(request) => request.epoch,
            Self::Abort(epoch) | Self::KeepAlive(epoch) | Self::Register(_, epoch) => *epoch,
            Self::Get | Self::Ack(..) | Self::Check(_) | Self::Resolve(_) => None,
        }
    }
}

/// Returns the calls in an input of the state machine. A sweep has none.
pub fn of_input(input: &Input) -> Vec<(&ClientName, TxnId, Call<'_>)> {
    match input {
        Input::Request { request, .. } => of_request(request),
        Input::Sweep(_) => Vec::new(),
    }
}

/// Returns the calls in a request, in order, each with the transaction that it addresses.
pub fn of_request(request: &Request) -> Vec<(&ClientName, TxnId, Call<'_>)> {
    match request {
        Request::Txn { client, txn_id, call, .. } => {
            let call = match call {
                TxnCall::Begin(request) => Call::Begin(request),
                TxnCall::Prepare(request) => Call::Prepare(request),
                TxnCall::Commit(request) => Call::Commit(request),
                TxnCall::Abort(request) => Call::Abort(request.epoch),
                TxnCall::KeepAlive(request) => Call::KeepAlive(request.epoch),
                TxnCall::Get => Call::Get,
                TxnCall::Register(participant, request) => Call::Register(participant, request.epoch),
                TxnCall::Ack(participant, request) => Call::Ack(participant, request.outcome),
                TxnCall::Check(request) => Call::Check(request),
            };
            vec![(client, *txn_id, call)]
        }
        Request::Batch { client, items, .. } => {
            // Each item is a `Result`, which is an error if the item is malformed. `flatten` skips those.
            items.iter().flatten().map(|item| (client, item.txn_id, of_batch_item(&item.op))).collect()
        }
        Request::PreserverLookup { client, txn_id } => vec![(client, *txn_id, Call::Get)],
        Request::Operator(operate) => match &operate.action {
            OperatorAction::Resolve { client, txn_id, .. } if operate.is_dry_run => vec![(client, *txn_id, Call::Get)],
            OperatorAction::Resolve { client, txn_id, outcome, .. } => vec![(client, *txn_id, Call::Resolve(*outcome))],
            _ => Vec::new(),
        },
        _ => Vec::new(),
    }
}

fn of_batch_item(op: &BatchOp) -> Call<'_> {
    match op {
        BatchOp::Begin(request) => Call::Begin(request),
        BatchOp::Prepare(request) => Call::Prepare(request),
        BatchOp::Commit(request) => Call::Commit(request),
        BatchOp::Abort(request) => Call::Abort(request.epoch),
        BatchOp::Ack(participant, request) => Call::Ack(participant, request.outcome),
        BatchOp::Get => Call::Get,
    }
}

/// Returns the operator action in an input, unless it is a dry run.
pub fn operator_action(input: &Input) -> Option<&OperatorAction> {
    match input {
        Input::Request { request: Request::Operator(operate), .. } if !operate.is_dry_run => Some(&operate.action),
        _ => None,
    }
}

/// Returns the calls in an input that address one transaction.
pub fn of_txn<'a>(input: &'a Input, client: &ClientName, id: TxnId) -> impl Iterator<Item = Call<'a>> {
    of_input(input)
        .into_iter()
        .filter(move |(call_client, call_id, _)| *call_client == client && *call_id == id)
        .map(|(_, _, call)| call)
}
