//! Where a job without a stored position starts.

use std::{
    collections::BTreeMap,
    time::{SystemTime, UNIX_EPOCH},
};

use ratified_runtime::Cause;

use super::{Cluster, TopicInfo, offsets::unreleased};

/// Where a new job starts in each partition that exists at its first start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum StartAt {
    /// The oldest record.
    #[default]
    Earliest,
    /// The end, or the beginning of the oldest open transaction.
    Latest,
    /// The first record whose timestamp is at or after this time, or the end if there is none. All later offsets are
    /// read, whatever their timestamps.
    Timestamp(SystemTime),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Start {
    Earliest,
    Latest,
    /// In milliseconds since the Unix epoch.
    Timestamp(i64),
    GroupOffsets,
}

impl From<StartAt> for Start {
    fn from(start: StartAt) -> Self {
        match start {
            StartAt::Earliest => Self::Earliest,
            StartAt::Latest => Self::Latest,
            StartAt::Timestamp(time) => {
                // Negative timestamps have special meanings in Kafka's protocol.
                let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
                Self::Timestamp(since.as_millis().try_into().unwrap_or(i64::MAX))
            }
        }
    }
}

impl Start {
    /// The first offsets to read. A partition without an entry starts at its oldest record.
    pub(crate) async fn offsets(self, cluster: &Cluster, info: &TopicInfo) -> Result<BTreeMap<i32, i64>, Cause> {
        match self {
            _ if info.ends.is_empty() => Ok(BTreeMap::new()),
            Self::Earliest => Ok(BTreeMap::new()),
            Self::Latest => Ok(info.end_offsets().collect()),
            Self::GroupOffsets => Ok(unreleased(&cluster.committed(info.ends.keys().copied()).await?)),
            Self::Timestamp(at_ms) => {
                // The ends predate the lookup, so a record that arrives in between is not skipped.
                let found = cluster.offsets_at(info, at_ms).await?;
                let first = |partition, end: i64| found.get(&partition).map_or(end, |at| end.min(*at));
                Ok(info.end_offsets().map(|(partition, end)| (partition, first(partition, end))).collect())
            }
        }
    }
}
