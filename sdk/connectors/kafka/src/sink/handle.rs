//! [`KafkaHandle`]: the stored description from which any process can commit or abort a prepared transaction.

use std::collections::BTreeMap;

use ratified_runtime::{author::Version, spi::VersionUpTo};
use serde::{Deserialize, Serialize};

/// The location of a transaction's staged rows, or of its marker if it commits directly. Complete after `pre_commit`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KafkaHandle {
    /// 2 for a direct commit, which earlier releases must reject.
    version: VersionUpTo<2>,
    /// The sink's name among those of its client.
    pub(super) sink: String,
    /// The offset of the transaction's begin note in the marker topic.
    pub(super) noted_at: i64,
    /// The topics of the rows. A staged row refers to its topic by an index into this list.
    pub(super) targets: Vec<String>,
    pub(super) rows: u64,
    /// The size of the rows in the staging format.
    pub(super) bytes: u64,
    pub(super) crc32: u32,
    /// The most bytes that any one row needs in its topic.
    pub(super) longest_bytes: usize,
    /// The lowest `max.message.bytes` of the topics.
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

/// The location of the commit marker that holds a direct commit's outcome.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DirectMarker {
    pub(super) topic: String,
    /// The topic's id, or the cluster's on brokers without topic ids.
    pub(super) topic_id: String,
    /// The marker's offset, from `pre_commit` on.
    pub(super) offset: Option<i64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Staged {
    /// In one partition at the offsets `first..=last`. Records of other transactions may lie between them.
    Topic {
        topic: String,
        partition: i32,
        first: i64,
        last: i64,
    },
    File {
        path: String,
    },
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
    fn a_handle_round_trips_and_unknown_versions_are_rejected() {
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
        let expected = "{\"version\":1,\"sink\":\"main\",\"noted_at\":4,\"targets\":[\"orders\"],\"rows\":2,\
                        \"bytes\":80,\"crc32\":5,\"longest_bytes\":170,\"batch_bytes\":1000,\
                        \"staged\":{\"topic\":{\"topic\":\"ratified.staging\",\"partition\":3,\"first\":7,\
                        \"last\":9}}}";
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
