//! The Avro reader schemas that a position stores, so that a restarted job decodes values as it did before.

use std::{cmp::Reverse, sync::Arc};

use serde::{Deserialize, Serialize};

/// The schema ids that make up the Avro reader schemas of a topic.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReaderIds {
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) key: Vec<u64>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) value: Vec<u64>,
    #[serde(default, skip_serializing_if = "Values::is_converted")]
    pub(crate) values: Values,
}

/// How a job has read Avro into a `serde_json::Value`. If its topics differ, the greatest applies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Values {
    /// The position is from 0.3.0 or earlier, or from a job of 0.4.0 that chose its own reader schema.
    Unrecorded,
    #[default]
    Converted,
    AsWritten,
}

impl Values {
    fn is_converted(&self) -> bool {
        *self == Self::Converted
    }
}

impl ReaderIds {
    pub(crate) fn without_ids(values: Values) -> Arc<Self> {
        Arc::new(Self { values, ..Self::default() })
    }

    pub(super) fn unrecorded() -> Option<Arc<Self>> {
        Some(Self::without_ids(Values::Unrecorded))
    }

    /// Of those of a topic's partitions, the ones that began first and have advanced furthest.
    pub(crate) fn oldest(all: impl Iterator<Item = Arc<Self>>) -> Option<Arc<Self>> {
        let first = |ids: &[u64]| ids.first().copied().unwrap_or(u64::MAX);
        all.min_by_key(|ids| {
            (first(&ids.value), first(&ids.key), Reverse(ids.value.len() + ids.key.len()), Reverse(ids.values))
        })
    }
}

pub(crate) fn is_recorded(ids: Option<&Arc<ReaderIds>>) -> bool {
    ids.is_some_and(|ids| ids.values != Values::Unrecorded)
}

/// The part of a record that has a schema.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(not(feature = "avro"), allow(dead_code, reason = "only registry formats have schemas"))]
pub(crate) enum Part {
    Key,
    Value,
}
