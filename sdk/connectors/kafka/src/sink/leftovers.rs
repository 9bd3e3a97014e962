//! Decides whether a commit could also publish *leftovers*: the open rows of an aborted Kafka transaction.
//!
//! Kafka can miss the end of a transaction in a partition. Those rows stay open, and share the outcome of the
//! producer's next transaction there. So after a fence or an abort, each partition is checked once the brokers have
//! acknowledged new rows in it. Before that, old rows could still be unreplicated and invisible.
//!
//! The partition's last stable offset is where its oldest open transaction starts:
//!
//! | Last stable offset | Meaning | Action |
//! |---|---|---|
//! | At the new rows | Nothing earlier is open | Commit |
//! | At rows of the last commit | Kafka has missed that commit | Commit them too, as an abort would discard them |
//! | Elsewhere | A missed abort, or another producer's transaction | *Repair*: abort, and write the new rows again |
//! | Elsewhere, after a repair | Another producer's transaction | Commit |

use std::collections::{BTreeMap, BTreeSet};

use super::{
    delivered::{Partition, Spans},
    outputs::Outputs,
};

/// The action for a whole transaction. The greatest finding of its partitions decides, so the variants' order matters.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Finding {
    Clear,
    MayHaveAbortedRows(Partition),
    /// Commit, even if another partition may need a repair: its abort would certainly discard these committed rows.
    HasCommittedRows(Partition),
}

/// What one producer knows of its partitions.
#[derive(Debug, Default)]
pub(super) struct Leftovers {
    /// The partitions that are known to have no leftovers, and are not checked again.
    clear: BTreeSet<Partition>,
    /// The rows that the last repair has aborted.
    aborted: Spans,
}

impl Leftovers {
    /// The number of clear partitions. A direct writer keeps a copy of its rows for a repair until all are clear.
    pub(super) fn clear_partitions(&self) -> usize {
        self.clear.len()
    }

    pub(super) fn unchecked(&self, mut written: Spans) -> Spans {
        written.retain(|partition, _| !self.clear.contains(partition));
        written
    }

    /// Applies the module's table to `written`, the open transaction's rows. `stable` has the last stable offsets,
    /// listed after the brokers acknowledged those rows. `committed` has the offsets of the last commit.
    pub(super) fn check(&mut self, written: Spans, stable: &BTreeMap<Partition, i64>, committed: &Outputs) -> Finding {
        let mut finding = Finding::Clear;
        for (partition, rows) in written {
            // A partition without a listed offset gets -1, which matches no rows and so proves nothing.
            let stable = stable.get(&partition).copied().unwrap_or(-1);
            // Whether our earlier rows at `start..end` are still open: they hold the last stable offset, or the new
            // rows follow without the one offset that a control record takes. Old markers have no `start`.
            let is_open = |start: Option<i64>, end: i64| start == Some(stable) || end >= rows.start;
            // Once a repair's abort has ended all our rows here, anything that is still open is another producer's.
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
