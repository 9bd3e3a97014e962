//! The destination: rows, dead letters and named objects, which a failover rolls back together.

use std::collections::BTreeMap;

use ratified_runtime::job::DeadLetter;

use super::input::{Origin, Record};

#[derive(Default)]
pub(super) struct Database {
    /// Every row that was written, in order. Equal logs give equal tables, whether a row appends, overwrites or adds.
    pub(super) rows: Vec<Record>,
    pub(super) letters: Vec<DeadLetter>,
    objects: BTreeMap<String, Vec<u8>>,
    /// The writes that the replica may lack, the oldest first.
    unreplicated: Vec<Undo>,
    replicates_next_row: bool,
    /// Counts all writes, including the lost ones.
    pub(super) writes: u64,
    /// Counts the commands that may have moved the job. They do not update the cursor row.
    pub(super) moves: u64,
    /// A failover ends the open transactions.
    pub(super) failovers: u64,
    pub(super) rows_at_failover: usize,
}

/// One atomic write.
#[derive(Default)]
pub(super) struct Write {
    pub(super) rows: Vec<Record>,
    pub(super) letters: Vec<DeadLetter>,
    /// `None` deletes an object.
    pub(super) objects: Vec<(String, Option<Vec<u8>>)>,
}

struct Undo {
    rows: usize,
    letters: usize,
    objects: Vec<(String, Option<Vec<u8>>)>,
}

impl Database {
    pub(super) fn get(&self, name: &str) -> Option<Vec<u8>> {
        self.objects.get(name).cloned()
    }

    /// The names that have this prefix, without it.
    pub(super) fn list(&self, prefix: &str) -> Vec<String> {
        let from_prefix = self.objects.range(prefix.to_owned()..);
        from_prefix.map_while(|(name, _)| name.strip_prefix(prefix)).map(str::to_owned).collect()
    }

    pub(super) fn set(&mut self, name: String, value: Option<Vec<u8>>) {
        self.apply(Write { objects: vec![(name, value)], ..Write::default() });
    }

    pub(super) fn apply(&mut self, write: Write) {
        self.writes += 1;
        let mut undo = Undo { rows: self.rows.len(), letters: self.letters.len(), objects: Vec::new() };
        for (name, value) in write.objects {
            undo.objects.push((name.clone(), self.replace(name, value)));
        }
        if !self.replicates_next_row {
            self.unreplicated.push(undo);
        } else if write.rows.iter().any(|row| row.origin != Origin::Redrive) {
            self.replicates_next_row = false;
        }
        self.rows.extend(write.rows);
        self.letters.extend(write.letters);
    }

    fn replace(&mut self, name: String, value: Option<Vec<u8>>) -> Option<Vec<u8>> {
        match value {
            Some(value) => self.objects.insert(name, value),
            None => self.objects.remove(&name),
        }
    }

    /// Protects all writes up to the job's next row from a failover.
    pub(super) fn replicate_through_next_row(&mut self) {
        self.unreplicated.clear();
        self.replicates_next_row = true;
    }

    pub(super) fn truncate(&mut self) {
        self.rows.clear();
        self.letters.clear();
        self.replicate_through_next_row();
    }

    /// Promotes a replica that lacks up to this many writes. Returns how many are lost.
    pub(super) fn fail_over(&mut self, max_writes: usize) -> usize {
        self.failovers += 1;
        let lost = max_writes.min(self.unreplicated.len());
        for undo in std::mem::take(&mut self.unreplicated).into_iter().rev().take(lost) {
            self.rows.truncate(undo.rows);
            self.letters.truncate(undo.letters);
            for (name, value) in undo.objects {
                self.replace(name, value);
            }
        }
        self.rows_at_failover = self.rows.len();
        lost
    }
}
