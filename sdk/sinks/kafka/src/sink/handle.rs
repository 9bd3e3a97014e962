//! What another process needs to finish a transaction of rows.

use std::collections::BTreeMap;

use ratified_runtime::author::{Version, VersionUpTo};
use serde::{Deserialize, Serialize};

/// The location of a transaction's staged rows, or of its marker if it commits directly. Complete after `pre_commit`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KafkaHandle {
    /// 2 for a direct commit, which earlier releases must reject.
    version: VersionUpTo<2>,
    /// The sink's name among those of its client.
    pub(super) sink: String,
    /// Where the markers note that it was begun.
    pub(super) noted_at: i64,
    /// The topics of its rows; a row names one by its place here.
    pub(super) targets: Vec<String>,
    pub(super) rows: u64,
    /// As they are staged.
    pub(super) bytes: u64,
    pub(super) crc32: u32,
    /// The longest row.
    pub(super) longest_bytes: usize,
    /// The longest batch that all of its topics take.
    pub(super) batch_bytes: usize,
    pub(super) staged: Option<Staged>,
    /// The encoding of the staged rows. Version 1 is not written.
    #[serde(default, skip_serializing)]
    row_format: Version<1>,
    /// The greatest age of a timestamp that each topic accepted at staging, where it has a limit.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) max_age_ms: BTreeMap<String, i64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) direct: Option<DirectMarker>,
}

/// Where the outcome of a direct commit is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DirectMarker {
    pub(super) topic: String,
    /// The topic's id, or the cluster's on brokers without topic ids.
    pub(super) topic_id: String,
    /// The marker's offset, from `pre_commit` on.
    pub(super) offset: Option<i64>,
}

/// Where rows are staged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Staged {
    /// In records of a topic, from the first of these offsets to the last. Others may be in between.
    Topic { topic: String, partition: i32, first: i64, last: i64 },
    /// In a file.
    File { path: String },
}

impl KafkaHandle {
    pub(super) fn new(sink: &str, noted_at: i64) -> Self {
        Self {
            version: VersionUpTo::default(),
            sink: sink.to_owned(),
            noted_at,
            targets: Vec::new(),
            rows: 0,
            bytes: 0,
            crc32: 0,
            longest_bytes: 0,
            batch_bytes: usize::MAX,
            staged: None,
            row_format: Version,
            max_age_ms: BTreeMap::new(),
            direct: None,
        }
    }

    pub(super) fn direct(sink: &str, marker: DirectMarker) -> Self {
        Self { version: VersionUpTo::LATEST, direct: Some(marker), ..Self::new(sink, 0) }
    }

    /// Returns the number of rows, after `pre_commit`.
    pub fn rows(&self) -> u64 {
        self.rows
    }

    /// Returns the size of the rows, after `pre_commit`.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_direct_handle_has_a_version_that_earlier_releases_reject() {
        let marker = DirectMarker { topic: "ratified.markers".to_owned(), topic_id: "T".to_owned(), offset: Some(7) };
        let handle = KafkaHandle::direct("main", marker);
        let json = serde_json::to_string(&handle).unwrap();
        assert!(json.starts_with(r#"{"version":2,"#), "{json}");
        assert!(json.ends_with(r#""direct":{"topic":"ratified.markers","topic_id":"T","offset":7}}"#), "{json}");
        assert_eq!(serde_json::from_str::<KafkaHandle>(&json).unwrap(), handle);
    }

    #[test]
    fn a_handle_is_read_back_and_other_versions_are_refused() {
        let topic = Staged::Topic { topic: "ratified.staging".to_owned(), partition: 3, first: 7, last: 9 };
        let handle = KafkaHandle {
            targets: vec!["orders".to_owned()],
            rows: 2,
            bytes: 80,
            crc32: 5,
            longest_bytes: 170,
            batch_bytes: 1000,
            staged: Some(topic),
            ..KafkaHandle::new("main", 4)
        };
        let json = serde_json::to_string(&handle).unwrap();
        let expected = r#"{"version":1,"sink":"main","noted_at":4,"targets":["orders"],"rows":2,"bytes":80,"crc32":5,"longest_bytes":170,"batch_bytes":1000,"staged":{"topic":{"topic":"ratified.staging","partition":3,"first":7,"last":9}}}"#;
        assert_eq!(json, expected);
        assert_eq!(serde_json::from_str::<KafkaHandle>(&json).unwrap(), handle);
        assert!(serde_json::from_str::<KafkaHandle>(&json.replace(":1,", ":3,")).is_err());
        let with = |field: &str| serde_json::from_str::<KafkaHandle>(&json.replacen('{', &format!("{{{field},"), 1));
        assert_eq!(with(r#""row_format":1,"added":true"#).unwrap(), handle);
        assert!(with(r#""row_format":2"#).unwrap_err().to_string().contains("version 2"));
        let empty = KafkaHandle::new("main", 0);
        assert_eq!(serde_json::from_str::<KafkaHandle>(&serde_json::to_string(&empty).unwrap()).unwrap(), empty);
    }
}
