//! The records that make the state durable. The coordinator encodes each with a leading version byte, and stores it.
//!
//! A *client* is a named writer, like Kafka's transactional id. Each of its transactions has a [`TransactionRecord`]
//! while it is *unfinished*: from `begin` until it is decided and every *participant* has acknowledged that it applied
//! the decision. An [`OutcomeRecord`] then replaces that record, so that a retried commit still gets its outcome.

use bytes::Bytes;
use ratified_protocol::{
    CheckBack, CheckBackState, CheckCount, CheckpointId, ClientName, EndReason, Epoch, Generation, Incarnation, Labels,
    OperatorActionKind, Outcome, ParticipantName, ShortText, StoreId, SubjectState, TimeoutMs, TxnId, TxnState,
    WallTime,
};
use serde::{Deserialize, Serialize};

use super::time::Uptime;

/// One stored record: the fields of its [`Key`], followed by its value.
#[derive(Debug, Clone, PartialEq)]
pub enum Record {
    /// A client.
    Client(ClientName, ClientRecord),
    /// An unfinished transaction.
    Transaction(ClientName, TxnId, TransactionRecord),
    /// A participant's acknowledgement of a decision. It has no value besides its key.
    Ack(ClientName, TxnId, ParticipantName),
    /// The opaque bytes attached to a transaction. They are a separate record, so that a change of the transaction's
    /// state does not write them again. They never change.
    Payload(ClientName, TxnId, Bytes),
    /// The outcome of a finished transaction.
    Outcome(ClientName, TxnId, OutcomeRecord),
    /// Whether an operator has retired a participant.
    Participant(ParticipantName, ParticipantRecord),
    /// An operator action, with its sequence number in the audit log.
    Audit(u64, AuditRecord),
}

/// The key of a [`Record`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    /// The key of a client.
    Client(ClientName),
    /// The key of an unfinished transaction.
    Transaction(ClientName, TxnId),
    /// The key of an acknowledgement.
    Ack(ClientName, TxnId, ParticipantName),
    /// The key of a payload.
    Payload(ClientName, TxnId),
    /// The key of an outcome.
    Outcome(ClientName, TxnId),
    /// The key of a participant.
    Participant(ParticipantName),
    /// The key of an audit record.
    Audit(u64),
}

impl Record {
    /// Returns the key of this record.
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

/// One change to the store. The writes of a batch are applied in order and atomically.
#[derive(Debug, Clone, PartialEq)]
pub enum Write {
    /// Inserts or replaces a record.
    Put(Record),
    /// Deletes a record. Does nothing if the record is absent.
    Delete(Key),
}

/// The stored state of a client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientRecord {
    /// The current epoch. Each new owner raises it with `open`, which fences the previous owner.
    pub epoch: Epoch,
    /// The idempotency keys of the last 16 `open` requests that raised the epoch. The current owner's is last.
    pub incarnations: Vec<Incarnation>,
    /// The name that the current owner gave in `open`.
    pub owner: Option<ShortText>,
    /// The name of the previous epoch's owner.
    pub previous_owner: Option<ShortText>,
    /// The greatest id among the transactions whose records have been removed. If an id at or below it has no record,
    /// the coordinator cannot know whether that transaction ever began.
    pub evicted_through: Option<TxnId>,
    /// The greatest transaction id begun when this record was written. `begin` does not write this record, so a stored
    /// transaction or outcome may have a greater id.
    pub newest_txn_id: Option<TxnId>,
    /// The committed transaction with the greatest id.
    pub last_committed: Option<LastCommittedRecord>,
    /// Whether this record is a tombstone, which remains only so that no epoch or transaction id is used twice.
    pub forgotten: bool,
    /// When this record last changed.
    pub written: Uptime,
    /// The greatest generation given in any `open`. A generation is the caller's own fencing token, such as an attempt
    /// number.
    ///
    /// The first version of the stored format lacks this field and the next two. Serde therefore skips them, and the
    /// store's codec writes them separately.
    #[serde(skip)]
    pub generation: Option<Generation>,
    /// The credential name and address of the current owner's `open`.
    #[serde(skip)]
    pub opened_by: Option<ShortText>,
    /// Whether the client was restored from a backup.
    #[serde(skip)]
    pub origin: Origin,
}

/// How a client came into this store.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Origin {
    /// The client was created by an `open` in this store.
    #[default]
    Opened,
    /// The client comes from a backup, which lacks its later transactions. It is read-only until an operator accepts
    /// it.
    Restored,
    /// An operator has accepted that this store may lack some of the client's transactions.
    Accepted,
}

/// A client's last commit: its committed transaction with the greatest id. The payload is a separate record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastCommittedRecord {
    /// The transaction's id.
    pub txn_id: TxnId,
    /// The checkpoint that the transaction was committed with.
    pub checkpoint_id: Option<CheckpointId>,
    /// When the transaction finished. While acknowledgements are missing, this is the time of the decision.
    pub end_time: WallTime,
    /// What caused the decision.
    pub end_reason: EndReason,
}

