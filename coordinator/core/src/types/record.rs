//! What is durable. The shell turns these into bytes (a version byte first) and back; it never looks inside.

use bytes::Bytes;
use ratified_protocol::{
    CheckBack, CheckBackState, CheckCount, CheckpointId, ClientName, EndReason, Epoch, Generation, Incarnation, Labels,
    OperatorActionKind, Outcome, ParticipantName, ShortText, StoreId, SubjectState, TimeoutMs, TxnId, TxnState,
    WallTime,
};
use serde::{Deserialize, Serialize};

use super::time::Uptime;

/// One durable fact.
#[derive(Debug, Clone, PartialEq)]
pub enum Record {
    /// A client.
    Client(ClientName, ClientRecord),
    /// A transaction's header.
    Transaction(ClientName, TxnId, TransactionRecord),
    /// A participant's acknowledgement.
    Ack(ClientName, TxnId, ParticipantName),
    /// A transaction's payload; written once, never rewritten.
    Payload(ClientName, TxnId, Bytes),
    /// A preserved outcome.
    Outcome(ClientName, TxnId, OutcomeRecord),
    /// What is recorded about a participant.
    Participant(ParticipantName, ParticipantRecord),
    /// An operator's act, by its number.
    Audit(u64, AuditRecord),
}

/// Where a record lies.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    /// Of a client.
    Client(ClientName),
    /// Of a header.
    Transaction(ClientName, TxnId),
    /// Of an acknowledgement.
    Ack(ClientName, TxnId, ParticipantName),
    /// Of a payload.
    Payload(ClientName, TxnId),
    /// Of a preserved outcome.
    Outcome(ClientName, TxnId),
    /// Of a participant.
    Participant(ParticipantName),
    /// Of an operator's act.
    Audit(u64),
}

impl Record {
    /// Where this record lies.
    pub fn key(&self) -> Key {
        match self {
            Self::Client(client, _) => Key::Client(client.clone()),
            Self::Transaction(client, id, _) => Key::Transaction(client.clone(), *id),
            Self::Ack(client, id, participant) => Key::Ack(client.clone(), *id, participant.clone()),
            Self::Payload(client, id, _) => Key::Payload(client.clone(), *id),
            Self::Outcome(client, id, _) => Key::Outcome(client.clone(), *id),
            Self::Participant(name, _) => Key::Participant(name.clone()),
            Self::Audit(number, _) => Key::Audit(*number),
        }
    }
}

/// One change of what is durable; applied atomically with the rest of its batch, in order.
#[derive(Debug, Clone, PartialEq)]
pub enum Write {
    /// Insert or replace.
    Put(Record),
    /// Remove; harmless when absent.
    Delete(Key),
}

/// A client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientRecord {
    /// The current epoch.
    pub epoch: Epoch,
    /// The last 16 incarnations, the current one last.
    pub incarnations: Vec<Incarnation>,
    /// Who holds the epoch.
    pub owner: Option<ShortText>,
    /// Who held the epoch before.
    pub previous_owner: Option<ShortText>,
    /// The greatest id of which the last trace was removed.
    pub evicted_through: Option<TxnId>,
    /// The greatest id begun when this was written; ids with a trace may be greater.
    pub newest_txn_id: Option<TxnId>,
    /// The committed transaction with the greatest id.
    pub last_committed: Option<LastCommittedRecord>,
    /// Whether only this tombstone is left.
    pub forgotten: bool,
    /// When this was written.
    pub written: Uptime,
    /// The greatest generation it was opened with. Not part of the derived form: only a later version of the record
    /// holds it.
    #[serde(skip)]
    pub generation: Option<Generation>,
    /// By which credential and from which address its owner opened it. As the generation, no part of the derived form.
    #[serde(skip)]
    pub opened_by: Option<ShortText>,
    /// Whether a backup told of it. Not part of the derived form either.
    #[serde(skip)]
    pub origin: Origin,
}

/// How a client came into this store.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Origin {
    /// It was opened here.
    #[default]
    Opened,
    /// From a backup: what it did since is not known, and nothing changes it until an operator accepts that.
    Restored,
    /// An operator has accepted that this store may have forgotten something of it.
    Accepted,
}

/// The committed transaction of a client with the greatest id; its payload is a record of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastCommittedRecord {
    /// Which one.
    pub txn_id: TxnId,
    /// The checkpoint it was committed with.
    pub checkpoint_id: Option<CheckpointId>,
    /// When it became terminal; the time of the decision before.
    pub end_time: WallTime,
    /// Who decided it.
    pub end_reason: EndReason,
}

