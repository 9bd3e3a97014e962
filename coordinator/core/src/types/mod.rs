//! Plain values: the state machine's inputs and effects, its stored records, and its limits, clock and counters.

mod effect;
mod input;
mod limits;
mod lineage;
mod operator_action;
mod record;
mod request;
mod response;
mod stats;
mod time;

pub(crate) use self::lineage::EPOCHS_PER_RESTORE;
pub use self::{
    effect::{CheckBackEvent, Effect, Ownership, OwnershipEvent, Revision, Transition},
    input::{Input, Sweep, Ticket},
    limits::Limits,
    lineage::Lineage,
    operator_action::{OperatorAction, OperatorRequest},
    record::{
        ActorRecord, AuditRecord, CheckBackRecord, ClientRecord, DecisionRecord, Key, LastCommittedRecord, Origin,
        OutcomeRecord, ParticipantEntry, ParticipantRecord, Record, SubjectRecord, TransactionRecord, Write,
    },
    request::{AuditFrom, ClientNames, Page, Request, StuckFilter, TxnCall, TxnFilter},
    response::{MachineResponse, Success},
    stats::{Gauges, Stats},
    time::{Now, Uptime},
};
