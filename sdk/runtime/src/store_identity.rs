//! A store as somebody has met it.

use std::{collections::BTreeMap, fmt, str::FromStr};

use ratified_protocol::{IdError, KnownStore, LoadNonce, StoreId};
use uuid::Uuid;

/// A partition of a store; the whole of one that has none.
pub(crate) type PartitionKey = Option<u16>;

/// The store identity that a client has observed: the cluster id, and each partition's load count and nonce.
///
/// The text form is the cluster id, a dot, and a comma-separated `[<partition>:]<loads>[.<nonce>]` per partition. For a
/// single partition this equals the `Ratified-Known` header.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct StoreIdentity {
    cluster_id: Uuid,
    /// Never empty.
    loads: BTreeMap<PartitionKey, Load>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Load {
    loads: u64,
    nonce: Option<LoadNonce>,
}

impl StoreIdentity {
    /// The store that an answer names; a nonce belongs to one load, and is left out where the answer is of several.
    pub(crate) fn from_headers(id: &StoreId, nonce: Option<LoadNonce>) -> Self {
        let nonce = nonce.filter(|_| id.parts().count() == 1);
        let loads = id.parts().map(|(part, loads)| (part, Load { loads, nonce })).collect();
        Self { cluster_id: id.cluster_id(), loads }
    }

    /// The store's identity.
    pub const fn cluster_id(&self) -> Uuid {
        self.cluster_id
    }

    /// The greatest load count observed for any partition.
    pub fn max_load_count(&self) -> u64 {
        self.loads.values().map(|load| load.loads).max().unwrap_or_default()
    }

    /// The only partition it was met as, if it was one; a store that has none counts as its first one.
    pub(crate) fn single_partition(&self) -> Option<u16> {
        let mut parts = self.loads.keys();
        parts.next().map(|part| part.unwrap_or_default()).filter(|_| parts.next().is_none())
    }

    /// What a request about this partition says the caller knows; without one, what is known of the only part. A store
    /// that was moved is known by what it was before, until the partition has answered.
    pub(crate) fn known_store_for(&self, partition: PartitionKey) -> Option<KnownStore> {
        let only = || self.loads.first_key_value().filter(|_| self.loads.len() == 1);
        let of_partition = partition.and_then(|p| self.loads.get_key_value(&Some(p)));
        let whole = || partition.and_then(|_| self.loads.get_key_value(&None));
        let (part, load) = if partition.is_some() { of_partition.or_else(whole)? } else { only()? };
        Some(KnownStore { store: self.partition_store_id(*part, load.loads)?, nonce: load.nonce? })
    }

    /// Every load that it was met with, where its nonce is known.
    pub(crate) fn known_loads(&self) -> impl Iterator<Item = KnownStore> + '_ {
        let of = |(part, load): (&PartitionKey, &Load)| {
            Some(KnownStore { store: self.partition_store_id(*part, load.loads)?, nonce: load.nonce? })
        };
        self.loads.iter().filter_map(of)
    }

    /// The store's id, with the load count of each known partition.
    pub(crate) fn store_id(&self) -> StoreId {
        let partitions = self.loads.iter().filter_map(|(part, load)| Some(((*part)?, load.loads))).collect();
        StoreId::partitioned(self.cluster_id, partitions)
            .unwrap_or_else(|_| StoreId::new(self.cluster_id, self.max_load_count()))
    }

    fn partition_store_id(&self, part: PartitionKey, loads: u64) -> Option<StoreId> {
        match part {
            None => Some(StoreId::new(self.cluster_id, loads)),
            Some(partition) => StoreId::partitioned(self.cluster_id, BTreeMap::from([(partition, loads)])).ok(),
        }
    }

    /// Whether an answer of this store says something about what that one names.
    pub(crate) fn includes_partition_of(&self, known: &KnownStore) -> bool {
        let is_there =
            |part: PartitionKey| part.is_none() || self.loads.contains_key(&part) || self.loads.contains_key(&None);
        known.store.parts().all(|(part, _)| is_there(part))
    }

    /// Whether a store that was this may not answer so later. A whole store that became partitions, or the other way
    /// round, goes on above all that was known.
    pub(crate) fn is_invalid_successor(&self, met: &Self) -> bool {
        self.cluster_id != met.cluster_id
            || met.loads.iter().any(|(part, load)| match (part, self.loads.get(part)) {
                (_, Some(known)) => load.loads < known.loads || load.has_conflicting_nonce(known),
                (Some(_), None) => self.loads.get(&None).is_some_and(|whole| load.loads <= whole.loads),
                (None, None) => self.loads.values().any(|known| load.loads <= known.loads),
            })
    }

    /// Whether one load of the store would have had two nonces.
    pub(crate) fn conflicts_with(&self, met: &Self) -> bool {
        self.cluster_id != met.cluster_id
            || met
                .loads
                .iter()
                .any(|(part, load)| self.loads.get(part).is_some_and(|known| load.has_conflicting_nonce(known)))
    }

    /// The greatest loads of both.
    pub(crate) fn merge(&mut self, met: &Self) {
        for (part, load) in &met.loads {
            let known = self.loads.entry(*part).or_insert(*load);
            if known.loads < load.loads || (known.loads == load.loads && known.nonce.is_none()) {
                *known = *load;
            }
        }
        // What a whole store has outgrown is of no use any longer.
        if let Some(whole) = self.loads.get(&None).copied() {
            self.loads.retain(|part, load| part.is_none() || load.loads > whole.loads);
        }
    }
}

