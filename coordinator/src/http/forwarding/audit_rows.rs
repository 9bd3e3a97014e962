//! Merges the audit records of all partitions into one row per operator action.
//!
//! A cluster's data is divided into partitions, each with its own audit log. Most operator actions concern one
//! partition. The exceptions are retiring and reinstating a *participant*, a service that applies transactions'
//! outcomes. It may take part in transactions of any partition, so such an action is sent to all of them. Each
//! partition records it, and this file calls those records the *copies* of the action.
//!
//! Stored records carry no action id, so copies are recognized by their content and time. A record is never dropped:
//! one that cannot be merged gets its own row.

use std::collections::BTreeMap;

use ratified_cluster::{partition::Partition, routing::merge_by_rank};
use ratified_protocol::{AuditItem, ParticipantName, WallTime};

/// How far apart the copies of one action may be. Covers a retry across a failover, and clock skew.
const MAX_COPY_DISTANCE_MS: u64 = 60_000;

/// For how long a forward read holds back an action that only some partitions have recorded, so that the others can
/// record it too. Until then, the action is *unsettled*.
const SETTLE_MS: u64 = 2_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Direction {
    Forward { now: WallTime },
    Backward,
}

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
    // Choose where the page ends. The caller resumes from one position per partition, so a page cannot skip a record.
    //
    // That matters if partitions record actions in different orders. Say one has A then B, and another B then A. A page
    // with only A cannot reach the second copy of A, which would appear later as a row of its own. A would be *split*.
    // So pick the longest page that splits no action. If there is none, take the longest and accept the split.
    let max_rows = actions.list.len();
    let row_count = (1..=max_rows).rev().find(|rows| actions.can_end_page_after(*rows)).unwrap_or(max_rows);
    let mut page = actions.to_page(row_count);
    if direction == Direction::Backward {
        page.rows.reverse();
    }
    page
}

/// One operator action, which becomes one row.
struct Action<'a> {
    /// The action's records in reading order, at most one from each partition.
    copies: Vec<&'a AuditItem>,
}

struct GroupedRecord<'a> {
    record: &'a AuditItem,
    /// The action's position in [`Actions::list`]. `None` if the list was full, so the action is left to a later page.
    action_index: Option<usize>,
}

impl GroupedRecord<'_> {
    /// Returns the record's row on a page of the first `row_count` actions, or `None` if it is beyond that page.
    fn row_on_page(&self, row_count: usize) -> Option<usize> {
        self.action_index.filter(|index| *index < row_count)
    }
}

#[derive(Default)]
struct Actions<'a> {
    /// The actions, in the reading order of their first records.
    list: Vec<Action<'a>>,
    /// The positions in `list` of the actions on each participant.
    indexes_by_participant: BTreeMap<&'a ParticipantName, Vec<usize>>,
    /// All records of each partition, in reading order.
    records_by_partition: BTreeMap<u16, Vec<GroupedRecord<'a>>>,
}

impl<'a> Actions<'a> {
    /// Groups `records` by action, and lists the first `max_actions` actions.
    fn group(records: &'a [AuditItem], max_actions: usize) -> Self {
        let mut actions = Self::default();
        for record in records {
            let mut action_index = actions.add_to_existing_action(record);
            if action_index.is_none() && actions.list.len() < max_actions {
                action_index = Some(actions.start_action(record));
            }
            let partition = record.partition.unwrap_or_default();
            actions.records_by_partition.entry(partition).or_default().push(GroupedRecord { record, action_index });
        }
        actions
    }

    /// If `record` is a copy of a listed action, adds it to that action and returns the action's index.
    fn add_to_existing_action(&mut self, record: &'a AuditItem) -> Option<usize> {
        // Only an action on a participant has copies, and they all name that participant.
        let participant = record.subject.participant.as_ref()?;
        for &index in self.indexes_by_participant.get(participant)? {
            let action = self.list.get_mut(index)?;
            if is_copy(record, &action.copies) {
                action.copies.push(record);
                return Some(index);
            }
        }
        None
    }

    /// Lists a new action whose first copy is `record`, and returns its index.
    fn start_action(&mut self, record: &'a AuditItem) -> usize {
        let index = self.list.len();
        self.list.push(Action { copies: vec![record] });
        if let Some(participant) = &record.subject.participant {
            self.indexes_by_participant.entry(participant).or_default().push(index);
        }
        index
    }

    /// Drops the first action that may still be reaching partitions, and all after it. The next read returns them.
    fn drop_unsettled(&mut self, partition_count: usize, now: WallTime) {
        let is_recent =
            |copy: &&AuditItem| copy.subject.participant.is_some() && distance_ms(copy.time, now) < SETTLE_MS;
        let is_unsettled =
            |action: &Action<'_>| action.copies.len() < partition_count && action.copies.iter().any(is_recent);
        if let Some(first) = self.list.iter().position(is_unsettled) {
            self.list.truncate(first);
        }
    }

    /// Returns whether a page of the first `row_count` actions reaches every copy of those actions.
    fn can_end_page_after(&self, row_count: usize) -> bool {
        let is_on_page = |grouped: &&GroupedRecord<'_>| grouped.row_on_page(row_count).is_some();
        for records in self.records_by_partition.values() {
            // The page stops reading a partition at the first record that belongs to a later page.
            let mut unread = records.iter().skip_while(is_on_page);
            if unread.any(|grouped| is_on_page(&grouped)) {
                return false;
            }
        }
        true
    }

    /// Builds a page of the first `row_count` actions. Each partition is read up to its first record of a later action.
    fn to_page(&self, row_count: usize) -> Page {
        let mut rows = BTreeMap::new();
        let mut unread = BTreeMap::new();
        for (&partition, records) in &self.records_by_partition {
            for grouped in records {
                let record = grouped.record;
                let Some(row_index) = grouped.row_on_page(row_count) else {
                    unread.insert(partition, record.number);
                    break;
                };
                rows.entry(row_index).and_modify(|row| merge_into_row(row, record)).or_insert_with(|| record.clone());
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
    // `by` is the operator: the credential's `name`, and the `actor` name that they typed.
    let is_same_action = |first: &&AuditItem| {
        (&first.action, &first.reason) == (&record.action, &record.reason)
            && (&first.by.name, &first.by.actor) == (&record.by.name, &record.by.actor)
            && distance_ms(first.time, record.time) <= MAX_COPY_DISTANCE_MS
    };
    copies.first().is_some_and(is_same_action) && copies.iter().all(|copy| copy.partition != record.partition)
}

/// Adds another copy of an action to its row. `affected` counts the transactions that the action changed.
fn merge_into_row(row: &mut AuditItem, copy: &AuditItem) {
    row.affected += copy.affected;
    row.time = row.time.min(copy.time);
    // Copies can differ in the operator's address. A forwarded copy has the forwarding coordinator's address, unless
    // the `peers` setting trusts that coordinator to pass on the operator's. Nothing marks which address is the
    // operator's, so the row lists all of them.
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
