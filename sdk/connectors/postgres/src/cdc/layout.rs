//! Converts the rows that a table had during a migration to its columns after the migration.
//!
//! The stream names a row's columns but does not number them, and a name may have changed several times.

use std::collections::BTreeSet;

use super::{
    catalog::{Attribute, Catalog, Label, Relation, Table},
    mark::Mark,
};

const MAX_SEARCH_STEPS: u32 = 100_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Cell {
    /// The value at this index of the row in the stream.
    Sent(usize),
    /// The column was added after the row was written.
    Initial(Option<String>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Layout {
    pub(super) cells: Vec<Cell>,
    /// The number of values in the stream.
    pub(super) width: usize,
    /// New enum labels that may have meant another value when the row was written, with the index of their column.
    pub(super) ambiguous: Vec<(usize, String)>,
}

/// A column number that a row may have had.
#[derive(Clone, Copy)]
enum Slot<'a> {
    /// With its name, if that cannot have changed.
    Kept(u16, Option<&'a str>),
    Added(u16),
    Dropped,
}

impl Layout {
    pub(super) fn unchanged(width: usize) -> Self {
        Self { cells: (0..width).map(Cell::Sent).collect(), width, ambiguous: Vec::new() }
    }

    /// Returns the layout and the converted relation, or `None` if the columns cannot be identified. `mark` tells which
    /// catalog rows and enum labels are newer than the job's position. A column's `version` is the transaction that
    /// last altered it.
    pub(super) fn of(
        relation: &Relation,
        old: &Table,
        new: &Table,
        catalog: &Catalog,
        mark: Option<&Mark>,
    ) -> Option<(Self, Relation)> {
        let is_unaltered =
            |column: &Attribute| mark.is_some_and(|mark| !mark.precedes(column.version, &catalog.reading));
        let numbers = identify(relation, &slots(old, new, is_unaltered))?;
        let mut layout = Self { cells: Vec::new(), width: relation.columns.len(), ambiguous: Vec::new() };
        let mut converted = new.relation();
        for (column, described) in new.published_columns().zip(&mut converted.columns) {
            let index = numbers.iter().position(|number| *number == Some(column.number));
            let sent = index.and_then(|index| relation.columns.get(index));
            let old_type = old.column(column.number).map(|old| old.type_id);
            if sent.is_some_and(|sent| sent.type_id != column.type_id && Some(sent.type_id) != old_type) {
                return None;
            }
            described.is_identity = relation.has_full_identity || sent.is_some_and(|sent| sent.is_identity);
            let Some(index) = index else {
                layout.cells.push(Cell::Initial(catalog.initial_value(new.oid, &column.name).map(str::to_owned)));
                continue;
            };
            layout.cells.push(Cell::Sent(index));
            for kind in catalog.types_in(column.type_id.0) {
                let is_new = |label: &&Label| mark.is_some_and(|mark| label.oid > mark.last_label);
                let added: Vec<_> = kind.labels.iter().flatten().filter(is_new).collect();
                // Two new labels may have exchanged their names.
                if added.len() > 1 {
                    layout.ambiguous.extend(added.iter().map(|label| (index, label.text.clone())));
                }
            }
        }
        converted.has_full_identity = relation.has_full_identity;
        let in_identity = relation.columns.iter().zip(numbers).filter(|(column, _)| column.is_identity);
        let identity: BTreeSet<_> = in_identity.map(|(_, number)| number).collect();
        let has_key = identity.is_empty() || identity.into_iter().eq(new.key_numbers().into_iter().map(Some));
        (relation.has_full_identity || has_key).then_some((layout, converted))
    }
}

fn slots<'a>(old: &Table, new: &'a Table, is_unaltered: impl Fn(&Attribute) -> bool) -> Vec<Slot<'a>> {
    let earlier =
        old.published_columns().map(|was| match new.column(was.number).filter(|column| column.is_published) {
            Some(column) => Slot::Kept(column.number, is_unaltered(column).then_some(&column.name)),
            None => Slot::Dropped,
        });
    let later = (old.last_number.saturating_add(1)..=new.last_number).filter_map(|number| match new.column(number) {
        Some(column) => column.is_published.then_some(Slot::Added(number)),
        None => Some(Slot::Dropped),
    });
    earlier.chain(later).collect()
}

/// The number of each of the relation's columns, or `None` for a dropped one, if there is only one possibility.
fn identify(relation: &Relation, slots: &[Slot<'_>]) -> Option<Vec<Option<u16>>> {
    let mut found = BTreeSet::new();
    // A depth-first search. Each entry has the remaining slots, and the numbers of the columns that are matched so far.
    let mut open = vec![(slots, Vec::new())];
    for _ in 0..MAX_SEARCH_STEPS {
        let Some((slots, mut numbers)) = open.pop() else {
            return if found.len() == 1 { found.pop_first() } else { None };
        };
        let Some(column) = relation.columns.get(numbers.len()) else {
            if !slots.iter().any(|slot| matches!(slot, Slot::Kept(..))) {
                found.insert(numbers);
            }
            continue;
        };
        let Some((slot, rest)) = slots.split_first() else { continue };
        match *slot {
            Slot::Kept(_, Some(name)) if name != column.name => continue,
            // A row that lacks an added column lacks all later ones too.
            Slot::Kept(number, _) | Slot::Added(number) => numbers.push(Some(number)),
            Slot::Dropped => {
                open.push((rest, numbers.clone()));
                numbers.push(None);
            }
        }
        open.push((rest, numbers));
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cdc::catalog::RelationColumn;

    fn numbers(names: &str, slots: &[Slot<'_>]) -> Option<Vec<Option<u16>>> {
        let column = |name: &str| RelationColumn { name: name.to_owned(), type_id: (23, -1), is_identity: false };
        identify(&Relation { columns: names.split(' ').map(column).collect(), ..Table::default().relation() }, slots)
    }

    #[test]
    fn columns_are_identified_only_if_no_other_history_fits() {
        let id = Slot::Kept(1, Some("id"));
        let renamed = Slot::Kept(3, None);
        assert_eq!(numbers("id b a", &[id, Slot::Kept(2, None), renamed]), Some(vec![Some(1), Some(2), Some(3)]));
        assert_eq!(numbers("id gone x", &[id, Slot::Dropped, renamed]), Some(vec![Some(1), None, Some(3)]));
        assert_eq!(numbers("id x", &[id, Slot::Dropped, renamed, Slot::Added(4)]), Some(vec![Some(1), Some(3)]));
        assert_eq!(numbers("id x y", &[id, Slot::Dropped, renamed, Slot::Added(4)]), None);
        let anchored = [id, Slot::Dropped, Slot::Kept(3, Some("x")), Slot::Added(4)];
        assert_eq!(numbers("id x y", &anchored), Some(vec![Some(1), Some(3), Some(4)]));
        assert_eq!(numbers("id", &[id, renamed]), None);
        assert_eq!(numbers("id x", &[id]), None);
    }
}
