//! Positions of a consumer group's partitions that are committed together.
//!
//! Each partition is a client of the coordinator, and a commit belongs to one client. So for a period, called a *turn*,
//! the client of a *lead* partition commits the offsets of its *followers* with its own. A follower's client names the
//! lead and the turn, and keeps the offset at which the turn began. A partition that is neither is *alone*. The module
//! `group::turns` has the protocol.

use std::{collections::BTreeMap, sync::Arc};

use ratified_runtime::spi::VersionUpTo;
use serde::{Deserialize, Serialize};

use super::{KafkaPosition, Partition, position::Origin};

/// Keeps a lead's position within a transaction's payload.
const MAX_EARLIER_PARTITIONS: usize = 2000;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Sharing {
    /// Orders all positions of one partition. It is a time in milliseconds, unless an earlier turn was greater.
    turn: u64,
    role: Role,
    /// The offsets at which this client stopped leading other partitions, newest first. The destination keeps only a
    /// client's last commit, which must therefore account for all of its output.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    earlier: Vec<Earlier>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Role {
    #[default]
    Alone,
    Lead,
    Follower(Partition),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Earlier {
    turn: u64,
    origin: Origin,
    partitions: BTreeMap<i32, i64>,
}

/// A turn that follows all of these.
pub(crate) fn next_turn(earlier: impl IntoIterator<Item = u64>) -> u64 {
    let now = std::time::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis().try_into().unwrap_or(0));
    earlier.into_iter().map(|turn| turn.saturating_add(1)).fold(now, u64::max)
}

impl KafkaPosition {
    pub(crate) fn turn(&self) -> u64 {
        self.sharing.as_ref().map_or(0, |sharing| sharing.turn)
    }

    pub(crate) fn is_lead(&self) -> bool {
        self.sharing.as_ref().is_some_and(|sharing| sharing.role == Role::Lead)
    }

    pub(crate) fn lead(&self) -> Option<&Partition> {
        match &self.sharing.as_ref()?.role {
            Role::Follower(lead) => Some(lead),
            _ => None,
        }
    }

    /// Whether the offset is valid without another client's position, and no other client depends on it.
    pub(crate) fn is_alone(&self) -> bool {
        !self.is_lead() && self.lead().is_none()
    }

    /// Whether this follower's offset is in `lead`, the position of its lead.
    pub(crate) fn follows(&self, lead: &Self) -> bool {
        self.lead().is_some() && lead.is_lead() && lead.turn() == self.turn()
    }

    /// The partitions that it has offsets for.
    pub(crate) fn held(&self) -> impl Iterator<Item = Partition> {
        self.by_topic().iter().flat_map(|topic| {
            let name: Arc<str> = topic.origin.topic.as_str().into();
            topic.partitions.keys().map(move |number| (name.clone(), *number))
        })
    }

    /// One partition's offset, without the sharing.
    pub(crate) fn part(&self, (topic, number): &Partition) -> Option<Self> {
        self.topic(topic).filter(|topic| topic.offset(*number).is_some()).map(|topic| topic.only(*number))
    }

    /// An earlier release must not resume from a lead or a follower, so those have version 2.
    pub(super) fn with_sharing(mut self, sharing: Option<Arc<Sharing>>) -> Self {
        self.sharing = sharing;
        self.version = VersionUpTo::clamped(if self.is_alone() { 1 } else { 2 });
        self
    }

    /// These offsets with a role, and with the offsets that their client has led before.
    fn in_turn(self, turn: u64, role: Role, earlier: Vec<Earlier>) -> Self {
        self.with_sharing(Some(Arc::new(Sharing { turn, role, earlier })))
    }

    fn earlier(&self) -> Vec<Earlier> {
        self.sharing.as_ref().map(|sharing| sharing.earlier.clone()).unwrap_or_default()
    }

    /// These offsets as the successor of a lead's `own` position.
    pub(crate) fn leading(self, own: Option<&Self>, turn: u64) -> Self {
        let earlier = without(own.map(Self::earlier).unwrap_or_default(), &self);
        self.in_turn(turn, Role::Lead, earlier)
    }

    /// This offset as the successor of a follower's `own` position.
    pub(crate) fn following(self, own: Option<&Self>, lead: Partition, turn: u64) -> Self {
        self.in_turn(turn, Role::Follower(lead), own.map(Self::earlier).unwrap_or_default())
    }

    /// This offset in a new turn, as the successor of `own`. It supersedes all other records of the partition.
    pub(crate) fn succeeding(self, own: Option<&Self>) -> Self {
        let earlier = without(own.map(Self::ever_led).unwrap_or_default(), &self);
        self.in_turn(next_turn(own.map(Self::turn)), Role::Alone, earlier)
    }

    /// The position of `partition`'s client after its turn. `lead` is the position of the client that it follows.
    pub(crate) fn alone(&self, partition: &Partition, lead: Option<&Self>) -> Self {
        if self.is_alone() {
            return self.clone();
        }
        // The lead has the newer offset, unless it is in another turn.
        let from_lead = lead.filter(|lead| self.follows(lead)).and_then(|lead| lead.part(partition));
        let Some(own) = from_lead.or_else(|| self.part(partition)) else { return self.clone() };
        let earlier = without(self.ever_led(), &own);
        own.in_turn(self.turn(), Role::Alone, earlier)
    }

