//! Operator actions, such as resolving a transaction, together with who requested them and why.

use ratified_protocol::{ClientName, Outcome, ParticipantName, ShortText, StoreId, TxnId, TxnState};

use super::record::ActorRecord;

/// An operator's request. The state machine validates it like any other, and records it in the audit log.
#[derive(Debug, Clone)]
pub struct OperatorRequest {
    /// The action to perform.
    pub action: OperatorAction,
    /// The operator's reason, for the audit log.
    pub reason: Option<ShortText>,
    /// The operator's identity, for the audit log.
    pub by: ActorRecord,
    /// Whether to return a preview of the action instead of performing it.
    pub is_dry_run: bool,
}

impl OperatorRequest {
    /// Creates a request from an anonymous operator.
    pub fn new(action: OperatorAction, reason: Option<ShortText>) -> Self {
        Self { action, reason, by: ActorRecord::default(), is_dry_run: false }
    }
}

/// An action that an operator can request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OperatorAction {
    /// `POST .../txns/{id}/resolve`: commits or aborts a transaction in place of its client.
    Resolve {
        /// The client that owns the transaction.
        client: ClientName,
        /// The transaction's id.
        txn_id: TxnId,
        /// Whether to commit or abort.
        outcome: Outcome,
        /// If set, the action applies only while the transaction is in this state.
        if_state: Option<TxnState>,
    },
    /// `POST /v1/participants/{p}/retire`: stops transactions from waiting for this participant's acknowledgement.
    Retire(ParticipantName),
    /// `POST /v1/participants/{p}/reinstate`: lets new transactions use a retired participant again.
    Reinstate(ParticipantName),
    /// `POST /v1/clients/{c}/forget`: removes a client's outcomes, and leaves only a tombstone.
    Forget(ClientName),
    /// `POST /v1/clients/{c}/accept`: makes a client writable again after a restore from a backup.
    Accept(ClientName),
    /// `POST /v1/backup`: records that a backup of this store has begun. The state machine does not write the backup.
    Backup(StoreId),
}

impl OperatorAction {
    /// Returns the client that the action targets, if it targets one.
    pub const fn client(&self) -> Option<&ClientName> {
        match self {
            Self::Resolve { client, .. } | Self::Forget(client) | Self::Accept(client) => Some(client),
            Self::Retire(_) | Self::Reinstate(_) | Self::Backup(_) => None,
        }
    }
}
