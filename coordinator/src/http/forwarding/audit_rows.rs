//! Merges the audit records of all partitions into one row per operator action.
//!
//! Retiring or reinstating a participant leaves a record, or copy, in every partition. Stored records carry no action
//! id, so copies are recognized by their content and time. A record is never dropped: one that cannot be merged gets
//! its own row.
//!
//! A *participant* is a service that applies transactions' outcomes. It can be enlisted in any partition (a share of
//! the cluster's clients, with its own audit log), which is why an action on it is sent to all of them.

use std::collections::BTreeMap;

use ratified_cluster::{Partition, routing::merge_by_rank};
use ratified_protocol::{AuditItem, WallTime};

/// How far apart the copies of one action may be. Covers a retry across a failover, and clock skew.
const MAX_COPY_DISTANCE_MS: u64 = 60_000;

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
    let partition_count = records.len();
    for (partition, records) in &mut records {
        for record in records {
            record.partition = Some(partition.number());
        }
    }
    // Interleave the partitions' records by time, keeping the order within each partition.
    let mut records = merge_by_rank(records);
    if direction == Direction::Backward {
        records.reverse();
    }
    let mut actions = Actions::group(&records, size);
    if let Direction::Forward { now } = direction {
        actions.drop_unsettled(partition_count, now);
    }
    // The reader keeps one position per partition, so the page must take each partition's records without leaving any
    // out. Partitions can record actions in different orders: say one has A then B, and another B then A. A page with
    // only A cannot reach the second copy of A, which would appear later as a row of its own. A would be *split*. So
    // pick the longest page that splits no action. If there is none, take the longest and accept the split.
    let max_count = actions.copies.len();
    let count = (1..=max_count).rev().find(|count| !actions.is_split_at(*count)).unwrap_or(max_count);
    let mut page = actions.to_page(count);
    if direction == Direction::Backward {
        page.rows.reverse();
    }
    page
}

/// Records grouped by the operator action that they belong to.
struct Actions<'a> {
    /// The records of each action, in reading order.
    copies: Vec<Vec<&'a AuditItem>>,
    /// Each partition's records in reading order, with the index of their action.
    by_partition: BTreeMap<u16, Vec<(usize, &'a AuditItem)>>,
}

impl<'a> Actions<'a> {
    /// Groups `records` into the first `limit` actions. Records of later actions get the index `limit`.
    fn group(records: &'a [AuditItem], limit: usize) -> Self {
        let mut actions = Self { copies: Vec::new(), by_partition: BTreeMap::new() };
        let mut by_participant: BTreeMap<_, Vec<usize>> = BTreeMap::new();
        for record in records {
            // Only an action on a participant has copies, and they all name that participant.
            let candidates = record.subject.participant.as_ref().map(|name| by_participant.entry(name).or_default());
            let matches = |index: &usize| actions.copies.get(*index).is_some_and(|copies| is_copy(record, copies));
            let existing = candidates.as_ref().and_then(|candidates| candidates.iter().copied().find(matches));
            // A record that is no copy of a known action starts a new one, unless there are already `limit` actions.
            let index = existing.unwrap_or(actions.copies.len());
            if let Some(copies) = actions.copies.get_mut(index) {
                copies.push(record);
            } else if index < limit {
                actions.copies.push(vec![record]);
                if let Some(candidates) = candidates {
                    candidates.push(index);
                }
            }
            actions.by_partition.entry(record.partition.unwrap_or_default()).or_default().push((index, record));
        }
        actions
    }

    /// Drops the first action that may still be reaching partitions, and all after it. The next read returns them.
    fn drop_unsettled(&mut self, partition_count: usize, now: WallTime) {
        let is_recent =
            |copy: &&AuditItem| copy.subject.participant.is_some() && distance_ms(copy.time, now) < SETTLE_MS;
        let is_unsettled = |copies: &Vec<&AuditItem>| copies.len() < partition_count && copies.iter().any(is_recent);
        if let Some(first) = self.copies.iter().position(is_unsettled) {
            self.copies.truncate(first);
        }
    }

    /// Returns whether some partition has a record of the first `count` actions after a record of a later action.
    fn is_split_at(&self, count: usize) -> bool {
        // The key is `false` for a record on the page and `true` for one beyond it. Sorted keys mean that all records
        // on the page come first.
        self.by_partition.values().any(|records| !records.is_sorted_by_key(|(index, _)| *index >= count))
    }

    /// Builds the rows of the first `count` actions. Each partition is read up to its first record of a later action.
    fn to_page(&self, count: usize) -> Page {
        let mut rows = BTreeMap::new();
        let mut unread = BTreeMap::new();
        for (&partition, records) in &self.by_partition {
            for &(index, record) in records {
                if index >= count {
                    unread.insert(partition, record.number);
                    break;
                }
                rows.entry(index).and_modify(|row| merge_into_row(row, record)).or_insert_with(|| record.clone());
            }
        }
        Page { rows: rows.into_values().collect(), unread }
    }
}

fn distance_ms(one: WallTime, other: WallTime) -> u64 {
    one.as_unix_millis().abs_diff(other.as_unix_millis())
}

/// Returns whether `record` is another copy of the action in `copies`, which concerns the same participant. A partition
/// has at most one copy of an action.
fn is_copy(record: &AuditItem, copies: &[&AuditItem]) -> bool {
    // `act` is the kind of action. `by` is the operator: the credential's `name`, and the `actor` name that they typed.
    let is_same_action = |first: &&AuditItem| {
        (&first.act, &first.reason) == (&record.act, &record.reason)
            && (&first.by.name, &first.by.actor) == (&record.by.name, &record.by.actor)
            && distance_ms(first.time, record.time) <= MAX_COPY_DISTANCE_MS
    };
    copies.first().is_some_and(is_same_action) && copies.iter().all(|copy| copy.partition != record.partition)
}

fn merge_into_row(row: &mut AuditItem, copy: &AuditItem) {
    row.affected += copy.affected;
    row.time = row.time.min(copy.time);
    // Without the `peers` setting, a forwarded copy has the forwarding coordinator's address. The caller's own address
    // cannot be identified, so the row lists all of them.
    if let Some(address) = &copy.by.address {
        let addresses = row.by.address.get_or_insert_with(|| address.clone());
        if !addresses.split(", ").any(|known| known == address) {
            *addresses = format!("{addresses}, {address}");
        }
    }
}

#[cfg(test)]
#[path = "audit_rows_tests.rs"]
mod tests;
