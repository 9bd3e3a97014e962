//! Orders catalog changes and transactions by their ids, which wrap around.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{Lsn, catalog::Catalog};

/// Limits the size of a position. A transaction that is left out counts as a later change.
const MAX_RECENT: usize = 256;

/// The state of the source at one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub(super) struct Reading {
    /// Changes with any DDL that concerns the publication.
    pub(super) fingerprint: String,
    /// The end of the flushed WAL just before that moment.
    pub(super) flushed: Lsn,
    /// The end of all WAL just after it, including asynchronous commits.
    pub(super) inserted: Lsn,
    /// All earlier transactions had ended.
    pub(super) oldest: u32,
    /// This and all later transactions had not.
    pub(super) next: u32,
    pub(super) running: Vec<u32>,
}

impl Reading {
    /// Whether a committed transaction was visible. A commit is flushed first, and may then wait for a standby.
    pub(super) fn sees(&self, xid: u32) -> bool {
        xid.wrapping_sub(self.next).cast_signed() < 0 && !self.running.contains(&xid)
    }
}

/// The part of a position that tells which catalog rows were written after it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Mark {
    pub(super) fingerprint: String,
    pub(super) oldest: u32,
    /// The transactions from `oldest` on whose DDL was already visible.
    recent: Vec<u32>,
    /// Labels with a larger OID were added later.
    pub(super) last_label: u32,
}

impl Mark {
    /// `reading` has the catalog's fingerprint, and may be more recent.
    pub(super) fn of(catalog: &Catalog, reading: &Reading) -> Self {
        let tables = catalog.tables.iter().flat_map(|table| {
            let own = [table.toast_version, table.listed_version, table.schema_version];
            own.into_iter().flatten().chain(table.columns.iter().map(|column| column.version))
        });
        let types = catalog.types.iter().flat_map(|kind| {
            kind.labels.iter().flatten().map(|label| label.version).chain(kind.field_versions.iter().copied())
        });
        let mark = Self { fingerprint: reading.fingerprint.clone(), oldest: reading.oldest, ..Self::default() };
        let recent: BTreeSet<_> = tables.chain(types).filter(|xid| mark.precedes(*xid, reading)).collect();
        Self { recent: recent.into_iter().take(MAX_RECENT).collect(), last_label: catalog.last_label, ..mark }
    }

    /// Whether a catalog row that is visible `now`, and that transaction `xid` wrote, may be newer than this mark.
    pub(super) fn precedes(&self, xid: u32, now: &Reading) -> bool {
        // A frozen row keeps its id, so the range needs both ends.
        xid.wrapping_sub(self.oldest) < now.next.wrapping_sub(self.oldest) && !self.recent.contains(&xid)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cdc::catalog::Table;

    #[test]
    fn only_rows_written_after_the_mark_are_newer_also_across_a_wraparound() {
        for start in [100, u32::MAX - 5] {
            let id = |offset: u32| start.wrapping_add(offset);
            let then = Reading { oldest: id(2), next: id(8), running: vec![id(2), id(7)], ..Reading::default() };
            let tables = vec![Table { toast_version: Some(id(4)), ..Table::default() }];
            let mark = Mark::of(&Catalog { tables, ..Catalog::default() }, &then);
            let now = Reading { next: id(20), ..Reading::default() };
            let newer: Vec<_> =
                [1, 2, 4, 5, 19, 20, 1 << 30].into_iter().filter(|at| mark.precedes(id(*at), &now)).collect();
            assert_eq!(newer, [2, 5, 19]);
            assert_eq!([1, 2, 6, 7, 8].map(|at| then.sees(id(at))), [true, false, true, false, false]);
        }
    }
}
