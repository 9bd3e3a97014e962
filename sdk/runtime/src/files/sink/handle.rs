//! What another process needs to finish a transaction of files.

use serde::{Deserialize, Serialize};

use super::names::PartName;
use crate::connector::author::VersionUpTo;

/// More files than this would not fit a transaction's payload, and are stored as a [`Summary`].
const MAX_LISTED_PARTS: usize = 128;
/// The same limit for the total length of partitioned paths.
const MAX_LISTED_BYTES: usize = 8 * 1024;

/// The files of one transaction, with their lengths and checksums. Filled by `pre_commit`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct FileHandle {
    /// 3 only with partitions or rolled files, so that earlier releases can commit every other handle.
    version: VersionUpTo<3>,
    pub(super) parts: Vec<Part>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) summary: Option<Summary>,
}

impl FileHandle {
    pub(super) fn of(parts: Vec<Part>) -> Self {
        let is_plain = parts.iter().all(|part| part.file.partition.is_empty() && part.file.number == 0);
        let version = VersionUpTo::clamped(if is_plain { 2 } else { 3 });
        let name_bytes = || parts.iter().map(|part| part.file.to_string().len()).sum::<usize>();
        match parts.len() {
            0 => Self::default(),
            1..=MAX_LISTED_PARTS if is_plain || name_bytes() <= MAX_LISTED_BYTES => {
                Self { version, parts, summary: None }
            }
            _ => Self { version, parts: Vec::new(), summary: Some(Summary::of(&parts)) },
        }
    }

    pub(super) fn staged_name(&self, part: &PartName) -> String {
        if self.version.get() == 1 { part.to_string() } else { part.staged() }
    }

    /// The published file names, in commit order. Empty for a long list, of which only a checksum is kept.
    pub fn file_names(&self) -> Vec<String> {
        self.parts.iter().map(|part| part.file.to_string()).collect()
    }

    /// The total size of the files.
    pub fn bytes(&self) -> u64 {
        self.summary.map_or_else(|| self.parts.iter().map(|part| part.bytes).sum(), |summary| summary.bytes)
    }
}

/// Verifies a set of files that a commit finds by the transaction id in their names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Summary {
    pub(super) files: usize,
    bytes: u64,
    crc32: u32,
}

impl Summary {
    /// `parts` must be sorted by name.
    pub(super) fn of(parts: &[Part]) -> Self {
        let mut hasher = crc32fast::Hasher::new();
        for Part { file, bytes, crc32 } in parts {
            hasher.update(format!("{file} {bytes} {crc32}\n").as_bytes());
        }
        Self { files: parts.len(), bytes: parts.iter().map(|part| part.bytes).sum(), crc32: hasher.finalize() }
    }
}

/// One file, as it was when it was synced.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Part {
    pub(super) file: PartName,
    pub(super) bytes: u64,
    pub(super) crc32: u32,
}

#[cfg(test)]
mod tests {
    use ratified_protocol::Epoch;

    use super::*;
    use crate::connector::{Slot, TxnContext, author::MAX_TARGET_CHARS};

    const ID: &str = "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f";

    fn part(target: &str) -> Part {
        let txn = TxnContext::new("c".parse().unwrap(), ID.parse().unwrap(), Epoch::FIRST);
        let file = PartName::new(
            &txn.with_slot(Slot::new(u32::MAX)),
            target.parse().unwrap(),
            "x".repeat(16).parse().unwrap(),
        );
        Part { file, bytes: u64::MAX, crc32: u32::MAX }
    }

    #[test]
    fn a_handle_is_read_back() {
        let handle = FileHandle::of(vec![part("orders"), part("rejects")]);
        let json = serde_json::to_string(&handle).unwrap();
        assert!(json.starts_with("{\"version\":2,\"parts\":[{\"file\":\"orders-"), "{json}");
        assert_eq!(serde_json::from_str::<FileHandle>(&json).unwrap(), handle);
    }

    #[test]
    fn version_3_is_stable() {
        let file = format!("day=a%2Fb/n=1/part-00000-{ID}-06b9df6f_00002.jsonl");
        let stored = format!(r#"{{"version":3,"parts":[{{"file":"{file}","bytes":5,"crc32":7}}]}}"#);
        let handle: FileHandle = serde_json::from_str(&stored).unwrap();
        let staged = format!("{ID}-06b9df6f/day=a%2Fb/n=1/_part-00000-{ID}-06b9df6f_00002_jsonl.staged");
        assert_eq!(handle.staged_name(&handle.parts[0].file), staged);
        assert_eq!(serde_json::to_string(&FileHandle::of(handle.parts)).unwrap(), stored);
    }

    #[test]
    fn an_unknown_version_or_a_name_with_a_path_is_refused() {
        let json = serde_json::to_string(&FileHandle::of(vec![part("orders")])).unwrap();
        for wrong in [json.replace("\"version\":2", "\"version\":4"), json.replace("orders-", "../orders-")] {
            assert!(serde_json::from_str::<FileHandle>(&wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn the_largest_handle_leaves_room_in_the_payload() {
        let target = |n: usize| format!("{n:0MAX_TARGET_CHARS$}");
        let parts = (0..MAX_LISTED_PARTS).map(|n| part(&target(n))).collect();
        let bytes = serde_json::to_vec(&FileHandle::of(parts)).unwrap().len();
        assert!(bytes <= 48 * 1024, "{bytes}");
    }
}