/// A transaction's header: there from begin until it is terminal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransactionRecord {
    /// OPEN, PREPARED, COMMITTING or ABORTING; a terminal transaction has no header.
    pub state: TxnState,
    /// The epoch that began it.
    pub epoch: Epoch,
    /// How long it may stay OPEN without a keep-alive.
    pub timeout_ms: TimeoutMs,
    /// How long it may stay PREPARED; `None` = held.
    pub prepared_timeout_ms: Option<TimeoutMs>,
    /// Whether commit from OPEN is refused.
    pub require_prepare: bool,
    /// The checkpoint that lists it.
    pub checkpoint_id: Option<CheckpointId>,
    /// As given at begin.
    pub labels: Labels,
    /// Who takes part, in order of names.
    pub participants: Vec<ParticipantEntry>,
    /// When it began, for people.
    pub begin_time: WallTime,
    /// When it was prepared, for people.
    pub prepare_time: Option<WallTime>,
    /// When it began.
    pub begun: Uptime,
    /// When it was prepared.
    pub prepared: Option<Uptime>,
    /// The decision, once there is one.
    pub decision: Option<DecisionRecord>,
    /// Who is asked for the outcome while it is PREPARED. Not part of the derived form: only a later version of the record
    /// holds it.
    #[serde(skip)]
    pub check_back: Option<Box<CheckBackRecord>>,
}

/// Who is asked for the outcome of a transaction, how often, and how often the answer was UNKNOWN.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckBackRecord {
    /// Who is asked.
    pub group: ParticipantName,
    /// How long after `prepare`, and after a load, the first check is due.
    pub after_ms: TimeoutMs,
    /// How long after it was told a check is due again.
    pub every_ms: TimeoutMs,
    /// How many UNKNOWN answers abort the transaction.
    pub max_checks: Option<CheckCount>,
    /// How many there were.
    pub unknown_answers: u64,
}

impl CheckBackRecord {
    /// As `prepare` asks for it.
    pub fn new(asked: &CheckBack) -> Self {
        let CheckBack { group, after_ms, every_ms, max_checks } = asked.clone();
        Self { group, after_ms, every_ms, max_checks, unknown_answers: 0 }
    }

    /// What `prepare` asked for.
    pub fn terms(&self) -> CheckBack {
        let mut terms = CheckBack::new(self.group.clone());
        (terms.after_ms, terms.every_ms, terms.max_checks) = (self.after_ms, self.every_ms, self.max_checks);
        terms
    }

    /// As it is told.
    pub(crate) fn view(&self) -> CheckBackState {
        CheckBackState::new(&self.terms(), self.unknown_answers)
    }

    /// Whether as many answers were UNKNOWN as are allowed.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.max_checks.is_some_and(|most| self.unknown_answers >= most.as_u64())
    }
}

/// A decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DecisionRecord {
    /// Who or what decided.
    pub reason: EndReason,
    /// The place among all decisions of this store; participants are told in this order.
    pub number: u64,
}

/// A participant of a transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ParticipantEntry {
    /// Its name.
    pub name: ParticipantName,
    /// Whether begin named it (rather than a later registration): a repeat of begin must name the same ones.
    pub at_begin: bool,
    /// Whether it was dropped by a retirement: no acknowledgement is awaited, and a late one is welcome.
    pub retired: bool,
}

/// A preserved outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutcomeRecord {
    /// What was decided.
    pub outcome: Outcome,
    /// Who or what decided it.
    pub end_reason: EndReason,
    /// The checkpoint it was prepared or committed with.
    pub checkpoint_id: Option<CheckpointId>,
    /// When it became terminal, for people.
    pub end_time: WallTime,
    /// When it became terminal.
    pub ended: Uptime,
    /// The place among all terminations of this store; eviction follows it.
    pub termination: u64,
}

/// What is recorded about a participant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ParticipantRecord {
    /// Whether it was declared gone.
    pub retired: bool,
    /// Why.
    pub reason: Option<ShortText>,
}

/// An operator's act: written with what it changed, in one batch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditRecord {
    /// When, for people.
    pub time: WallTime,
    /// When.
    pub at: Uptime,
    /// What was done.
    pub act: OperatorActionKind,
    /// To what.
    pub subject: SubjectRecord,
    /// By whom.
    pub by: ByRecord,
    /// Why.
    pub reason: Option<ShortText>,
    /// Where the subject stood.
    pub before: SubjectState,
    /// Where it stands since.
    pub after: SubjectState,
    /// How many transactions or outcomes it concerned.
    pub affected: u64,
}

/// What an act was about.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SubjectRecord {
    /// A transaction.
    Transaction(ClientName, TxnId),
    /// A client.
    Client(ClientName),
    /// A participant.
    Participant(ParticipantName),
    /// The store as a whole, as it was before.
    Store(StoreId),
}

/// Who acted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ByRecord {
    /// As whom the shell knows the caller: the name of its credential.
    pub name: Option<ShortText>,
    /// Who the caller said it was.
    pub actor: Option<ShortText>,
    /// From where.
    pub address: Option<ShortText>,
    /// The trace of the call.
    pub trace: Option<ShortText>,
}
