//! The messages of a marker topic, and what a reader knows after them.

use magnetar_proto::pb::MessageMetadata;

use super::{
    identity::Identity,
    manifest::{Manifest, checksum},
};
use crate::{
    error::{Error, Result},
    message::{EntryId, key_values},
    wire::{Entry, TxnId},
};

/// The property that names a message's kind. Another format must use other kinds.
const KIND: &str = "ratified";
const TXN: &str = "transaction";
/// The properties of a barrier that name a transaction. Releases before 0.6.0 see an ordinary barrier.
const MANIFEST: &str = "manifest-1";
const COMMITTED: &str = "committed";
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
    /// A barrier whose payload is the transaction's [`Manifest`].
    Manifest(TxnId),
    /// A barrier that records a commit whose marker is about to be discarded.
    Committed(TxnId),
}

impl Kind {
    pub(super) fn metadata(self) -> MessageMetadata {
        let (kind, txn) = match self {
            Self::Intent(txn) => ("intent-1", Some((TXN, txn))),
            Self::Marker(txn) => ("marker-1", Some((TXN, txn))),
            Self::Barrier => ("barrier-1", None),
            Self::Manifest(txn) => ("barrier-1", Some((MANIFEST, txn))),
            Self::Committed(txn) => ("barrier-1", Some((COMMITTED, txn))),
        };
        let properties = [(KIND.to_owned(), kind.to_owned())]
            .into_iter()
            .chain(txn.map(|(name, txn)| (name.to_owned(), txn.to_string())));
        MessageMetadata { properties: key_values(properties), ..Default::default() }
    }

    fn of(metadata: &MessageMetadata) -> Option<Self> {
        let property =
            |name| metadata.properties.iter().find(|entry| entry.key == name).map(|entry| entry.value.as_str());
        match property(KIND)? {
            "intent-1" => property(TXN)?.parse().ok().map(Self::Intent),
            "marker-1" => property(TXN)?.parse().ok().map(Self::Marker),
            "barrier-1" => match (property(MANIFEST), property(COMMITTED)) {
                (Some(txn), _) => txn.parse().ok().map(Self::Manifest),
                (_, Some(txn)) => txn.parse().ok().map(Self::Committed),
                _ => Some(Self::Barrier),
            },
            _ => None,
        }
    }
}

/// A transaction that has stored its manifest, and so may have committed. Pulsar can drop a part of a commit. A later
/// transaction then *repairs* it by writing that part again, and names it in `manifest.replaces`.
#[derive(Debug, Clone)]
pub(super) struct Attempt {
    pub(super) txn: TxnId,
    /// The entry of the manifest. The marker follows it.
    pub(super) at: EntryId,
    pub(super) manifest: Manifest,
    /// The marker before the commit that this transaction makes or repairs.
    pub(super) before: Option<String>,
    pub(super) has_marker: bool,
    /// Whether the marker topic proves the commit.
    pub(super) is_committed: bool,
}

#[derive(Debug)]
pub(super) struct History {
    pub(super) read_to: EntryId,
    /// The last committed marker.
    pub(super) value: Option<String>,
    pub(super) identity: Identity, // From the last marker. It reveals an output partition that was recreated.
    /// The transactions that may still be open, in the order of their intents.
    pub(super) unresolved: Vec<(EntryId, TxnId)>,
    /// The transactions that have an intent after that of the last marker, whether or not they have ended.
    pub(super) announced: Vec<TxnId>,
    /// Transactions that must not commit, and that a partition may still have open.
    pub(super) abandoned: Vec<TxnId>,
    /// The attempt of the last marker until it is confirmed, and all later attempts.
    attempts: Vec<Attempt>,
}

impl History {
    pub(super) fn after(read_to: EntryId) -> Self {
        Self {
            read_to,
            value: None,
            identity: Identity::default(),
            unresolved: Vec::new(),
            announced: Vec::new(),
            abandoned: Vec::new(),
            attempts: Vec::new(),
        }
    }

    /// The attempts that can be the last commit, newest first. One that expected another marker cannot.
    pub(super) fn candidates(&self) -> Vec<Attempt> {
        let present = checksum(self.value.as_deref());
        let may_commit = |attempt: &&Attempt| attempt.has_marker || attempt.manifest.previous == present;
        self.attempts.iter().rev().filter(may_commit).cloned().collect()
    }

    /// Drops an attempt that has its marker, and of which no part must be written again.
    pub(super) fn confirm(&mut self, txn: TxnId) {
        self.attempts.retain(|attempt| attempt.txn != txn);
    }

    pub(super) fn note_commit(&mut self, txn: TxnId) {
        if let Some(attempt) = self.attempts.iter_mut().find(|attempt| attempt.txn == txn) {
            attempt.is_committed = true;
        }
    }

    fn add_attempt(&mut self, txn: TxnId, at: EntryId, manifest: Manifest) {
        let repaired = self.attempts.iter().find(|attempt| manifest.replaces.contains(&attempt.txn));
        let before = repaired.map_or(&self.value, |attempt| &attempt.before).clone();
        self.attempts.push(Attempt { txn, at, manifest, before, has_marker: false, is_committed: false });
    }

    /// A marker's writer has confirmed, replaced or ruled out every other attempt.
    fn supersede_by(&mut self, txn: TxnId) {
        if let Some(index) = self.announced.iter().position(|other| *other == txn) {
            self.abandoned.extend(self.announced.drain(..=index).take(index));
        }
        self.attempts.retain(|attempt| attempt.txn == txn);
        for attempt in &mut self.attempts {
            attempt.has_marker = true;
            attempt.is_committed = true;
            self.abandoned.extend(&attempt.manifest.replaces);
        }
    }

    pub(super) fn apply(&mut self, entry: &Entry) -> Result<()> {
        let foreign = || {
            Error::Permanent(format!(
                "message {} is damaged, or was written by another program or a newer release; use that release, and \
                 keep other producers off the topic",
                entry.id
            ))
        };
        match Kind::of(&entry.metadata).filter(|_| entry.damage.is_none()).ok_or_else(foreign)? {
            Kind::Intent(txn) => {
                self.unresolved.push((entry.id, txn));
                self.announced.push(txn);
            }
            Kind::Marker(txn) => {
                self.value = Some(String::from_utf8(entry.payload.to_vec()).map_err(|_| foreign())?);
                let identity = entry.metadata.properties.iter().find(|property| property.key == OUTPUT);
                self.identity = identity.and_then(|json| serde_json::from_str(&json.value).ok()).unwrap_or_default();
                // A marker's writer has ended every transaction with an earlier intent.
                let ended = self.unresolved.iter().position(|(_, other)| *other == txn).map_or(0, |index| index + 1);
                self.unresolved.drain(..ended);
                self.supersede_by(txn);
            }
            Kind::Manifest(txn) => {
                self.add_attempt(txn, entry.id, serde_json::from_slice(&entry.payload).map_err(|_| foreign())?);
            }
            Kind::Committed(txn) => self.note_commit(txn),
            Kind::Barrier => {}
        }
        self.read_to = entry.id;
        Ok(())
    }
}
