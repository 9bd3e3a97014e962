//! Decides whether a commit could also publish the rows of an aborted Kafka transaction.
//!
//! Kafka can miss the end of a transaction in a partition. Those rows stay open, and share the outcome of the
//! producer's next transaction there. So after a fence or an abort, each partition is checked when it has first been
//! written to. Before that, old rows could still be unreplicated and invisible.
//!
//! The partition's last stable offset is where its oldest open transaction starts:
//!
//! | Last stable offset | Meaning | Action |
//! |---|---|---|
//! | At the new rows | Nothing earlier is open | Commit |
//! | At rows of the last commit | Kafka has missed that commit | Commit, because an abort would discard them |
//! | Elsewhere | A missed abort, or another producer's transaction | Abort, and write the rows again |
//! | Elsewhere, after such an abort | Another producer's transaction | Commit |

use std::collections::{BTreeMap, BTreeSet};

use super::{
    delivered::{Partition, Spans},
    outputs::Outputs,
};

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Finding {
    Clear,
    MayHaveAbortedRows(Partition),
    /// This outranks the others, because it is certain.
    HasCommittedRows(Partition),
}

/// What one producer knows of its partitions.
#[derive(Debug, Default)]
pub(super) struct Leftovers {
    clear: BTreeSet<Partition>,
    /// The rows that the last repair has aborted.
    aborted: Spans,
}

impl Leftovers {
    pub(super) fn clear_partitions(&self) -> usize {
        self.clear.len()
    }

    pub(super) fn unchecked(&self, mut written: Spans) -> Spans {
        written.retain(|partition, _| !self.clear.contains(partition));
        written
    }

    /// `stable` has the last stable offsets, listed after the brokers have acknowledged `written`.
    pub(super) fn check(&mut self, written: Spans, stable: &BTreeMap<Partition, i64>, committed: &Outputs) -> Finding {
        let mut finding = Finding::Clear;
        for (partition, rows) in written {
            let stable = stable.get(&partition).copied().unwrap_or(-1);
            // The end of a transaction takes one offset, so rows that directly follow others show that it is missing.
            let is_open = |start: Option<i64>, end: i64| start == Some(stable) || end >= rows.start;
            let is_repaired = self.aborted.get(&partition).is_some_and(|old| !is_open(Some(old.start), old.end));
            if stable >= rows.start || is_repaired {
                self.clear.insert(partition);
            } else if committed.last_rows(&partition).is_some_and(|(start, end)| is_open(start, end)) {
                finding = finding.max(Finding::HasCommittedRows(partition));
            } else {
                finding = finding.max(Finding::MayHaveAbortedRows(partition));
            }
        }
        finding
    }

    /// A repair has aborted these rows. Kafka can miss that abort too, so their partitions are checked again.
    pub(super) fn aborted(&mut self, written: Spans) {
        self.clear.retain(|partition| !written.contains_key(partition));
        self.aborted = written;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn partition() -> Partition {
        ("t".to_owned(), 0)
    }

    fn rows(start: i64) -> Spans {
        [(partition(), start..start + 5)].into()
    }

    /// The last commit has written the offsets 10..15.
    fn check(leftovers: &mut Leftovers, start: i64, stable: i64) -> Finding {
        let committed = serde_json::from_str(r#"{"t":{"id":null,"ends":{"0":15},"starts":{"0":10}}}"#).unwrap();
        leftovers.check(rows(start), &[(partition(), stable)].into(), &committed)
    }

    #[test]
    fn an_earlier_open_transaction_needs_a_repair_unless_it_is_our_commit() {
        for (start, stable, expected) in [
            (30, 30, Finding::Clear),
            (30, 16, Finding::MayHaveAbortedRows(partition())),
            (30, 3, Finding::MayHaveAbortedRows(partition())),
            (30, 10, Finding::HasCommittedRows(partition())),
            (15, 3, Finding::HasCommittedRows(partition())),
        ] {
            let mut leftovers = Leftovers::default();
            assert_eq!(check(&mut leftovers, start, stable), expected, "{start}, {stable}");
            assert_eq!(leftovers.unchecked(rows(40)).is_empty(), expected == Finding::Clear);
        }
    }

    #[test]
    fn one_repair_is_enough_unless_its_abort_is_missed_too() {
        for (start, stable, is_clear) in [(36, 16, true), (35, 16, false), (40, 30, false)] {
            let mut leftovers = Leftovers::default();
            check(&mut leftovers, 30, 30);
            leftovers.aborted(rows(30));
            assert_eq!(leftovers.clear_partitions(), 0);
            assert_eq!(check(&mut leftovers, start, stable) == Finding::Clear, is_clear, "{start}, {stable}");
        }
    }
}
