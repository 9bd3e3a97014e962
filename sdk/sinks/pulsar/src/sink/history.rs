//! The messages of a marker topic, and what a reader knows after them.

use magnetar_proto::pb::MessageMetadata;

use super::identity::Identity;
use crate::{
    error::{Error, Result},
    message::{EntryId, key_values},
    wire::{Entry, TxnId},
};

/// The property that names a message's kind. Another format must use other kinds.
const KIND: &str = "ratified";
const TXN: &str = "transaction";
/// The property of a marker that has the output's [`Identity`].
pub(super) const OUTPUT: &str = "output";

#[derive(Debug, Clone, Copy)]
pub(super) enum Kind {
    /// Announces a transaction, from outside it and before its first row.
    Intent(TxnId),
    /// The new value, inside that transaction.
    Marker(TxnId),
    /// A reader receives this only when all transactions with an earlier marker have ended.
    Barrier,
}

impl Kind {
    pub(super) fn metadata(self) -> MessageMetadata {
        let (kind, txn) = match self {
            Self::Intent(txn) => ("intent-1", Some(txn)),
            Self::Marker(txn) => ("marker-1", Some(txn)),
            Self::Barrier => ("barrier-1", None),
        };
        let properties =
            [(KIND.to_owned(), kind.to_owned())].into_iter().chain(txn.map(|txn| (TXN.to_owned(), txn.to_string())));
        MessageMetadata { properties: key_values(properties), ..Default::default() }
    }

    fn of(metadata: &MessageMetadata) -> Option<Self> {
        let property =
            |name| metadata.properties.iter().find(|entry| entry.key == name).map(|entry| entry.value.as_str());
        match property(KIND)? {
            "intent-1" => property(TXN)?.parse().ok().map(Self::Intent),
            "marker-1" => property(TXN)?.parse().ok().map(Self::Marker),
            other => (other == "barrier-1").then_some(Self::Barrier),
        }
    }
}

#[derive(Debug)]
pub(super) struct History {
    pub(super) read_to: EntryId,
    /// The last committed marker.
    pub(super) value: Option<String>,
    pub(super) identity: Identity,
    /// The transactions that may still be open, in the order of their intents.
    pub(super) unresolved: Vec<(EntryId, TxnId)>,
}

impl History {
    pub(super) fn after(read_to: EntryId) -> Self {
        Self { read_to, value: None, identity: Identity::default(), unresolved: Vec::new() }
    }

    pub(super) fn apply(&mut self, entry: &Entry) -> Result<()> {
        let foreign = || {
            Error::Permanent(format!(
                "message {} is damaged, or was written by another program or a newer release; use that release, and keep other producers \
                 off the topic",
                entry.id
            ))
        };
        match Kind::of(&entry.metadata).filter(|_| entry.damage.is_none()).ok_or_else(foreign)? {
            Kind::Intent(txn) => self.unresolved.push((entry.id, txn)),
            Kind::Marker(txn) => {
                self.value = Some(String::from_utf8(entry.payload.to_vec()).map_err(|_| foreign())?);
                let identity = entry.metadata.properties.iter().find(|property| property.key == OUTPUT);
                self.identity = identity.and_then(|json| serde_json::from_str(&json.value).ok()).unwrap_or_default();
                // Its writer has ended every transaction with an earlier intent.
                let ended = self.unresolved.iter().position(|(_, other)| *other == txn).map_or(0, |index| index + 1);
                self.unresolved.drain(..ended);
            }
            Kind::Barrier => {}
        }
        self.read_to = entry.id;
        Ok(())
    }
}
