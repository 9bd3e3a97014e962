//! Operator actions, such as resolving a transaction, together with who requested them and why.

use ratified_protocol::{ClientName, Outcome, ParticipantName, ShortText, StoreId, TxnId, TxnState};

use super::record::ByRecord;

/// An operator's call: judged like any other, and recorded with who and why.
#[derive(Debug, Clone)]
pub struct OperatorRequest {
    /// What is to be done.
    pub act: OperatorAction,
    /// Why.
    pub reason: Option<ShortText>,
    /// Who asks.
    pub by: ByRecord,
    /// Whether only to say what it would do.
    pub is_dry_run: bool,
}

impl OperatorRequest {
    /// An act of somebody who is not known.
    pub fn new(act: OperatorAction, reason: Option<ShortText>) -> Self {
        Self { act, reason, by: ByRecord::default(), is_dry_run: false }
    }
}

/// What an operator does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OperatorAction {
    /// `POST .../txns/{id}/resolve`
    Resolve {
        /// Whose.
        client: ClientName,
        /// Which one.
        txn_id: TxnId,
        /// What to decide.
        outcome: Outcome,
        /// Only in this state.
        if_state: Option<TxnState>,
    },
    /// `POST /v1/participants/{p}/retire`
    Retire(ParticipantName),
    /// `POST /v1/participants/{p}/reinstate`
    Reinstate(ParticipantName),
    /// `POST /v1/clients/{c}/forget`
    Forget(ClientName),
    /// `POST /v1/clients/{c}/accept`
    Accept(ClientName),
    /// `POST /v1/backup` of this store: only the record that it was begun.
    Backup(StoreId),
}

impl OperatorAction {
    /// The client that it is about.
    pub const fn client(&self) -> Option<&ClientName> {
        match self {
            Self::Resolve { client, .. } | Self::Forget(client) | Self::Accept(client) => Some(client),
            Self::Retire(_) | Self::Reinstate(_) | Self::Backup(_) => None,
        }
    }
}
