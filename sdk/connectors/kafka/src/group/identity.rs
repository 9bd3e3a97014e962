//! Keeps a consumer group to one job: one coordinator store and one destination. Two jobs in one group would each get
//! only some of the partitions.
//!
//! Members advertise both as *tags* in their `client.id`. The group's offsets carry them too, for a stopped job.

use std::{collections::BTreeSet, fmt, time::UNIX_EPOCH};

use crate::{
    failure::shown,
    members::GroupMember,
    source::offsets::{GroupOffset, group_stamp},
};

const TAG: &str = " ratified-job-1 ";
/// Precedes [`TAG`], where earlier releases ignore it.
const ID_TAG: &str = " ratified-destination-1 ";
/// Precedes [`ID_TAG`].
const TARGETS_TAG: &str = " ratified-targets-1 ";
/// Every request carries the `client.id`.
const MAX_TARGETS: usize = 256;
const DESTINATION_CHARS: usize = 160;
/// The default `client.id`, which members of earlier releases use without a tag.
const UNTAGGED: &str = "ratified";

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Identity {
    /// Whether the job has no commits, and its start in milliseconds. If two jobs join at once, the lower rank stays.
    rank: (bool, u128),
    store: String,
    checksum: u32,
    destination: String,
    /// The checksum of the destination's id, which is the same under all its addresses.
    id: Option<u32>,
    /// The same for each table or topic. With only one, that is `id`.
    targets: BTreeSet<u32>,
}

impl Identity {
    pub(super) fn new(store: String, destination: &str, has_committed: bool) -> Self {
        let printable = destination.chars().filter(|char| !char.is_control());
        Self {
            rank: (!has_committed, UNIX_EPOCH.elapsed().unwrap_or_default().as_millis()),
            store,
            checksum: crc32fast::hash(destination.as_bytes()),
            destination: printable.take(DESTINATION_CHARS).collect(),
            id: None,
            targets: BTreeSet::new(),
        }
    }

    pub(super) fn with_id(self, destination_id: Option<&str>) -> Self {
        Self { id: destination_id.map(|id| crc32fast::hash(id.as_bytes())), ..self }
    }

    pub(super) fn with_targets(self, target_ids: &[String]) -> Self {
        Self { targets: target_ids.iter().map(|id| crc32fast::hash(id.as_bytes())).collect(), ..self }
    }

    pub(super) fn client_id(&self, configured: &str) -> String {
        let Self { rank: (is_new, since_ms), store, checksum, destination, id, targets } = self;
        let mut tags = String::new();
        if (2..=MAX_TARGETS).contains(&targets.len()) {
            tags += TARGETS_TAG;
            tags += &Vec::from_iter(targets.iter().map(u32::to_string)).join(",");
        }
        if let Some(id) = id {
            tags += &format!("{ID_TAG}{id}");
        }
        format!("{configured}{tags}{TAG}{is_new} {since_ms} {store} {checksum} {destination}")
    }

    fn of(member: &GroupMember) -> Option<Self> {
        let (tags, fields) = member.client_id.split_once(TAG)?;
        let (tags, id) = tags.rsplit_once(ID_TAG).unwrap_or_default();
        let targets = tags.rsplit_once(TARGETS_TAG).map_or(id, |(_, targets)| targets);
        let mut fields = fields.splitn(5, ' ');
        Some(Self {
            rank: (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?),
            store: fields.next()?.to_owned(),
            checksum: fields.next()?.parse().ok()?,
            destination: fields.next()?.to_owned(),
            id: id.parse().ok(),
            targets: targets.split(',').filter_map(|target| target.parse().ok()).collect(),
        })
    }

    fn is_same_job(&self, other: &Self) -> bool {
        let is_same_destination = self.checksum == other.checksum || (self.id.is_some() && self.id == other.id);
        self.store == other.store && (is_same_destination || self.extends(other) || other.extends(self))
    }

    /// Whether this job writes all the tables or topics of the other, as it does after a deploy has added one.
    fn extends(&self, other: &Self) -> bool {
        !other.targets.is_empty() && self.targets.is_superset(&other.targets)
    }

    pub(super) fn stamp(&self) -> String {
        group_stamp(&self.store, &self.destination)
    }

    /// Before joining, any other job in the group is a conflict.
    pub(super) fn check_joining(&self, group: &str, members: &[GroupMember]) -> Result<(), String> {
        match tagged(members).find(|(other, _)| !self.is_same_job(other)) {
            Some((other, host)) => Err(self.conflict(group, &other, host)),
            None => Ok(()),
        }
    }

    /// After joining, only the job with the best rank stays.
    pub(super) fn check_joined(&self, group: &str, members: &[GroupMember]) -> Result<(), String> {
        match tagged(members).min() {
            Some((other, host)) if other < *self && !self.is_same_job(&other) => {
                Err(self.conflict(group, &other, host))
            }
            _ => Ok(()),
        }
    }

