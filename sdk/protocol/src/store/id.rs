//! The id of a coordinator's store, with its load count. Each response carries it.
//!
//! A store's UUID is its *cluster id*, even on a single node. In a cluster, each partition has one owner at a time.

use std::{collections::BTreeMap, fmt, str::FromStr};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{ids::IdError, json::impl_string_conversions};

/// The maximum number of partitions in a store.
pub const MAX_PARTITIONS: u16 = 64;

/// A store's identity and load count, written as `<clusterId>.<loads>`. A partitioned store has comma-separated
/// `<partition>:<loads>` pairs after the dot, in ascending order.
///
/// A client must stop if a count decreases or the cluster id changes, because the store was rolled back or replaced.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct StoreId {
    cluster_id: Uuid,
    load_counts: LoadCounts,
}

/// The number of times a store has been loaded.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum LoadCounts {
    /// The count of a store that is not partitioned.
    Unpartitioned(u64),
    /// The count for each responding partition: at least one, each numbered below [`MAX_PARTITIONS`].
    Partitions(BTreeMap<u16, u64>),
}

impl StoreId {
    /// Identifies an unpartitioned store. `cluster_id` is generated when the store is created.
    pub const fn new(cluster_id: Uuid, load_count: u64) -> Self {
        Self { cluster_id, load_counts: LoadCounts::Unpartitioned(load_count) }
    }

    /// Identifies some partitions of a store. `load_counts` maps each partition's number to its load count.
    ///
    /// # Errors
    /// [`IdError::StoreId`] if `load_counts` is empty, or a partition's number is not below [`MAX_PARTITIONS`].
    pub fn partitioned(cluster_id: Uuid, load_counts: BTreeMap<u16, u64>) -> Result<Self, IdError> {
        let is_valid = load_counts.last_key_value().is_some_and(|(last, _)| *last < MAX_PARTITIONS);
        if is_valid {
            Ok(Self { cluster_id, load_counts: LoadCounts::Partitions(load_counts) })
        } else {
            Err(IdError::StoreId)
        }
    }

    /// Merges the ids of several partitions. Ignores ids from a different store than the first, and does not merge
    /// unpartitioned ids. Returns `None` for empty input.
    pub fn merged(parts: impl IntoIterator<Item = Self>) -> Option<Self> {
        parts.into_iter().reduce(|mut merged, part| {
            if let (LoadCounts::Partitions(merged_loads), LoadCounts::Partitions(part_loads)) =
                (&mut merged.load_counts, part.load_counts)
                && merged.cluster_id == part.cluster_id
            {
                merged_loads.extend(part_loads);
            }
            merged
        })
    }

    /// Returns the store's UUID, without the load counts.
    pub const fn cluster_id(&self) -> Uuid {
        self.cluster_id
    }

    /// Returns the load counts.
    pub const fn load_counts(&self) -> &LoadCounts {
        &self.load_counts
    }

    /// Returns the greatest load count of any partition.
    pub fn max_load_count(&self) -> u64 {
        self.parts().map(|(_, count)| count).max().unwrap_or_default()
    }

    /// Returns each partition with its load count. The partition is `None` for an unpartitioned store.
    pub fn parts(&self) -> impl Iterator<Item = (Option<u16>, u64)> + '_ {
        let (whole, partitions) = match &self.load_counts {
            LoadCounts::Unpartitioned(count) => (Some((None, *count)), None),
            LoadCounts::Partitions(load_counts) => (None, Some(load_counts)),
        };
        // Exactly one of the two is present. Chaining them gives both cases the same iterator type.
        let partitions = partitions.into_iter().flatten().map(|(partition, count)| (Some(*partition), *count));
        whole.into_iter().chain(partitions)
    }
}

