//! [`StoreIdentity`] identifies a coordinator's store (its durable state), and how often that store has been started.
//!
//! Each start is a *load*, which increments a count and generates a random nonce. A lower count than before reveals a
//! rollback. The nonce reveals a rollback after which the count has caught up. `api/store_tracker.rs` checks both.
//!
//! A single node has an unpartitioned store. In a cluster, each partition counts its own loads. A migration converts
//! one kind to the other, and continues above all earlier counts.
//!
//! Three types describe a store. Each has its *cluster id*, the UUID that names the store even on a single node:
//!
//! * `StoreId`, from a response's `Ratified-Store` header, adds load counts but no nonce.
//! * `KnownStore`, for a request's `Ratified-Known` header, adds exactly one load with its nonce. The coordinator
//!   rejects the request if that load is not in its history.
//! * `StoreIdentity` accumulates all that a client has seen: the newest load of each partition.

use std::{collections::BTreeMap, fmt, str::FromStr};

use ratified_protocol::{IdError, KnownStore, LoadNonce, StoreId};
use uuid::Uuid;

/// A partition's number, or `None` for the whole of an unpartitioned store.
pub(crate) type PartitionKey = Option<u16>;

/// The store identity that a client has observed: the cluster id, and each partition's load count and nonce. A load is
/// one start of the store or partition.
///
/// The text form is the cluster id, a dot, and a comma-separated `[<partition>:]<loads>[.<nonce>]` per partition. For a
/// single partition this equals the `Ratified-Known` header.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct StoreIdentity {
    cluster_id: Uuid,
    /// The newest observed load of each partition. Never empty. After a migration it can hold both kinds of key.
    loads: BTreeMap<PartitionKey, Load>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Load {
    /// The load count: 5 for the fifth start. This is a number, unlike the map `StoreIdentity::loads`.
    loads: u64,
    /// `None` if the count was observed without its nonce.
    nonce: Option<LoadNonce>,
}

impl StoreIdentity {
    /// Builds an identity from a response's `Ratified-Store` and `Ratified-Load` headers. A nonce belongs to one load,
    /// so it is ignored if the response covers several partitions.
    pub(crate) fn from_headers(id: &StoreId, nonce: Option<LoadNonce>) -> Self {
        let nonce = nonce.filter(|_| id.parts().count() == 1);
        let loads = id.parts().map(|(key, loads)| (key, Load { loads, nonce })).collect();
        Self { cluster_id: id.cluster_id(), loads }
    }

    /// Returns the store's unique id. A store that `ratifyd restore` creates from a backup has a new one.
    pub const fn cluster_id(&self) -> Uuid {
        self.cluster_id
    }

    /// Returns the greatest load count observed for any partition.
    pub fn max_load_count(&self) -> u64 {
        self.loads.values().map(|load| load.loads).max().unwrap_or_default()
    }

    /// Returns the partition if this identity covers exactly one. An unpartitioned store counts as partition 0.
    pub(crate) fn single_partition(&self) -> Option<u16> {
        let (key, _) = self.single_load()?;
        Some(key.unwrap_or_default())
    }

    fn single_load(&self) -> Option<(&PartitionKey, &Load)> {
        if self.loads.len() == 1 { self.loads.first_key_value() } else { None }
    }

    /// Returns the load for the `Ratified-Known` header of a request to `partition`, if its nonce is known.
    pub(crate) fn known_store_for(&self, partition: PartitionKey) -> Option<KnownStore> {
        let (key, load) = match partition {
            // After a migration, the load of the unpartitioned store stands in until the partition has responded.
            Some(_) => self.loads.get_key_value(&partition).or_else(|| self.loads.get_key_value(&None))?,
            // The request's partition is not known, so there must be only one load to choose from.
            None => self.single_load()?,
        };
        self.to_known_store(*key, load)
    }

    pub(crate) fn known_loads(&self) -> impl Iterator<Item = KnownStore> + '_ {
        self.loads.iter().filter_map(|(key, load)| self.to_known_store(*key, load))
    }

    fn to_known_store(&self, key: PartitionKey, load: &Load) -> Option<KnownStore> {
        let store = match key {
            None => StoreId::new(self.cluster_id, load.loads),
            Some(partition) => StoreId::partitioned(self.cluster_id, BTreeMap::from([(partition, load.loads)])).ok()?,
        };
        Some(KnownStore { store, nonce: load.nonce? })
    }

    /// Returns whether this identity covers the partition of `known`. An unpartitioned store on either side matches.
    pub(crate) fn includes_partition_of(&self, known: &KnownStore) -> bool {
        let is_covered =
            |key: PartitionKey| key.is_none() || self.loads.contains_key(&key) || self.loads.contains_key(&None);
        known.store.parts().all(|(key, _)| is_covered(key))
    }

    /// Returns whether `later` cannot be a later state of this store, because it is another store or was rolled back.
    pub(crate) fn is_invalid_successor(&self, later: &Self) -> bool {
        self.cluster_id != later.cluster_id
            || later.loads.iter().any(|(key, load)| match (key, self.loads.get(key)) {
                (_, Some(known)) => load.loads < known.loads || load.has_conflicting_nonce(known),
                // A new partition. If the store was migrated to a cluster, it must exceed the unpartitioned count.
                (Some(_), None) => self.loads.get(&None).is_some_and(|unpartitioned| load.loads <= unpartitioned.loads),
                // The store was migrated to a single node, and must exceed the count of every partition.
                (None, None) => self.loads.values().any(|known| load.loads <= known.loads),
            })
    }

    /// Returns whether the two cannot be the same store, whichever was observed first: their cluster ids differ, or one
    /// load has two different nonces.
    pub(crate) fn conflicts_with(&self, other: &Self) -> bool {
        let has_conflict = |(key, load): (&PartitionKey, &Load)| {
            self.loads.get(key).is_some_and(|known| load.has_conflicting_nonce(known))
        };
        self.cluster_id != other.cluster_id || other.loads.iter().any(has_conflict)
    }

    /// Keeps the newer load of each partition, and fills in missing nonces.
    pub(crate) fn merge(&mut self, other: &Self) {
        for (key, load) in &other.loads {
            let known = self.loads.entry(*key).or_insert(*load);
            if known.loads < load.loads || (known.loads == load.loads && known.nonce.is_none()) {
                *known = *load;
            }
        }
        // Partition counts that do not exceed the unpartitioned count predate a migration to a single node.
        if let Some(unpartitioned) = self.loads.get(&None).copied() {
            self.loads.retain(|key, load| key.is_none() || load.loads > unpartitioned.loads);
        }
    }
}