    /// A job may change its destination between runs, but not its store.
    pub(super) fn check_offset(&self, group: &str, offset: &GroupOffset) -> Result<(), String> {
        match offset.writer() {
            Some((store, destination)) if store != self.store => Err(format!(
                "the consumer group {group} belongs to a job with coordinator store {store} and destination \
                 {destination}, and this one has {self}. If that is another job, give this one another name. Otherwise \
                 check the coordinator's URL. If its store was lost, use `seek --to destination`. To take the group \
                 over with this job's own positions, use `seek --to committed`",
                store = shown(store),
                destination = shown(destination)
            )),
            _ => Ok(()),
        }
    }

    fn conflict(&self, group: &str, other: &Self, host: &str) -> String {
        format!(
            "the consumer group {group} is in use by a job on {host} with {other}, and this one has {self}. Give this \
             job another name. To change the destination, stop all copies first; a killed copy leaves after its \
             session.timeout.ms"
        )
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "coordinator store {} and destination {}", shown(&self.store), shown(&self.destination))
    }
}

fn tagged(members: &[GroupMember]) -> impl Iterator<Item = (Identity, &str)> {
    members.iter().filter_map(|member| Some((Identity::of(member)?, member.host.as_str())))
}

pub(super) fn is_tagged(member: &GroupMember) -> bool {
    Identity::of(member).is_some()
}

/// The members that hold partitions and are not Ratified jobs.
pub(super) fn foreign(members: &[GroupMember]) -> Vec<&GroupMember> {
    let is_foreign = |member: &GroupMember| member.client_id != UNTAGGED && !is_tagged(member);
    members.iter().filter(|member| member.partitions > 0 && is_foreign(member)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(store: &str, destination: &str, has_committed: bool, since_ms: u128) -> Identity {
        Identity { rank: (!has_committed, since_ms), ..Identity::new(store.to_owned(), destination, has_committed) }
    }

    fn member(client_id: String) -> GroupMember {
        GroupMember { client_id, host: "h".to_owned(), partitions: 1 }
    }

    #[test]
    fn of_two_jobs_that_join_together_all_copies_of_exactly_one_stay() {
        for (jobs, staying) in [
            (
                [job("A", "table t", false, 1), job("B", "table t", false, 2), job("A", "table t", false, 3)],
                [true, false, true],
            ),
            (
                [job("A", "table t", false, 1), job("A", "table u", true, 2), job("A", "table t", false, 3)],
                [false, true, false],
            ),
            ([job("B", "", false, 1), job("A", "", false, 1), job("A", "", false, 1)], [false, true, true]),
        ] {
            let members = jobs.each_ref().map(|job| member(job.client_id("my app")));
            assert_eq!(jobs.each_ref().map(|job| job.check_joined("g", &members).is_ok()), staying);
            assert!(jobs.iter().all(|job| job.check_joining("g", &members).is_err()));
        }
    }

    #[test]
    fn one_destination_under_two_addresses_is_one_job() {
        let at = |address, id| job("A", address, true, 1).with_id(id);
        let members = [member(at("t at db-1", Some("t in 7")).client_id("my app"))];
        assert_eq!(at("t at db-2", Some("t in 7")).check_joining("g", &members), Ok(()));
        assert_eq!(at("t at db-1", None).check_joining("g", &members), Ok(()));
        assert!(at("t at db-2", Some("t in 8")).check_joining("g", &members).is_err());
        assert!(at("t at db-2", None).check_joining("g", &[member(at("t at db-1", None).client_id("a"))]).is_err());
    }

    #[test]
    fn a_job_may_gain_or_lose_targets_but_not_replace_one() {
        let to = |targets: &str| {
            let ids = Vec::from_iter(targets.split(' ').map(str::to_owned));
            job("A", targets, true, 1).with_id(Some(targets)).with_targets(&ids)
        };
        for (old, new, joins) in [("t", "t u", true), ("t u", "u", true), ("t u", "t u v", true), ("t u", "t v", false)]
        {
            assert_eq!(to(new).check_joining("g", &[member(to(old).client_id("a"))]).is_ok(), joins, "{old}, {new}");
        }
    }

    #[test]
    fn only_other_programs_that_hold_partitions_are_foreign() {
        let ours = job("A", "t", true, 1);
        let idle = GroupMember { partitions: 0, ..member("idle".to_owned()) };
        let members = [member(ours.client_id(UNTAGGED)), member(UNTAGGED.to_owned()), idle, member("app".to_owned())];
        assert_eq!(foreign(&members), [&members[3]]);
        assert_eq!(ours.check_joining("g", &members), Ok(()));
    }
}
