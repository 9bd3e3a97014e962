//! The handle: the list of a transaction's staged objects, with which any process can commit or abort it.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{manifest::Manifest, names::ObjectKey};
use ratified_runtime::spi::VersionUpTo;

/// The largest encoded handle. A longer file list is staged as a manifest, leaving payload space for the source
/// position.
pub const MAX_HANDLE_BYTES: usize = 48 * 1024;
/// With more files than this, half the limit applies, so that two such sinks fit one composite's payload.
const FEW_FILES: usize = 64;

/// The objects of one transaction. Filled by `pre_commit`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ObjectHandle {
    /// 2 with a manifest and 3 with partitions, so that earlier releases can commit every other handle.
    version: VersionUpTo<3>,
    pub(super) files: Vec<ObjectFile>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) manifest: Option<Manifest>,
}

impl ObjectHandle {
    /// The keys of the objects, in commit order. Empty if the list was too long and is staged as a manifest.
    pub fn keys(&self) -> Vec<String> {
        self.files.iter().map(|file| file.key.to_string()).collect()
    }

    /// The total size of the objects.
    pub fn bytes(&self) -> u64 {
        self.manifest.map_or_else(|| self.files.iter().map(|file| file.bytes).sum(), |manifest| manifest.bytes)
    }

    pub(super) fn listing(files: Vec<ObjectFile>) -> Self {
        let is_partitioned = files.iter().any(|file| file.key.is_partitioned());
        Self { version: VersionUpTo::clamped(if is_partitioned { 3 } else { 1 }), files, manifest: None }
    }

    pub(super) fn referring_to(self, manifest: Manifest) -> Self {
        Self { version: VersionUpTo::clamped(self.version.get().max(2)), files: Vec::new(), manifest: Some(manifest) }
    }

    pub(super) fn fits_payload(&self) -> bool {
        let limit = if self.files.len() <= FEW_FILES { MAX_HANDLE_BYTES } else { MAX_HANDLE_BYTES / 2 };
        serde_json::to_vec(self).is_ok_and(|encoded| encoded.len() <= limit)
    }
}

/// One object, as it was staged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ObjectFile {
    pub(super) key: ObjectKey,
    pub(super) bytes: u64,
    #[serde(flatten)]
    pub(super) staged: Staged,
}

/// How a file was staged, and the value that identifies its published object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Staged {
    /// As the parts of an upload.
    Upload {
        /// The store's id of the upload.
        id: String,
        /// Written to the object's metadata, and to no other object's.
        mark: Uuid,
        /// The tag of each part, in order.
        parts: Vec<String>,
    },
    /// As a file to be renamed.
    File {
        /// The checksum of its content.
        crc32: u32,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "p/orders/00003-0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f-1b2c3d4e-00000.jsonl";

    fn file(parts: usize) -> ObjectFile {
        let staged = Staged::Upload {
            id: "2~upload".to_owned(),
            mark: Uuid::from_u128(1),
            parts: vec!["\"d41d8cd98f00b204e9800998ecf8427e\"".to_owned(); parts],
        };
        ObjectFile { key: KEY.to_owned().try_into().unwrap(), bytes: 3, staged }
    }

    #[test]
    fn a_handle_is_read_back() {
        let local = ObjectFile { staged: Staged::File { crc32: 7 }, ..file(0) };
        let handle = ObjectHandle::listing(vec![file(2), local]);
        let json = serde_json::to_string(&handle).unwrap();
        assert!(
            json.starts_with(&format!("{{\"version\":1,\"files\":[{{\"key\":\"{KEY}\",\"bytes\":3,\"upload\":")),
            "{json}"
        );
        assert_eq!(serde_json::from_str::<ObjectHandle>(&json).unwrap(), handle);
    }

    #[test]
    fn version_3_is_stable() {
        let key = KEY.replace("/orders/", "/orders/day=a%2Fb/n=1/");
        let stored = format!(r#"{{"version":3,"files":[{{"key":"{key}","bytes":3,"file":{{"crc32":7}}}}]}}"#);
        let handle: ObjectHandle = serde_json::from_str(&stored).unwrap();
        assert_eq!(serde_json::to_string(&ObjectHandle::listing(handle.files)).unwrap(), stored);
    }

    #[test]
    fn an_unknown_version_or_a_reserved_key_is_rejected() {
        let json = serde_json::to_string(&ObjectHandle::listing(vec![file(1)])).unwrap();
        for wrong in [json.replace("\"version\":1", "\"version\":4"), json.replace("/orders/", "/_ratified/")] {
            assert!(serde_json::from_str::<ObjectHandle>(&wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn too_many_parts_or_files_do_not_fit_the_payload() {
        for (files, parts, fits) in [(1, 1200, true), (1, 1400, false), (64, 10, true), (200, 1, false)] {
            assert_eq!(ObjectHandle::listing(vec![file(parts); files]).fits_payload(), fits, "{files} of {parts}");
        }
    }
}
