//! The file sink's handle: the description of a transaction's staged files, from which any process can commit them.
//!
//! The handle is stored as JSON in the transaction's payload, which has a size limit. It therefore lists each file
//! (*part*) only if there are few, and otherwise has a summary of them.

use ratified_runtime::spi::VersionUpTo;
use serde::{Deserialize, Serialize};

use super::names::PartName;

/// The limit on files that a handle lists. More would not fit the payload, and are stored as a [`Summary`].
const MAX_LISTED_PARTS: usize = 128;
/// The limit on the total length of the listed names in version 3. Names without partitions always fit the payload.
const MAX_LISTED_BYTES: usize = 8 * 1024;

/// The files of one transaction, with their lengths and checksums. Filled by `pre_commit`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct FileHandle {
    /// In version 1, files are staged under their published names. Version 2 stages them under hidden names. Version 3
    /// is written only for partitions or rolled files, so that earlier releases can commit every other handle.
    version: VersionUpTo<3>,
    /// Empty if there is a `summary`.
    pub(super) parts: Vec<Part>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) summary: Option<Summary>,
}

impl FileHandle {
    /// Creates the handle for a transaction's synced files, which must be sorted by name.
    pub(super) fn of(parts: Vec<Part>) -> Self {
        // Version 2 has no partitions, and no files that were rolled at `file_bytes`. Those have a `number` above 0.
        let fits_version_2 = parts.iter().all(|part| part.file.partition.is_empty() && part.file.number == 0);
        let version = VersionUpTo::clamped(if fits_version_2 { 2 } else { 3 });
        let name_bytes = || parts.iter().map(|part| part.file.to_string().len()).sum::<usize>();
        match parts.len() {
            // Without files the version does not matter. The default is 1, which every release reads.
            0 => Self::default(),
            1..=MAX_LISTED_PARTS if fits_version_2 || name_bytes() <= MAX_LISTED_BYTES => {
                Self { version, parts, summary: None }
            }
            _ => Self { version, parts: Vec::new(), summary: Some(Summary::of(&parts)) },
        }
    }

    /// Returns a file's path relative to the client's staging directory, which depends on the handle's version.
    pub(super) fn staged_name(&self, part: &PartName) -> String {
        if self.version.get() == 1 { part.to_string() } else { part.staged_path() }
    }

    /// Returns the published file names, in commit order. Empty for a long list, of which only a checksum is kept.
    pub fn file_names(&self) -> Vec<String> {
        self.parts.iter().map(|part| part.file.to_string()).collect()
    }

    /// Returns the total size of the files.
    pub fn bytes(&self) -> u64 {
        self.summary.map_or_else(|| self.parts.iter().map(|part| part.bytes).sum(), |summary| summary.bytes)
    }
}

/// Stands in for a long list of files. A commit finds the files by the transaction id in their names, and verifies them
/// against this summary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Summary {
    pub(super) files: usize,
    bytes: u64,
    /// A checksum over the name, length and checksum of every file.
    crc32: u32,
}

impl Summary {
    /// Summarises `parts`, which must be sorted by name.
    pub(super) fn of(parts: &[Part]) -> Self {
        let mut hasher = crc32fast::Hasher::new();
        for Part { file, bytes, crc32 } in parts {
            hasher.update(format!("{file} {bytes} {crc32}\n").as_bytes());
        }
        Self { files: parts.len(), bytes: parts.iter().map(|part| part.bytes).sum(), crc32: hasher.finalize() }
    }
}

/// One file, with the length and checksum that it had when it was synced.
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
    use ratified_runtime::{
        TxnContext,
        spi::{MAX_TARGET_CHARS, Slot},
    };

    const ID: &str = "0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f";

    /// Returns a part whose slot, extension, length and checksum are as long as possible in JSON.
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
    fn a_handle_round_trips_through_json() {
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
    fn an_unknown_version_or_a_name_that_leaves_the_root_is_rejected() {
        let json = serde_json::to_string(&FileHandle::of(vec![part("orders")])).unwrap();
        for invalid in [json.replace("\"version\":2", "\"version\":4"), json.replace("orders-", "../orders-")] {
            assert!(serde_json::from_str::<FileHandle>(&invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn the_largest_handle_fits_the_payload_with_space_to_spare() {
        let target = |n: usize| format!("{n:0MAX_TARGET_CHARS$}");
        let parts = (0..MAX_LISTED_PARTS).map(|n| part(&target(n))).collect();
        let bytes = serde_json::to_vec(&FileHandle::of(parts)).unwrap().len();
        assert!(bytes <= 48 * 1024, "{bytes}");
    }
}