impl FromStr for StoreId {
    type Err = IdError;
    fn from_str(text: &str) -> Result<Self, IdError> {
        let (cluster, load_counts) = text.split_once('.').ok_or(IdError::StoreId)?;
        let cluster_id = Uuid::try_parse(cluster).map_err(|_| IdError::StoreId)?;
        let id = if load_counts.contains(':') {
            let pairs: Option<_> = load_counts.split(',').map(parse_partition_loads).collect();
            Self::partitioned(cluster_id, pairs.ok_or(IdError::StoreId)?)?
        } else {
            Self::new(cluster_id, load_counts.parse().map_err(|_| IdError::StoreId)?)
        };
        // An id must have only one spelling. Formatting it again detects upper case, leading zeros, plus signs, and
        // pairs that are duplicated or out of order.
        if id.to_string() == text { Ok(id) } else { Err(IdError::StoreId) }
    }
}

fn parse_partition_loads(text: &str) -> Option<(u16, u64)> {
    let (partition, count) = text.split_once(':')?;
    Some((partition.parse().ok()?, count.parse().ok()?))
}

impl_string_conversions!(StoreId, IdError);

impl fmt::Display for StoreId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.cluster_id.hyphenated())?;
        for (index, (partition, count)) in self.parts().enumerate() {
            f.write_str(if index == 0 { "." } else { "," })?;
            match partition {
                Some(partition) => write!(f, "{partition}:{count}")?,
                None => write!(f, "{count}")?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: &str = "0190f2c4-7a61-4c3e-9d0a-0d0f6b1c2e3f";

    #[test]
    fn unpartitioned_id_round_trips() {
        let text = format!("{CLUSTER}.12");
        let id: StoreId = text.parse().unwrap();
        assert_eq!(id, StoreId::new(CLUSTER.parse().unwrap(), 12));
        assert_eq!(id.parts().collect::<Vec<_>>(), [(None, 12)]);
        assert_eq!(id.to_string(), text);
    }

    #[test]
    fn partitioned_id_round_trips() {
        let text = format!("{CLUSTER}.0:7,3:12,63:1");
        let id: StoreId = text.parse().unwrap();
        assert_eq!(id.parts().collect::<Vec<_>>(), [(Some(0), 7), (Some(3), 12), (Some(63), 1)]);
        assert_eq!(id.to_string(), text);
    }

    #[test]
    fn merged_id_lists_the_partitions_of_one_store() {
        let id = |text: &str| format!("{CLUSTER}.{text}").parse::<StoreId>().unwrap();
        assert_eq!(StoreId::merged([id("3:12"), id("0:7"), id("5:1")]), Some(id("0:7,3:12,5:1")));
        assert_eq!(StoreId::merged([id("7")]), Some(id("7")));
        assert_eq!(StoreId::merged([id("0:7"), StoreId::new(Uuid::nil(), 3)]), Some(id("0:7")));
        assert_eq!(StoreId::merged([]), None);
    }

    #[test]
    fn malformed_or_non_canonical_ids_are_rejected() {
        // `{c}` stands for a valid cluster id.
        let invalid_ids = [
            "12",
            ".12",
            "x.12",
            "{c}",
            "{c}.",
            "{c}.-1",
            "{c}.+1",
            "{c}.01",
            "{c}.18446744073709551616",
            "{c}.1 ",
            "{c}.3:",
            "{c}.:3",
            "{c}.0:1,",
            "{c}.0:1,2",
            "{c}.1:1,0:1",
            "{c}.0:1,0:1",
            "{c}.64:1",
            "{c}.0:1, 1:1",
            "{c}.00:1",
            "{c}.0:1.2",
        ];
        for template in invalid_ids {
            let text = template.replace("{c}", CLUSTER);
            assert_eq!(text.parse::<StoreId>(), Err(IdError::StoreId), "{text}");
        }
        assert_eq!(format!("{}.1", CLUSTER.to_uppercase()).parse::<StoreId>(), Err(IdError::StoreId));
        assert_eq!(StoreId::partitioned(Uuid::nil(), BTreeMap::new()), Err(IdError::StoreId));
    }
}
