//! The commit row, which makes a direct commit about as cheap as a hand-written loop's offset row.
//!
//! The value of a [commit record](super::CommitRecord) has a few kB, of which some dozens of bytes differ between two
//! commits. The SQL sinks therefore store it in two parts:
//!
//! * The *base* is a whole record. It is written by an owner's first commit, and again when [`Base::row`] asks for it.
//! * The *commit row* names its base by a random token. It has the id of the last commit, and the bytes in which that
//!   commit's record differs from the base.
//!
//! `tests/simulation/tests/continuity/commit_row.rs` checks these rules:
//!
//! | Rule | Without it |
//! |---|---|
//! | A commit replaces the row by compare-and-set | A replaced owner commits |
//! | A transaction compares the row before it is prepared | After a failover, an aborted transaction can commit |
//! | A new owner changes the row before it reads an outcome | A frozen owner commits after its successor has aborted it |
//! | An id before that of the row is unknown, and never aborted | A restored coordinator repeats committed input |
//!
//! Readers see the same records as if each commit had written its own; see [`resolve`].
//!
//! ```text
//! bytes   token u64, big-endian; after the first commit on a base also:  txn id (16 bytes)  patch
//! text    the token and the id in hexadecimal, and the patch in Base64
//! ```

mod flat;
mod patch;

use std::{collections::BTreeMap, fmt::Write as _, sync::Arc};

use base64::{Engine as _, engine::general_purpose::STANDARD_NO_PAD};
use ratified_protocol::TxnId;
use uuid::Uuid;

use super::Key;
use crate::error::SinkError;

/// The key of the row's [text](CommitRow::to_text), if it is stored beside the client's other records.
pub const ROW_KEY: &str = "row";
/// Patches grow as a position moves away from its base. A new base follows once they have cost this many bases.
const BASES_PER_RENEWAL: usize = 8;

/// A client's last commit, relative to a base.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommitRow {
    token: u64,
    /// The id and the patch. `None` if the base itself has the last commit.
    commit: Option<(TxnId, Vec<u8>)>,
}

impl CommitRow {
    /// The row that is written together with a base. The token is the random half of the base's id.
    pub const fn of_base(id: Uuid) -> Self {
        Self { token: id.as_u64_pair().1, commit: None }
    }

    /// The last commit, unless the base has it.
    pub fn txn(&self) -> Option<TxnId> {
        self.commit.as_ref().map(|(txn, _)| *txn)
    }

    /// Whether this row belongs to the base with this id.
    pub const fn has_base(&self, id: Uuid) -> bool {
        self.token == id.as_u64_pair().1
    }

    /// The stored form in a binary column.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = self.token.to_be_bytes().to_vec();
        if let Some((txn, patch)) = &self.commit {
            bytes.extend(txn.as_bytes());
            bytes.extend(patch);
        }
        bytes
    }

    /// `None` unless these are the bytes of a row.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (token, rest) = bytes.split_first_chunk()?;
        let commit = match rest.split_first_chunk() {
            Some((txn, patch)) => Some((TxnId::from_bytes(*txn).ok()?, patch.to_vec())),
            None if rest.is_empty() => None,
            None => return None,
        };
        Some(Self { token: u64::from_be_bytes(*token), commit })
    }

    /// The stored form in a text column. SQL finds the id in the characters 17 to 48.
    pub fn to_text(&self) -> String {
        let mut text = format!("{:016x}", self.token);
        if let Some((txn, patch)) = &self.commit {
            let _infallible = write!(text, "{}", txn.as_uuid().simple());
            STANDARD_NO_PAD.encode_string(patch, &mut text);
        }
        text
    }

    /// Like [`from_text`](Self::from_text), for a text that must be a row.
    ///
    /// # Errors
    /// It is damaged.
    pub fn from_stored(text: &str) -> Result<Self, SinkError> {
        Self::from_text(text).ok_or_else(damaged)
    }

    /// `None` unless this is the text of a row.
    pub fn from_text(text: &str) -> Option<Self> {
        let (token, rest) = text.split_at_checked(16)?;
        let commit = match rest.split_at_checked(32) {
            Some((txn, patch)) => {
                Some((TxnId::try_from(Uuid::try_parse(txn).ok()?).ok()?, STANDARD_NO_PAD.decode(patch).ok()?))
            }
            None if rest.is_empty() => None,
            None => return None,
        };
        Some(Self { token: u64::from_str_radix(token, 16).ok()?, commit })
    }
}

fn damaged() -> SinkError {
    SinkError::unusable("the job's commit row is damaged; restore the database from a backup")
}

/// A stored commit record, against which later ones are encoded.
#[derive(Debug, Clone)]
pub struct Base {
    id: Uuid,
    flat: Arc<[u8]>,
    /// The bytes of the patches so far.
    spent: usize,
}

impl Base {
    /// `None` if `value` is not that of a commit record.
    pub fn new(id: Uuid, value: &[u8]) -> Option<Self> {
        Some(Self { id, flat: flat::flatten(value)?.into(), spent: 0 })
    }

    /// The row of a commit whose record has this value. `None` means that the commit must write a new base.
    pub fn row(&mut self, txn: TxnId, value: &[u8]) -> Option<CommitRow> {
        let patch = patch::between(&self.flat, &flat::flatten(value)?, self.flat.len() / 2)?;
        self.spent += patch.len();
        let row = CommitRow { commit: Some((txn, patch)), ..CommitRow::of_base(self.id) };
        // Only a row that reads back is stored, so a position never depends on the encoder being right.
        let is_usable = self.spent < BASES_PER_RENEWAL * value.len() && self.value(&row).as_deref() == Some(value);
        is_usable.then_some(row)
    }

    /// The value of the record of a row's commit. `None` if the row has no commit, or does not fit this base.
    pub fn value(&self, row: &CommitRow) -> Option<Vec<u8>> {
        let (_, patch) = row.commit.as_ref().filter(|_| row.has_base(self.id))?;
        flat::restore(&patch::apply(&self.flat, patch)?)
    }
}

/// The commit whose record among these keys is the row's base.
pub fn base_among<'a>(row: &CommitRow, keys: impl IntoIterator<Item = &'a String>) -> Option<TxnId> {
    keys.into_iter().find_map(|key| match Key::parse(key) {
        Some(Key::Commit(txn)) if row.has_base(txn.as_uuid()) => Some(txn),
        _ => None,
    })
}

/// Removes the row from a client's stored records, and replaces its base with the records of its commit.
///
/// A row without its base gives no records. The job then reports that its last commit is missing.
///
/// # Errors
/// The row is damaged.
pub fn resolve(records: &mut BTreeMap<String, Vec<u8>>) -> Result<Option<CommitRow>, SinkError> {
    let Some(text) = records.remove(ROW_KEY) else { return Ok(None) };
    let row = CommitRow::from_stored(&String::from_utf8_lossy(&text))?;
    if let Some(txn) = row.txn()
        && let Some(base) = base_among(&row, records.keys())
    {
        let value = records.remove(&Key::Commit(base).to_string()).unwrap_or_default();
        let value = Base::new(base.as_uuid(), &value).and_then(|base| base.value(&row)).ok_or_else(damaged)?;
        records.remove(&Key::Done(base).to_string());
        records.insert(Key::Commit(txn).to_string(), value);
        records.insert(Key::Done(txn).to_string(), Vec::new());
    }
    Ok(Some(row))
}

#[cfg(test)]
pub(super) mod tests;
