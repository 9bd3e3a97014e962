//! Generates the commands of the property tests: requests from several clients, sweeps (background cleanups), syncs and
//! crashes. The requests include wrong epochs and late duplicates.
//!
//! A command gives its transaction id and epoch relative to the client's current ones, so that most requests reach an
//! existing transaction. `Run` in `mod.rs` turns them into absolute values.

use proptest::prelude::*;
use ratified_core::{Request, Sweep, TxnFilter};
use ratified_protocol::{Outcome, TxnState};
use serde_json::{Value, json};

use crate::support::{self, id_text};

pub(super) const CLIENTS: [&str; 3] = ["a", "b", "c"];
pub(super) const PARTICIPANTS: [&str; 2] = ["p", "q"];

/// The epoch of a request, relative to the client's current epoch.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum EpochChoice {
    Current,
    Older,
    Newer,
    Missing,
}

/// An operation on one transaction.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Op {
    Begin {
        timeout_ms: u64,
        participants: Vec<&'static str>,
        require_prepare: bool,
    },
    Prepare {
        timeout_ms: Option<u64>,
        has_payload: bool,
        /// Whether to request check-backs, in which the coordinator asks a group of producers for the outcome.
        has_check_back: bool,
    },
    Commit {
        has_payload: bool,
    },
    Abort,
    KeepAlive,
    /// Adds this participant.
    Register(&'static str),
    Ack {
        participant: &'static str,
        /// Whether the acknowledgement names the decided outcome or the opposite one.
        matches_decision: bool,
    },
    /// An operator's decision: COMMIT or ABORT.
    Resolve(&'static str),
    /// A producer's response to the check-back with this number: COMMIT, ABORT or UNKNOWN.
    Check {
        verdict: &'static str,
        number: u64,
    },
    Get,
    /// Reads the transaction's retained outcome.
    Lookup,
}

/// One action of a test case.
#[derive(Debug, Clone)]
pub(super) enum Command {
    /// An operation on the transaction whose number is the client's newest one plus `id_offset`.
    Txn {
        client: &'static str,
        id_offset: i64,
        epoch: EpochChoice,
        op: Op,
        wait_ms: u64,
    },
    /// One request with several operations. If `ordered` is set, it stops at the first that fails.
    Batch {
        client: &'static str,
        epoch: EpochChoice,
        /// Each operation, with its id offset.
        items: Vec<(i64, Op)>,
        ordered: bool,
    },
    /// Takes over a client. `incarnation` identifies the calling process, and `create` allows a new client.
    Open {
        client: &'static str,
        incarnation: u128,
        create: bool,
    },
    /// An operator deletes this client's history, and leaves only a tombstone.
    Forget(&'static str),
    ListOutcomes(&'static str),
    PollDecisions {
        participant: &'static str,
        wait_ms: u64,
    },
    /// Polls for the check-backs of group `g`.
    PollChecks {
        wait_ms: u64,
    },
    /// An operator stops transactions from waiting for this participant.
    Retire(&'static str),
    /// An operator allows this retired participant again.
    Reinstate(&'static str),
    ListTxns(Option<TxnState>),
    ListClients,
    Sweep(Sweep),
    AdvanceTime(u64),
    /// Ends the current write batch, without making it durable.
    Seal,
    /// Makes the oldest sealed write batch durable.
    SyncOne,
    /// Makes all sealed write batches durable.
    Sync,
    /// Crashes. At most this many of the unsynced batches survive.
    Crash(usize),
    /// Crashes twice. The second crash comes during recovery, before the surviving batches are synced, so it can lose
    /// more of them. Each number is the most batches that survive that crash.
    CrashTwice(usize, usize),
}

/// Picks one of two busy clients, or rarely a third, which usually exceeds `max_clients`.
fn client() -> impl Strategy<Value = &'static str> {
    prop_oneof![6 => Just(CLIENTS[0]), 3 => Just(CLIENTS[1]), 1 => Just(CLIENTS[2])]
}

fn participant() -> impl Strategy<Value = &'static str> {
    prop::sample::select(PARTICIPANTS.to_vec())
}

fn epoch_choice() -> impl Strategy<Value = EpochChoice> {
    prop_oneof![
        12 => Just(EpochChoice::Current),
        1 => Just(EpochChoice::Older),
        1 => Just(EpochChoice::Newer),
        2 => Just(EpochChoice::Missing),
    ]
}

fn wait_ms() -> impl Strategy<Value = u64> {
    prop_oneof![4 => Just(0), 1 => 1_u64..60]
}

fn begin() -> impl Strategy<Value = Op> {
    let participants = prop::sample::select(vec![vec![], vec![], vec!["p"], vec!["p", "q"]]);
    (prop::sample::select(vec![20_u64, 200]), participants, prop::bool::weighted(0.1))
        .prop_map(|(timeout_ms, participants, require_prepare)| Op::Begin { timeout_ms, participants, require_prepare })
}

/// Generates any operation except `begin`.
fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        // The number before each `=>` is the relative weight of that choice.
        7 => (prop::option::weighted(0.3, Just(50)), prop::bool::weighted(0.7), prop::bool::weighted(0.5))
            .prop_map(|(timeout_ms, has_payload, has_check_back)| Op::Prepare {
                timeout_ms, has_payload, has_check_back
            }),
        8 => prop::bool::weighted(0.2).prop_map(|has_payload| Op::Commit { has_payload }),
        4 => Just(Op::Abort),
        2 => Just(Op::KeepAlive),
        2 => participant().prop_map(Op::Register),
        10 => (participant(), prop::bool::weighted(0.9))
            .prop_map(|(participant, matches_decision)| Op::Ack { participant, matches_decision }),
        2 => prop::sample::select(vec!["COMMIT", "ABORT"]).prop_map(Op::Resolve),
        3 => (prop::sample::select(vec!["COMMIT", "ABORT", "UNKNOWN", "UNKNOWN"]), 1_u64..4)
            .prop_map(|(verdict, number)| Op::Check { verdict, number }),
        3 => Just(Op::Get),
        1 => Just(Op::Lookup),
    ]
}

/// Generates an id offset and an operation. A `begin` usually targets the next new id, and any other operation a recent
/// one.
fn targeted_op() -> impl Strategy<Value = (i64, Op)> {
    let begin_offset = prop_oneof![6 => Just(1_i64), 1 => Just(0), 2 => -6_i64..0, 1 => 2_i64..4];
    let other_offset = prop_oneof![8 => Just(0_i64), 4 => Just(-1), 6 => -6_i64..-1, 1 => Just(1)];
    prop_oneof![2 => (begin_offset, begin()), 5 => (other_offset, op())]
}

/// Generates an item of a batch. An operation that batches do not support becomes a `get`.
fn batch_item() -> impl Strategy<Value = (i64, Op)> {
    targeted_op().prop_map(|(id_offset, op)| match op {
        Op::KeepAlive | Op::Register(_) | Op::Resolve(_) | Op::Check { .. } | Op::Lookup => (id_offset, Op::Get),
        op => (id_offset, op),
    })
}

fn request() -> impl Strategy<Value = Command> {
    prop_oneof![
        40 => (client(), targeted_op(), epoch_choice(), wait_ms()).prop_map(
            |(client, (id_offset, op), epoch, wait_ms)| Command::Txn { client, id_offset, epoch, op, wait_ms }
        ),
        4 => (client(), epoch_choice(), prop::collection::vec(batch_item(), 0..6), any::<bool>()).prop_map(
            |(client, epoch, items, ordered)| Command::Batch { client, epoch, items, ordered }
        ),
        3 => (client(), 1_u128..7, prop::bool::weighted(0.8))
            .prop_map(|(client, incarnation, create)| Command::Open { client, incarnation, create }),
        1 => client().prop_map(Command::Forget),
        1 => client().prop_map(Command::ListOutcomes),
        2 => (participant(), wait_ms())
            .prop_map(|(participant, wait_ms)| Command::PollDecisions { participant, wait_ms }),
        1 => wait_ms().prop_map(|wait_ms| Command::PollChecks { wait_ms }),
        1 => participant().prop_map(Command::Retire),
        3 => participant().prop_map(Command::Reinstate),
        1 => prop::option::of(prop::sample::select(TxnState::ALL.to_vec())).prop_map(Command::ListTxns),
        1 => Just(Command::ListClients),
    ]
}

/// Generates an event other than a request.
fn server_event() -> impl Strategy<Value = Command> {
    prop_oneof![
        10 => prop::sample::select(Sweep::ALL.to_vec()).prop_map(Command::Sweep),
        6 => (1_u64..30).prop_map(Command::AdvanceTime),
        10 => Just(Command::Seal),
        6 => Just(Command::SyncOne),
        4 => Just(Command::Sync),
        1 => (0_usize..4).prop_map(Command::Crash),
        1 => (0_usize..4, 0_usize..4).prop_map(|(first, second)| Command::CrashTwice(first, second)),
    ]
}

/// Generates a test case. It opens the two busy clients and syncs, and then runs arbitrary commands.
pub(super) fn case() -> impl Strategy<Value = Vec<Command>> {
    prop::collection::vec(prop_oneof![7 => request(), 3 => server_event()], 80..280).prop_map(|commands| {
        let open = |client| Command::Open { client, incarnation: 1, create: true };
        let setup = CLIENTS.into_iter().take(2).map(open).chain([Command::Seal, Command::Sync]);
        setup.chain(commands).collect()
    })
}

impl Op {
    /// Returns the request body. `decided` is the outcome that a correct acknowledgement names.
    pub(super) fn body(&self, epoch: Option<u64>, decided: Outcome) -> Value {
        let mut body = match self {
            Self::Begin { timeout_ms, participants, require_prepare } => {
                json!({"timeoutMs": timeout_ms, "participants": participants, "requirePrepare": require_prepare})
            }
            Self::Prepare { timeout_ms, has_payload, has_check_back } => {
                let check_back = json!({"group": "g", "afterMs": 10, "everyMs": 15, "maxChecks": 2});
                json!({"preparedTimeoutMs": timeout_ms, "payload": has_payload.then_some("eA=="),
                    "checkpointId": 7, "checkBack": has_check_back.then_some(check_back)})
            }
            Self::Commit { has_payload } => json!({"payload": has_payload.then_some("eA==")}),
            Self::Ack { participant, matches_decision } => {
                let outcome = if *matches_decision { decided } else { opposite(decided) };
                return json!({"participant": participant, "outcome": outcome});
            }
            Self::Get | Self::Lookup | Self::Resolve(_) | Self::Check { .. } => return json!({}),
            Self::Abort | Self::KeepAlive | Self::Register(_) => json!({}),
        };
        body["epoch"] = json!(epoch);
        body
    }

    /// Returns this operation as a request of its own, for transaction `n`.
    pub(super) fn request(&self, client: &str, n: u64, epoch: Option<u64>, decided: Outcome) -> Request {
        let body = self.body(epoch, decided);
        match self {
            Self::Begin { .. } => support::begin(client, n, &body),
            Self::Prepare { .. } => support::prepare(client, n, &body),
            Self::Commit { .. } => support::commit(client, n, &body),
            Self::Abort => support::abort(client, n, &body),
            Self::KeepAlive => support::keep_alive(client, n, &body),
            Self::Register(participant) => support::register(client, n, participant, &body),
            Self::Ack { participant, matches_decision } => {
                let outcome = if *matches_decision { decided } else { opposite(decided) };
                support::ack(client, n, participant, outcome)
            }
            Self::Resolve(outcome) => support::resolve(client, n, outcome),
            Self::Check { verdict, number } => support::respond_to_check(client, n, verdict, Some(*number)),
            Self::Get => support::get(client, n),
            Self::Lookup => support::lookup(client, n),
        }
    }

    /// Returns this operation as an item of a batch, for transaction `n`.
    pub(super) fn batch_operation(&self, n: u64, epoch: Option<u64>, decided: Outcome) -> Value {
        let mut operation = self.body(epoch, decided);
        let name = match self {
            Self::Begin { .. } => "begin",
            Self::Prepare { .. } => "prepare",
            Self::Commit { .. } => "commit",
            Self::Abort => "abort",
            Self::Ack { .. } => "ack",
            _ => "get",
        };
        operation["op"] = json!(name);
        operation["txnId"] = json!(id_text(n));
        operation
    }

    /// Returns whether the operation supports `waitMs`.
    pub(super) fn can_wait(&self) -> bool {
        matches!(self, Self::Commit { .. } | Self::Abort | Self::Get)
    }
}

fn opposite(outcome: Outcome) -> Outcome {
    match outcome {
        Outcome::Committed => Outcome::Aborted,
        Outcome::Aborted => Outcome::Committed,
    }
}

pub(super) fn list_txns_in_state(state: Option<TxnState>) -> Request {
    support::list_txns(TxnFilter { state, ..TxnFilter::default() }, support::page(100, None))
}
