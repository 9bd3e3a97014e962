//! The order in which rows reach their tables: as few statements as possible, and valid whenever the emitted order was.

use std::collections::HashSet;

#[derive(Debug, Clone, Default)]
pub(super) struct Dependencies {
    /// For each table, the other tables whose earlier rows must arrive first.
    after: Vec<Vec<usize>>,
    /// All tables, parents before children and otherwise as listed.
    sorted: Vec<usize>,
}

impl Dependencies {
    pub(super) fn new<T>(tables: &[T], follows: impl Fn(&T, &T) -> bool) -> Self {
        let mut after: Vec<Vec<usize>> = Vec::new();
        for (index, table) in tables.iter().enumerate() {
            let others = tables.iter().enumerate().filter(|(at, other)| *at != index && follows(table, other));
            after.push(others.map(|(at, _)| at).collect());
        }
        let mut left = after.iter().enumerate().collect::<Vec<_>>();
        let mut sorted = Vec::new();
        let mut placed = HashSet::new();
        while !left.is_empty() {
            let ready = left.iter().position(|(_, parents)| parents.iter().all(|parent| placed.contains(parent)));
            // In a cycle no table is ready, and the first one is taken.
            let (table, _) = left.remove(ready.unwrap_or(0));
            sorted.push(table);
            placed.insert(table);
        }
        Self { after, sorted }
    }
}

/// Runs of rows, each for one table, in the order in which they are to be inserted.
#[derive(Debug, Default)]
pub(super) struct Runs<T> {
    /// The table of each run, and its rows if it has any.
    runs: Vec<(usize, Option<T>)>,
    /// For each table, its last run.
    last: Vec<usize>,
}

impl<T: Default> Runs<T> {
    /// The run that takes the next row of a table; `None` if there is no such table.
    pub(super) fn next_row(&mut self, table: usize, dependencies: &Dependencies) -> Option<&mut T> {
        // Each table starts with one empty run, parents first. Tables that were added since then come last.
        if self.runs.is_empty() {
            let sorted = &dependencies.sorted;
            self.runs = sorted.iter().map(|table| (*table, None)).collect();
            self.last = (0..sorted.len()).filter_map(|table| sorted.iter().position(|at| *at == table)).collect();
        }
        for added in self.last.len()..dependencies.after.len() {
            self.last.push(self.runs.len());
            self.runs.push((added, None));
        }
        // The row needs a new run if its last one precedes rows that it may depend on.
        let mut own = *self.last.get(table)?;
        let mut parents = dependencies.after.get(table)?.iter().filter_map(|parent| self.last.get(*parent));
        if parents.any(|run| *run > own && self.runs.get(*run).is_some_and(|(_, rows)| rows.is_some())) {
            own = self.runs.len();
            *self.last.get_mut(table)? = own;
            self.runs.push((table, None));
        }
        Some(self.runs.get_mut(own)?.1.get_or_insert_default())
    }

    pub(super) fn take(&mut self) -> Vec<(usize, T)> {
        self.runs.drain(..).filter_map(|(table, rows)| Some((table, rows?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*, test_runner::RngSeed};

    use super::*;

    fn runs(edges: &[(usize, usize)], rows: &[usize]) -> Vec<(usize, Vec<usize>)> {
        let dependencies = Dependencies::new(&[0, 1, 2, 3], |child, parent| edges.contains(&(*child, *parent)));
        let mut runs = Runs::<Vec<usize>>::default();
        for (row, table) in rows.iter().enumerate() {
            runs.next_row(*table, &dependencies).unwrap().push(row);
        }
        runs.take()
    }

    #[test]
    fn without_a_cycle_each_table_has_one_run_and_parents_come_first() {
        assert_eq!(runs(&[(0, 1)], &[0, 1, 0, 1, 2]), [(1, vec![1, 3]), (0, vec![0, 2]), (2, vec![4])]);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]
        #[test]
        fn no_row_overtakes_one_it_may_depend_on(
            edges in vec((0..4usize, 0..4usize), 0..6),
            rows in vec(0..4usize, 0..30),
        ) {
            let order: Vec<_> = runs(&edges, &rows).into_iter().flat_map(|(_, rows)| rows).collect();
            prop_assert_eq!(order.len(), rows.len());
            for (at, row) in order.iter().enumerate() {
                for overtaken in order[at..].iter().filter(|other| *other < row) {
                    let pair = (rows[*row], rows[*overtaken]);
                    prop_assert!(pair.0 != pair.1 && !edges.contains(&pair));
                }
            }
        }
    }
}
