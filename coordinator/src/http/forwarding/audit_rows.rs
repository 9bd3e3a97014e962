//! Merges the audit records of all partitions into one row per operator action.
//!
//! Every partition records a retire or reinstate. Stored records carry no action id, so copies are recognised by their
//! content and time. A record is never dropped: one that cannot be merged gets its own row.

use std::collections::BTreeMap;

use ratified_cluster::{Partition, routing::merge_by_rank};
use ratified_protocol::{AuditItem, WallTime};

/// How far apart the copies of one action may be. Covers a retry across a failover, and clock skew.
const SAME_ACTION_MS: u64 = 60_000;

/// How long a reader that follows the log waits for an action to reach the remaining partitions.
const SETTLE_MS: u64 = 2_000;

/// The direction in which the log is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Direction {
    Forward { now: WallTime },
    Backward,
}

/// One page of the merged log.
#[derive(Debug)]
pub(super) struct Page {
    /// Oldest first.
    pub(super) rows: Vec<AuditItem>,
    /// For each partition with records beyond this page, the number of the next one in reading order.
    pub(super) unread: BTreeMap<u16, u64>,
}

/// Builds a page of at most `size` rows from each partition's records, which are given oldest first.
pub(super) fn merge_page(mut records: BTreeMap<Partition, Vec<AuditItem>>, size: usize, direction: Direction) -> Page {
    let partitions = records.len();
    for (partition, records) in &mut records {
        records.iter_mut().for_each(|record| record.partition = Some(partition.number()));
    }
    let mut records = merge_by_rank(records);
    if direction == Direction::Backward {
        records.reverse();
    }
    let mut actions = Actions::group(&records, size);
    if let Direction::Forward { now } = direction {
        actions.drop_unsettled(partitions, now);
    }
    // A cursor cannot skip a record, so a page ends where it splits no action. Only a page too small for a run of
    // overlapping actions has no such end.
    let most = actions.copies.len();
    let count = (1..=most).rev().find(|count| !actions.is_split_at(*count)).unwrap_or(most);
    let mut page = actions.take(count);
    if direction == Direction::Backward {
        page.rows.reverse();
    }
    page
}

struct Actions<'a> {
    /// The records of each action, in reading order.
    copies: Vec<Vec<&'a AuditItem>>,
    /// Each partition's records in reading order, with the index of their action.
    partitions: BTreeMap<u16, Vec<(usize, &'a AuditItem)>>,
}

impl<'a> Actions<'a> {
    /// Finds the first `limit` actions. Records of later ones get the index `limit`.
    fn group(records: &'a [AuditItem], limit: usize) -> Self {
        let mut actions = Self { copies: Vec::new(), partitions: BTreeMap::new() };
        let mut by_participant: BTreeMap<_, Vec<usize>> = BTreeMap::new();
        for record in records {
            let candidates = record.subject.participant.as_ref().map(|name| by_participant.entry(name).or_default());
            let matches = |index: &usize| actions.copies.get(*index).is_some_and(|copies| is_copy(record, copies));
            let known = candidates.as_ref().and_then(|candidates| candidates.iter().copied().find(matches));
            let index = known.unwrap_or(actions.copies.len());
            if let Some(copies) = actions.copies.get_mut(index) {
                copies.push(record);
            } else if index < limit {
                actions.copies.push(vec![record]);
                if let Some(candidates) = candidates {
                    candidates.push(index);
                }
            }
            actions.partitions.entry(record.partition.unwrap_or_default()).or_default().push((index, record));
        }
        actions
    }

    /// Leaves an action that is still reaching partitions, and all after it, to the next read.
    fn drop_unsettled(&mut self, partitions: usize, now: WallTime) {
        let is_recent = |copy: &&AuditItem| copy.subject.participant.is_some() && distance(copy.time, now) < SETTLE_MS;
        let is_unsettled = |copies: &Vec<&AuditItem>| copies.len() < partitions && copies.iter().any(is_recent);
        if let Some(first) = self.copies.iter().position(is_unsettled) {
            self.copies.truncate(first);
        }
    }

    fn is_split_at(&self, count: usize) -> bool {
        self.partitions.values().any(|records| !records.is_sorted_by_key(|(index, _)| *index >= count))
    }

    fn take(&self, count: usize) -> Page {
        let (mut rows, mut unread) = (BTreeMap::new(), BTreeMap::new());
        for (&partition, records) in &self.partitions {
            for &(index, record) in records {
                if index >= count {
                    unread.insert(partition, record.number);
                    break;
                }
                rows.entry(index).and_modify(|row| absorb(row, record)).or_insert_with(|| record.clone());
            }
        }
        Page { rows: rows.into_values().collect(), unread }
    }
}

fn distance(one: WallTime, other: WallTime) -> u64 {
    one.as_unix_millis().abs_diff(other.as_unix_millis())
}

/// Whether a record belongs with these, which concern the same participant.
fn is_copy(record: &AuditItem, copies: &[&AuditItem]) -> bool {
    let is_same = |first: &&AuditItem| {
        (&first.act, &first.reason) == (&record.act, &record.reason)
            && (&first.by.name, &first.by.actor) == (&record.by.name, &record.by.actor)
            && distance(first.time, record.time) <= SAME_ACTION_MS
    };
    copies.first().is_some_and(is_same) && copies.iter().all(|copy| copy.partition != record.partition)
}

fn absorb(row: &mut AuditItem, copy: &AuditItem) {
    row.affected += copy.affected;
    row.time = row.time.min(copy.time);
    // Without `peers`, a forwarded copy has the forwarding coordinator's address, and nothing says which is which.
    if let Some(address) = &copy.by.address {
        let all = row.by.address.get_or_insert_with(|| address.clone());
        if !all.split(", ").any(|known| known == address) {
            *all = format!("{all}, {address}");
        }
    }
}

#[cfg(test)]
#[path = "audit_rows_tests.rs"]
mod tests;
