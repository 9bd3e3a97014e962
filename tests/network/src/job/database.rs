//! The destination: rows, dead letters and named objects, which a failover rolls back together.

use std::collections::BTreeMap;

use ratified_runtime::job::DeadLetter;

use super::input::{Origin, Record};

#[derive(Default)]
pub(super) struct Database {
    /// Every row that was written, in order. Equal logs give equal tables, whether a row appends, overwrites or adds.
    pub(super) rows: Vec<Record>,
    pub(super) letters: Vec<DeadLetter>,
    /// The second table of a `Composite`.
    pub(super) audit: Vec<Record>,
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
    pub(super) audit: Vec<Record>,
    /// `None` deletes an object.
    pub(super) objects: Vec<(String, Option<Vec<u8>>)>,
}

/// The writes that a failover has lost.
#[derive(Default)]
pub(super) struct Lost {
    pub(super) writes: usize,
    /// Whether they had rows or dead letters.
    pub(super) has_output: bool,
    /// The objects that they had created, and that the replica never had.
    pub(super) objects: Vec<String>,
}

struct Undo {
    rows: usize,
    letters: usize,
    audit: usize,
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
        let mut undo =
            Undo { rows: self.rows.len(), letters: self.letters.len(), audit: self.audit.len(), objects: Vec::new() };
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
        self.audit.extend(write.audit);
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
        self.audit.clear();
        self.replicate_through_next_row();
    }

    /// The number of writes after the last one with rows, unless the replica has that one.
    pub(super) fn writes_since_rows(&self) -> Option<usize> {
        self.unreplicated.iter().rev().position(|undo| undo.rows < self.rows.len())
    }

    /// Promotes a replica that lacks up to this many writes.
    pub(super) fn fail_over(&mut self, max_writes: usize) -> Lost {
        self.failovers += 1;
        let output_before = self.output_count();
        let mut lost = Lost { writes: max_writes.min(self.unreplicated.len()), ..Lost::default() };
        for undo in std::mem::take(&mut self.unreplicated).into_iter().rev().take(lost.writes) {
            self.rows.truncate(undo.rows);
            self.letters.truncate(undo.letters);
            self.audit.truncate(undo.audit);
            for (name, value) in undo.objects {
                let was_created = value.is_none();
                if self.replace(name.clone(), value).is_some() && was_created {
                    lost.objects.push(name);
                }
            }
        }
        lost.has_output = self.output_count() < output_before;
        self.rows_at_failover = self.rows.len();
        lost
    }

    pub(super) fn output_count(&self) -> usize {
        self.rows.len() + self.letters.len() + self.audit.len()
    }
}
