//! The stored formats: handles, notes and receipts.

use std::{collections::BTreeMap, sync::Arc};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use ratified_runtime::{TxnId, author::Version};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::format::DataFile;

/// Identifies a transaction's table and staged files. Its size does not depend on the number of files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LakeHandle {
    pub(crate) version: Version<1>,
    pub(crate) table: String,
    /// The client's staging directory.
    pub(crate) staging: String,
    pub(crate) content: Content,
    /// Tells a recreated table from another one that the program now names. Earlier releases did not store it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) place: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Content {
    Open,
    Empty,
    Note { crc32: u32 },
}

/// Lists a prepared transaction's files. Staged files are named by their index in this list.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Note {
    pub(crate) version: Version<1>,
    pub(crate) layout: Value,
    pub(crate) files: Arc<[DataFile]>,
}

/// A state of the table in which a transaction was committed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Receipt {
    pub(crate) version: Version<1>,
    pub(crate) table: String,
    pub(crate) table_version: u64,
    /// The transaction itself, unless it was empty.
    pub(crate) head: Option<TxnId>,
    /// The client's claim records while the transaction was the head.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) claims: ClaimCopies,
}

pub(crate) type ClaimCopies = BTreeMap<String, Base64>;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct Base64(pub(crate) Vec<u8>);

impl TryFrom<String> for Base64 {
    type Error = base64::DecodeError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        BASE64_STANDARD.decode(text).map(Self)
    }
}

impl From<Base64> for String {
    fn from(bytes: Base64) -> Self {
        BASE64_STANDARD.encode(bytes.0)
    }
}

impl Receipt {
    /// Explains why the state `now` cannot descend from this one. `of_head` is the stored receipt of its head.
    pub(crate) fn contradiction(&self, now: &Self, of_head: Option<&Self>) -> Option<String> {
        if now.table != self.table {
            return Some(format!("its id is {} instead of {}", now.table, self.table));
        }
        if now.table_version < self.table_version {
            return Some(format!("it is at version {}, but had reached {}", now.table_version, self.table_version));
        }
        // Other writers may have raised the version of a restored table, but its head is still an earlier one.
        let replaced = self.head.filter(|head| now.head != Some(*head))?;
        // Ids can commit out of order, so versions decide. A head that has no receipt yet is a newer commit.
        let is_earlier = now.head.is_none() || of_head.is_some_and(|head| head.table_version <= self.table_version);
        is_earlier.then(|| format!("it no longer records commit {replaced}"))
    }
}

#[cfg(test)]
mod tests {
    use serde::de::DeserializeOwned;

    use super::*;

    fn check_golden<T: Serialize + DeserializeOwned + std::fmt::Debug>(golden: &str) {
        assert_eq!(serde_json::to_string(&serde_json::from_str::<T>(golden).unwrap()).unwrap(), golden);
        let newer = golden.replace(r#""version":1"#, r#""version":2"#);
        assert!(serde_json::from_str::<T>(&newer).unwrap_err().to_string().contains("version 2 is not known"));
    }

    #[test]
    fn stored_bytes_are_stable_and_newer_versions_are_rejected() {
        for content in [r#""open""#, r#""empty""#, r#"{"note":{"crc32":7}}"#] {
            check_golden::<LakeHandle>(&format!(r#"{{"version":1,"table":"t","staging":"s","content":{content}}}"#));
        }
        check_golden::<LakeHandle>(r#"{"version":1,"table":"t","staging":"s","content":"open","place":"p"}"#);
        check_golden::<Receipt>(r#"{"version":1,"table":"t","table_version":3,"head":null,"claims":{"a":"/w=="}}"#);
        check_golden::<Note>(
            r#"{"version":1,"layout":{},"files":[{"path":"p","bytes":9,"rows":2,"partition":["a"],"statistics":{}}]}"#,
        );
        check_golden::<Receipt>(
            r#"{"version":1,"table":"t","table_version":3,"head":"0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e01"}"#,
        );
    }

    #[test]
    fn history_may_only_move_forward() {
        let state = |table_version, head: Option<u64>| Receipt {
            version: Version,
            table: "t".to_owned(),
            table_version,
            head: head.map(TxnId::last_of),
            claims: ClaimCopies::new(),
        };
        let known = state(5, Some(2));
        for (now, of_head, is_lost) in [
            (state(5, Some(2)), Some(state(5, Some(2))), false),
            (state(9, Some(1)), None, false),
            (state(9, Some(1)), Some(state(6, Some(1))), false),
            (state(9, Some(1)), Some(state(4, Some(1))), true),
            (state(9, None), None, true),
            (state(4, Some(2)), None, true),
            (Receipt { table: "other".to_owned(), ..known.clone() }, None, true),
        ] {
            assert_eq!(known.contradiction(&now, of_head.as_ref()).is_some(), is_lost, "{now:?}");
        }
    }
}
