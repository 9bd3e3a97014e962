//! The id of a half message: the sender's client name and the id of the message's transaction.

use std::{fmt, str::FromStr};

use ratified_protocol::{ClientName, IdError, TxnId};
use serde::{Deserialize, Serialize};

/// The unique id of a message. Its text form is `<group>~<instance>/<txnId>`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
#[non_exhaustive]
pub struct HalfId {
    /// The client name of the instance that sent the message.
    pub client: ClientName,
    /// The id of the message's transaction.
    pub txn_id: TxnId,
}

impl HalfId {
    /// Creates the id of the message that `client` sent in the transaction `txn_id`.
    pub const fn new(client: ClientName, txn_id: TxnId) -> Self {
        Self { client, txn_id }
    }
}

impl fmt::Display for HalfId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.client, self.txn_id)
    }
}

impl FromStr for HalfId {
    type Err = IdError;
    fn from_str(text: &str) -> Result<Self, IdError> {
        let (client, txn_id) = text.split_once('/').ok_or(IdError::Name)?;
        Ok(Self::new(client.parse()?, txn_id.parse()?))
    }
}

impl TryFrom<String> for HalfId {
    type Error = IdError;
    fn try_from(text: String) -> Result<Self, IdError> {
        text.parse()
    }
}

impl From<HalfId> for String {
    fn from(id: HalfId) -> Self {
        id.to_string()
    }
}