impl Load {
    fn has_conflicting_nonce(&self, other: &Self) -> bool {
        self.loads == other.loads && self.nonce.zip(other.nonce).is_some_and(|(ours, theirs)| ours != theirs)
    }
}

impl From<StoreId> for StoreIdentity {
    fn from(id: StoreId) -> Self {
        Self::from_headers(&id, None)
    }
}

impl From<KnownStore> for StoreIdentity {
    fn from(known: KnownStore) -> Self {
        Self::from_headers(&known.store, Some(known.nonce))
    }
}

impl FromStr for StoreIdentity {
    type Err = IdError;
    fn from_str(text: &str) -> Result<Self, IdError> {
        let (cluster_id, entries) = text.split_once('.').ok_or(IdError::StoreId)?;
        let mut identity: Option<Self> = None;
        for entry in entries.split(',') {
            // With the cluster id in front, an entry is a `KnownStore` if it has a nonce, and otherwise a `StoreId`.
            let entry = format!("{cluster_id}.{entry}");
            let parsed = match entry.parse::<KnownStore>() {
                Ok(with_nonce) => Self::from(with_nonce),
                Err(_) => Self::from(entry.parse::<StoreId>()?),
            };
            match &mut identity {
                Some(identity) => identity.loads.extend(parsed.loads),
                None => identity = Some(parsed),
            }
        }
        // Only the canonical form is valid: each partition once, in ascending order.
        identity.filter(|identity| identity.to_string() == text).ok_or(IdError::StoreId)
    }
}

impl fmt::Display for StoreIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.cluster_id.hyphenated())?;
        for (index, (key, load)) in self.loads.iter().enumerate() {
            f.write_str(if index == 0 { "." } else { "," })?;
            if let Some(partition) = key {
                write!(f, "{partition}:")?;
            }
            write!(f, "{}", load.loads)?;
            if let Some(nonce) = load.nonce {
                write!(f, ".{nonce}")?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: &str = "0190f2c4-7a61-4c3e-9d0a-0d0f6b1c2e01";
    const NONCE: &str = "6ba7b8109dad41d180b400c04fd430c8";

    /// Parses the text after the cluster id, in which `N` stands for a nonce.
    fn identity(parts: &str) -> StoreIdentity {
        format!("{CLUSTER}.{}", parts.replace('N', NONCE)).parse().unwrap()
    }

    #[test]
    fn only_the_canonical_text_form_parses_and_round_trips() {
        for parts in ["5", "5.N", "3:5", "3:5.N", "0:5.N,3:7", "0:5,3:7.N,63:1.N", "5.N,0:6.N"] {
            let text = format!("{CLUSTER}.{}", parts.replace('N', NONCE));
            assert_eq!(text.parse::<StoreIdentity>().unwrap().to_string(), text);
        }
        for invalid in ["", "5,", "5,6", "0:5,5", "3:5,0:5", "0:5,0:5", "0:5.N.N", "64:5", "0:05", "N", "0:5.n"] {
            let text = format!("{CLUSTER}.{}", invalid.replace('N', NONCE));
            assert!(text.parse::<StoreIdentity>().is_err(), "{text}");
        }
        assert!("5".parse::<StoreIdentity>().is_err());
    }

    #[test]
    fn known_store_header_has_the_load_of_the_requested_partition() {
        let header = |parts: &str, partition| {
            identity(parts).known_store_for(partition).map(|known| StoreIdentity::from(known).to_string())
        };
        let expected = |parts: &str| Some(identity(parts).to_string());
        assert_eq!(header("0:5.N,3:7.N", Some(3)), expected("3:7.N"));
        assert_eq!(header("0:5.N,3:7.N", Some(4)), None);
        assert_eq!(header("0:5.N,3:7.N", None), None, "the request may go to either partition");
        assert_eq!(header("3:7.N", None), expected("3:7.N"));
        assert_eq!(header("3:7", Some(3)), None, "the header needs a nonce");
        assert_eq!(header("5.N,3:7.N", Some(0)), expected("5.N"), "the load from before the migration stands in");
    }

    #[test]
    fn identity_of_one_partition_does_not_cover_another() {
        let known: KnownStore = format!("{CLUSTER}.3:5.{NONCE}").parse().unwrap();
        for (observed, covers) in [("3:9", true), ("0:9,3:9", true), ("9", true), ("0:9", false)] {
            assert_eq!(identity(observed).includes_partition_of(&known), covers, "{observed}");
        }
    }
}
