//! The transaction state machine of the Ratified coordinator.
//!
//! Pure and deterministic: the same inputs give the same effects. Time is an argument, the disk is a list of effects,
//! and all rules of the protocol are decided here and nowhere else.
//!
//! # Commit sequence
//!
//! The sequence follows Pulsar's PIP-255. Every step is idempotent.
//!
//! 1. Persist the decision (`COMMITTING` or `ABORTING`) and the client's last commit. Nothing is reported before this is durable.
//! 2. Add the outcome to the preserver in memory, where lookups find it.
//! 3. Notify participants and record their acknowledgements.
//! 4. Write the client's fully acknowledged outcomes, once per batch.
//! 5. Delete the transaction and its acknowledgements, never before step 4.
//! 6. Respond to waiting requests.
//!
//! Without participants, the whole sequence is one atomic batch and one sync. After a restart, a decided transaction resumes at
//! step 2.
//!
//! # Time
//!
//! Deadlines and retention use uptime: the greatest stored uptime plus monotonic time since startup. Clock jumps and downtime
//! have no effect. A request is evaluated at its arrival time, and a sweep at that of the oldest queued request. Sweeps handle
//! 256 entries per step through the same state machine as requests, so a race with a commit has one winner.
//!
//! Each step does bounded work. Sweeps and large `open` or `retire` requests run in pages between other requests. They take
//! effect from the first page, and resume after a restart.
//!
//! # Modules
//!
//! `book/` owns the state and maintains its indexes, timers and dirty records. Handlers in `txn/` and `operator/` validate a
//! request and apply it through `step.rs`.

mod client_map;
mod deprecated;
mod machine;
mod preserver;
mod recovery;
mod requests;
mod state;
mod types;
mod waiting;

pub use deprecated::*;
pub use machine::{StateMachine, check_all};
pub use recovery::{LineageFull, LoadHistory, Recovery, RecoveryError, Restoration, StorePart};
pub use requests::means_of_retiring;
pub use types::{
    Act, Answer, AuditFrom, AuditRecord, ByRecord, CheckBackRecord, Checked, ClientNames, ClientRecord, DecisionRecord,
    Effect, Gauges, Input, Key, LastCommittedRecord, Limits, Lineage, Now, Operate, Origin, OutcomeRecord, Ownership,
    OwnershipEvent, Page, ParticipantEntry, ParticipantRecord, Record, Request, Revision, Stats, StuckFilter,
    SubjectRecord, Success, Sweep, Ticket, TransactionRecord, Transition, TxnCall, TxnFilter, Uptime, Write,
};