/// The stored state of an unfinished transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransactionRecord {
    /// OPEN, PREPARED, COMMITTING or ABORTING. A finished transaction has an [`OutcomeRecord`] instead.
    pub state: TxnState,
    /// The client's epoch at `begin`.
    pub epoch: Epoch,
    /// How long the transaction may stay OPEN without a keep-alive.
    pub timeout_ms: TimeoutMs,
    /// How long the transaction may stay PREPARED. `None` means until it is decided.
    pub prepared_timeout_ms: Option<TimeoutMs>,
    /// Whether a commit is rejected while the transaction is OPEN.
    pub require_prepare: bool,
    /// The job's checkpoint that contains this transaction.
    pub checkpoint_id: Option<CheckpointId>,
    /// The labels given in `begin`.
    pub labels: Labels,
    /// The participants, sorted by name.
    pub participants: Vec<ParticipantEntry>,
    /// The wall-clock time of `begin`, for display only.
    pub begin_time: WallTime,
    /// The wall-clock time of `prepare`, for display only.
    pub prepare_time: Option<WallTime>,
    /// The coordinator's uptime at `begin`.
    pub begun: Uptime,
    /// The coordinator's uptime at `prepare`.
    pub prepared: Option<Uptime>,
    /// The decision. It is set exactly when the state is COMMITTING or ABORTING.
    pub decision: Option<DecisionRecord>,
    /// The check-back that `prepare` requested. The first version of the stored format lacks this field, so serde skips
    /// it and the store's codec writes it separately.
    #[serde(skip)]
    pub check_back: Option<Box<CheckBackRecord>>,
}

/// The settings and progress of a check-back, in which the coordinator asks a group of producers for the outcome of a
/// PREPARED transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckBackRecord {
    /// The group that receives the checks.
    pub group: ParticipantName,
    /// The delay from `prepare`, or from a restart, to the first check.
    pub after_ms: TimeoutMs,
    /// The delay from the delivery of one check to the next.
    pub every_ms: TimeoutMs,
    /// The number of UNKNOWN responses that aborts the transaction. `None` means no limit.
    pub max_checks: Option<CheckCount>,
    /// The number of UNKNOWN responses so far.
    pub unknown_verdicts: u64,
}

impl CheckBackRecord {
    /// Creates the record from the settings in a `prepare` request.
    pub fn new(settings: &CheckBack) -> Self {
        let CheckBack { group, after_ms, every_ms, max_checks } = settings.clone();
        Self { group, after_ms, every_ms, max_checks, unknown_verdicts: 0 }
    }

    /// Returns the settings that the `prepare` request gave.
    pub fn settings(&self) -> CheckBack {
        let mut settings = CheckBack::new(self.group.clone());
        settings.after_ms = self.after_ms;
        settings.every_ms = self.every_ms;
        settings.max_checks = self.max_checks;
        settings
    }

    pub(crate) fn view(&self) -> CheckBackState {
        CheckBackState::new(&self.settings(), self.unknown_verdicts)
    }

    pub(crate) fn is_exhausted(&self) -> bool {
        self.max_checks.is_some_and(|max| self.unknown_verdicts >= max.as_u64())
    }
}

/// The decision to commit or abort. The transaction's state shows which of the two it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DecisionRecord {
    /// What caused the decision, such as a client's request or a timeout.
    pub reason: EndReason,
    /// The sequence number among this store's decisions. Participants receive decisions in this order.
    pub number: u64,
}

/// A participant of a transaction.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ParticipantEntry {
    /// The participant's name.
    pub name: ParticipantName,
    /// Whether `begin` listed the participant, as opposed to a later registration. A retried `begin` must list the same
    /// participants.
    pub at_begin: bool,
    /// Whether an operator's `retire` removed the participant. The transaction does not wait for its acknowledgement,
    /// but a late one still succeeds.
    pub retired: bool,
}

/// The outcome of a finished transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutcomeRecord {
    /// Whether the transaction committed or aborted.
    pub outcome: Outcome,
    /// What caused the decision.
    pub end_reason: EndReason,
    /// The checkpoint that the transaction was prepared or committed with.
    pub checkpoint_id: Option<CheckpointId>,
    /// The wall-clock time at which the transaction finished, for display only.
    pub end_time: WallTime,
    /// The coordinator's uptime when the transaction finished. Retention counts from here.
    pub ended: Uptime,
    /// The sequence number among this store's finished transactions. Outcomes are evicted in this order.
    pub termination: u64,
}

/// The stored state of a participant. It exists only once an operator has retired the participant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ParticipantRecord {
    /// Whether the participant is retired, so that no transaction waits for it. `reinstate` clears this.
    pub retired: bool,
    /// The operator's reason for the last `retire` or `reinstate`.
    pub reason: Option<ShortText>,
}

/// The record of an operator action. It is written in the same batch as the action's changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditRecord {
    /// The wall-clock time of the action, for display only.
    pub time: WallTime,
    /// The coordinator's uptime at the action. Retention counts from here.
    pub at: Uptime,
    /// The kind of action.
    pub action: OperatorActionKind,
    /// The target of the action.
    pub subject: SubjectRecord,
    /// The operator who requested the action.
    pub by: ActorRecord,
    /// The reason that the operator gave.
    pub reason: Option<ShortText>,
    /// The subject's state before the action.
    pub before: SubjectState,
    /// The subject's state after the action.
    pub after: SubjectState,
    /// The number of transactions or outcomes that the action affected.
    pub affected: u64,
}

/// The target of an operator action.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SubjectRecord {
    /// A transaction.
    Transaction(ClientName, TxnId),
    /// A client.
    Client(ClientName),
    /// A participant.
    Participant(ParticipantName),
    /// A whole store, with the id that it had before the action.
    Store(StoreId),
}

/// The identity of the operator who requested an action.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActorRecord {
    /// The name of the credential with which the caller authenticated.
    pub name: Option<ShortText>,
    /// The name that the caller gave for itself. It is not verified.
    pub actor: Option<ShortText>,
    /// The caller's network address.
    pub address: Option<ShortText>,
    /// The trace context of the request.
    pub trace: Option<ShortText>,
}