impl Load {
    fn has_conflicting_nonce(&self, known: &Self) -> bool {
        self.loads == known.loads && self.nonce.zip(known.nonce).is_some_and(|(nonce, known)| nonce != known)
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
        let (cluster, parts) = text.split_once('.').ok_or(IdError::StoreId)?;
        let mut met: Option<Self> = None;
        for part in parts.split(',') {
            let part = format!("{cluster}.{part}");
            let part =
                part.parse::<KnownStore>().map(Self::from).or_else(|_| part.parse::<StoreId>().map(Self::from))?;
            match &mut met {
                Some(met) => met.loads.extend(part.loads),
                None => met = Some(part),
            }
        }
        // One spelling: each part once, and in order.
        met.filter(|met| met.to_string() == text).ok_or(IdError::StoreId)
    }
}

impl fmt::Display for StoreIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.cluster_id.hyphenated())?;
        for (index, (part, load)) in self.loads.iter().enumerate() {
            f.write_str(if index == 0 { "." } else { "," })?;
            if let Some(partition) = part {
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

    fn met(parts: &str) -> StoreIdentity {
        format!("{CLUSTER}.{}", parts.replace('N', NONCE)).parse().unwrap()
    }

    #[test]
    fn each_partition_is_written_with_its_loads_and_nonce() {
        for parts in ["5", "5.N", "3:5", "3:5.N", "0:5.N,3:7", "0:5,3:7.N,63:1.N", "5.N,0:6.N"] {
            let text = format!("{CLUSTER}.{}", parts.replace('N', NONCE));
            assert_eq!(text.parse::<StoreIdentity>().unwrap().to_string(), text);
        }
        for wrong in ["", "5,", "5,6", "0:5,5", "3:5,0:5", "0:5,0:5", "0:5.N.N", "64:5", "0:05", "N", "0:5.n"] {
            let text = format!("{CLUSTER}.{}", wrong.replace('N', NONCE));
            assert!(text.parse::<StoreIdentity>().is_err(), "{text}");
        }
        assert!("5".parse::<StoreIdentity>().is_err());
    }

    #[test]
    fn a_request_says_what_is_known_of_the_partition_it_is_about() {
        let known = |parts: &str, partition| {
            met(parts).known_store_for(partition).map(|known| StoreIdentity::from(known).to_string())
        };
        let says = |parts: &str| Some(met(parts).to_string());
        assert_eq!(known("0:5.N,3:7.N", Some(3)), says("3:7.N"));
        assert_eq!(known("0:5.N,3:7.N", Some(4)), None);
        assert_eq!(known("0:5.N,3:7.N", None), None, "it may be about any of them");
        assert_eq!(known("3:7.N", None), says("3:7.N"));
        assert_eq!(known("3:7", Some(3)), None, "a load without its nonce says nothing");
        assert_eq!(known("5.N,3:7.N", Some(0)), says("5.N"), "what it was before it was moved");
    }

    #[test]
    fn an_answer_of_one_partition_is_no_word_about_another() {
        let known: KnownStore = format!("{CLUSTER}.3:5.{NONCE}").parse().unwrap();
        for (answered, covers) in [("3:9", true), ("0:9,3:9", true), ("9", true), ("0:9", false)] {
            assert_eq!(met(answered).includes_partition_of(&known), covers, "{answered}");
        }
    }
}
