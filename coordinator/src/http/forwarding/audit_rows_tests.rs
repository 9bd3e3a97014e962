//! Tests of merging the partitions' audit records into pages.
//!
//! Each partition of a cluster has its own log of operator actions. Retiring or reinstating a participant (a service
//! that applies transactions' outcomes) leaves one record in each log, and the merged log should show them as one row.
//!
//! The tests compare the number of records that were merged into each row. For example, `[2, 2]` means two rows of two
//! records each. Merging adds up the field `affected`, so every record here has `affected = 1`.

use ratified_cluster::partition::Partitions;
use ratified_protocol::{OperatorActionKind, SubjectState};

use super::*;

type Log = BTreeMap<Partition, Vec<AuditItem>>;

/// Reads from oldest to newest. `now` is in milliseconds, like the records' times.
fn forward(now: u64) -> Direction {
    Direction::Forward { now: WallTime::from_unix_millis(now) }
}

/// Builds one log per partition, with records numbered from 1. `(5, "p")` means that participant `p` was retired at 5
/// ms, and `(5, "+p")` that it was reinstated then.
fn log(partitions: &[&[(u64, &str)]]) -> Log {
    let record = |(number, &(time, name)): (u64, &(u64, &str))| {
        let kind = if name.starts_with('+') { OperatorActionKind::Reinstate } else { OperatorActionKind::Retire };
        let mut record =
            AuditItem::new(number, WallTime::from_unix_millis(time), kind, SubjectState::Active, SubjectState::Retired);
        record.subject.participant = name.trim_start_matches('+').parse().ok();
        record.affected = 1;
        record
    };
    Partitions::MAX.all().zip(partitions.iter().map(|records| (1..).zip(*records).map(record).collect())).collect()
}

/// Reads the whole log page by page. Returns how many records were merged into each row.
fn read_all_pages(mut log: Log, size: usize, direction: Direction) -> Vec<u64> {
    let mut rows = Vec::new();
    loop {
        let page = merge_page(log.clone(), size, direction);
        assert!((1..=size).contains(&page.rows.len()), "{page:?}");
        rows.extend(page.rows.iter().map(|row| row.affected));
        if page.unread.is_empty() {
            return rows;
        }
        // Keep only the records that the page did not cover. `next` is the number of the first of them.
        for (partition, records) in &mut log {
            let next = page.unread.get(&partition.number());
            records.retain(|record| {
                next.is_some_and(|next| match direction {
                    Direction::Forward { .. } => record.number >= *next,
                    Direction::Backward => record.number <= *next,
                })
            });
        }
    }
}

#[test]
fn repeated_actions_are_one_row_each_despite_clock_skew() {
    // Retire, reinstate and retire again. The second partition's clock is 900 ms ahead.
    let log = log(&[&[(1, "p"), (2, "+p"), (3, "p")], &[(901, "p"), (902, "+p"), (903, "p")]]);
    for size in 1..=4 {
        for direction in [forward(0), Direction::Backward] {
            assert_eq!(read_all_pages(log.clone(), size, direction), [2, 2, 2], "{size} {direction:?}");
        }
    }
}

#[test]
fn overlapping_actions_stay_on_one_page_if_they_fit_and_no_record_is_lost_otherwise() {
    // The two partitions record `b` and `c` in opposite orders.
    let log = log(&[&[(1, "a"), (2, "b"), (5, "c"), (6, "d")], &[(1, "a"), (3, "c"), (4, "b"), (6, "d")]]);
    for direction in [forward(u64::from(u32::MAX)), Direction::Backward] {
        // With two rows per page, `b` and `c` share a page, and each of the four actions is one complete row.
        assert_eq!(read_all_pages(log.clone(), 2, direction), [2; 4]);
        // With one row per page, an action is split into two rows, but all eight records still appear.
        assert_eq!(read_all_pages(log.clone(), 1, direction).iter().sum::<u64>(), 8);
    }
}

#[test]
fn records_of_another_operator_reason_or_time_are_not_merged() {
    let changes: [fn(&mut AuditItem); 4] = [
        |record| record.by.name = Some("other".to_owned()),
        |record| record.by.actor = Some("other".to_owned()),
        |record| record.reason = Some("other".to_owned()),
        |record| record.time = WallTime::from_unix_millis(MAX_COPY_DISTANCE_MS + 1),
    ];
    for change in changes {
        let mut log = log(&[&[(0, "p")], &[(0, "p")]]);
        // Change one of the two otherwise equal records.
        log.values_mut().flatten().take(1).for_each(change);
        assert_eq!(read_all_pages(log, 9, Direction::Backward), [1, 1]);
    }
}

#[test]
fn partially_recorded_action_is_listed_after_the_settle_time() {
    let log = log(&[&[], &[(0, "p")]]);
    // Only partition 1 has recorded the action so far. The early page holds it back, so record 1 of partition 1 is
    // unread. The page size of 9 is simply more than enough.
    let early = merge_page(log.clone(), 9, forward(SETTLE_MS - 1));
    assert_eq!((early.rows, early.unread), (vec![], [(1, 1)].into()));
    assert_eq!(read_all_pages(log, 9, forward(SETTLE_MS)), [1]);
}
