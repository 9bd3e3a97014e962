//! The transaction state machine of the Ratified coordinator.
//!
//! It implements every rule of the protocol, and is deterministic: the same inputs give the same effects. It does no
//! I/O. The coordinator process that hosts it passes in the time with each [`Input`], and gets writes and responses
//! back as [`Effect`]s.
//!
//! Start with [`Recovery`], which builds a [`StateMachine`] from stored records. A *step* processes one input in
//! memory. A *batch* is a series of steps whose changes are written atomically. Each step that changes stored data gets
//! the next [`Revision`], and each response names the revision that must be durable before the coordinator sends it.
//!
//! # The path of a commit
//!
//! A *client* is a named writer, like Kafka's transactional id. A *participant*, such as a sink, applies a decision and
//! acknowledges it. The *preserver* is the table of recently decided transactions' outcomes. It exists so that a
//! retried commit gets its outcome instead of "not found". The sequence follows Pulsar's PIP-255, and every stage is
//! idempotent.
//!
//! 1. Dispatch. [`StateMachine::step`] passes the request to its handler (`requests/txn/commit.rs`).
//! 2. Replay. If the transaction is already decided, the handler returns that outcome and changes nothing
//!    (`requests/context/replay_decision.rs`, `preserver/lookup.rs`).
//! 3. Decide. The state records the decision (`COMMITTING` or `ABORTING`) and the client's last commit
//!    (`state/transaction_updates.rs`). No response reports a decision before it is durable.
//! 4. Preserve. The preserver adds the outcome in memory, where lookups find it (`preserver/mod.rs`).
//! 5. Notify. Participants poll for the decision and acknowledge it (`requests/poll_decisions.rs`,
//!    `requests/txn/ack.rs`).
//! 6. Write. [`StateMachine::seal`] writes the fully acknowledged outcomes, once per client and batch. Only then does
//!    it delete their transactions and acknowledgements (`state/persistence.rs`).
//! 7. Respond. Requests that wait for the end of the transaction get their response (`requests/long_polling.rs`).
//! 8. Expire. Later, a *sweep*, which is a periodic cleanup, removes the outcome by age or by count
//!    (`requests/sweep.rs`, `preserver/expiry.rs`).
//!
//! Without participants, stages 3 to 7 take one atomic batch and one sync. After a restart, a decided transaction
//! resumes at stage 4 (`state/load.rs`).
//!
//! # Time
//!
//! Deadlines and retention use uptime: the greatest stored uptime plus monotonic time since startup. Clock jumps and
//! downtime therefore have no effect. A request is evaluated at its arrival time. A sweep is evaluated at the arrival
//! time of the oldest queued request. Sweeps run in the same state machine as requests, so a race with a commit has one
//! winner.
//!
//! Each step does bounded work. A sweep handles up to 256 entries per step. Sweeps are therefore spread over several
//! steps, between other requests. So are requests that touch many transactions, such as an `open` that fences a
//! client's previous owner. They take effect from their first step, and resume after a restart.

// A module imports only from the rows below its own.
//
//   recovery/       Loading, restoring and migrating a store
//   machine.rs      `StateMachine`: steps and batches
//   requests/       One handler for each call of the protocol, and the sweeps
//   state/          Clients, unfinished transactions and their indexes
//   waiting/        Queues of the requests that outlast one step
//   preserver/      Recent outcomes: lookup and expiry
//   client_map.rs   A map by client name, with a lookup cache
//   types/          Requests, responses, effects, records and other plain values

mod client_map;
mod machine;
mod preserver;
mod recovery;
mod requests;
mod state;
mod types;
mod waiting;

pub use machine::{StateMachine, check_invariants};
pub use recovery::{LineageFull, LoadHistory, Recovery, RecoveryError, Restoration, StorePart};
pub use requests::describe_retirement;
pub use types::{
    ActorRecord, AuditFrom, AuditRecord, CheckBackEvent, CheckBackRecord, ClientNames, ClientRecord, DecisionRecord,
    Effect, Gauges, Input, Key, LastCommittedRecord, Limits, Lineage, MachineResponse, Now, OperatorAction,
    OperatorRequest, Origin, OutcomeRecord, Ownership, OwnershipEvent, Page, ParticipantEntry, ParticipantRecord,
    Record, Request, Revision, Stats, StuckFilter, SubjectRecord, Success, Sweep, Ticket, TransactionRecord,
    Transition, TxnCall, TxnFilter, Uptime, Write,
};