    /// The offsets of the partitions that this client leads or has led, newest first.
    fn ever_led(&self) -> Vec<Earlier> {
        let mut all = Vec::new();
        if self.is_lead() {
            for Self { origin, partitions, .. } in self.by_topic() {
                all.push(Earlier { turn: self.turn(), origin: origin.clone(), partitions: partitions.clone() });
            }
        }
        all.extend(self.earlier());
        let mut count = 0;
        all.retain(|earlier| {
            count += earlier.partitions.len();
            count <= MAX_EARLIER_PARTITIONS
        });
        all
    }

    /// Each partition that this position accounts for, with the turn of its offset.
    pub(crate) fn records(&self) -> Vec<(Partition, u64, Self)> {
        let mut records = Vec::new();
        let mut add = |turn, position: &Self| {
            for partition in position.held() {
                if let Some(part) = position.part(&partition) {
                    records.push((partition, turn, part));
                }
            }
        };
        add(self.turn(), self);
        for Earlier { turn, origin, partitions } in self.earlier() {
            add(turn, &Self { origin, partitions, ..Self::default() });
        }
        records
    }
}

/// Drops the offsets that `newer` supersedes.
fn without(mut earlier: Vec<Earlier>, newer: &KafkaPosition) -> Vec<Earlier> {
    earlier.retain_mut(|Earlier { origin, partitions, .. }| {
        let newer = newer.topic(&origin.topic);
        partitions.retain(|number, _| newer.is_none_or(|newer| newer.offset(*number).is_none()));
        !partitions.is_empty()
    });
    earlier
}

#[cfg(test)]
pub(crate) mod tests {
    use ratified_runtime::job::{decode_position, encode_position};

    use crate::source::position::{KafkaPosition, Origin, Partition, Split};

    pub(crate) fn partition(number: i32) -> Partition {
        ("t".into(), number)
    }

    pub(crate) fn offsets(offsets: &[(i32, i64)]) -> KafkaPosition {
        let origin = Origin { topic: "t".to_owned(), split: Split::SHARED, ..Origin::default() };
        KafkaPosition { origin, partitions: offsets.iter().copied().collect(), ..KafkaPosition::default() }
    }

    #[test]
    fn a_follower_takes_its_leads_offset_only_in_the_same_turn() {
        let follower = offsets(&[(1, 5)]).only(1).following(None, partition(0), 7);
        let lead = |turn| offsets(&[(0, 2), (1, 9)]).leading(None, turn);
        let ended = lead(7).alone(&partition(0), None);
        let found =
            [Some(lead(7)), Some(lead(8)), Some(ended), None].map(|lead| follower.alone(&partition(1), lead.as_ref()));
        assert_eq!(found.each_ref().map(|own| own.offset(1)), [9, 5, 5, 5].map(Some));
        assert!(found.iter().all(|own| own.is_alone() && own.origin.split == Split::only(1)));
    }

    #[test]
    fn a_lead_remembers_each_partition_that_it_has_led_once() {
        let first = offsets(&[(0, 1), (1, 2), (2, 3)]).leading(None, 7).alone(&partition(0), None);
        let following = first.only(0).following(Some(&first), partition(9), 8).alone(&partition(0), None);
        let second = offsets(&[(0, 4), (1, 5)]).leading(Some(&following), 9);
        let records = second.records().into_iter().map(|((_, number), turn, own)| (number, turn, own.offset(number)));
        assert_eq!(Vec::from_iter(records), [(0, 9, Some(4)), (1, 9, Some(5)), (2, 7, Some(3))]);
    }

    #[test]
    fn only_a_position_that_depends_on_another_has_version_2() {
        let lead = offsets(&[(0, 2), (1, 9)]).leading(None, 7);
        let origin = r#""origin":{"topic":"t","topic_id":null,"cluster_id":null,"split":{"number":0,"of":"#;
        let shared = format!("{origin}0}}}}");
        let own = format!("{origin}4294967295}}}}");
        for (position, version, origin, offsets, sharing) in [
            (lead.only(0).following(None, partition(3), 7), 2, &own, r#""0":2"#, r#"{"follower":["t",3]}"#.to_owned()),
            (
                lead.alone(&partition(0), None),
                1,
                &own,
                r#""0":2"#,
                format!(r#""alone","earlier":[{{"turn":7,{shared},"partitions":{{"1":9}}}}]"#),
            ),
            (lead, 2, &shared, r#""0":2,"1":9"#, r#""lead""#.to_owned()),
        ] {
            let json = format!(
                "{{\"version\":{version},{origin},\"partitions\":{{{offsets}}},\"anchors\":{{}},\
                 \"sharing\":{{\"turn\":7,\"role\":{sharing}}},\"schemas\":null}}"
            );
            assert_eq!(serde_json::to_string(&position).unwrap(), json);
            assert_eq!(decode_position(&encode_position(&position).unwrap()), Ok(position));
        }
    }
}
