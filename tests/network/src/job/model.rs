//! The output that `docs/guarantees.md` promises, as a fold over the input. It shares no code with the job or its
//! steps.
//!
//! Each input yields its rows once and in order, or else one dead letter. The rows of a stateful step carry its running
//! total, so equal rows mean an equal state. A `seek` or a `reset` starts a new pass over the input.
//!
//! The job decides two things, which the fold reads from the output: when a timer fires, and how far a pass has come.

use std::collections::BTreeSet;

use super::{
    choices::Choice,
    database::Database,
    input::{Defect, Defects, Origin, Record, letter_subject},
    simulation::Checked,
};

/// A position, and the state after the inputs before it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Point {
    pub(super) position: u64,
    sum: u64,
    last_id: u64,
    since_tick: u64,
}

#[derive(Default)]
pub(super) struct Model {
    choices: BTreeSet<Choice>,
    pub(super) defects: Defects,
    /// The bad records that `skip` has met. A job without a dead-letter sink may drop only these.
    pub(super) skipped: BTreeSet<(u64, Origin)>,
    /// The letters that a process has written after a failover. It may have lost the rest of their commit, which then
    /// repeats.
    pub(super) orphans: BTreeSet<(u64, Origin)>,
    /// The inputs that were redriven before the destination was emptied. The job cannot know that their rows are gone.
    emptied_redrives: BTreeSet<u64>,
    /// Where the present pass began. A dropped record leaves no trace, so there can be several candidates.
    starts: BTreeSet<Point>,
    /// The rows and the letters of earlier passes.
    earlier_rows: usize,
    earlier_letters: usize,
    /// For each move: the first input that is read after it, and the number of letters before it.
    moves: Vec<(u64, usize)>,
}

/// The output of the present pass that the fold has yet to explain.
#[derive(Clone)]
struct Unexplained<'a> {
    rows: &'a [Record],
    letters: Vec<(u64, Origin)>,
}

/// The result of a fold.
#[derive(Default)]
struct Match {
    /// The points at which the output is exact.
    exact: BTreeSet<Point>,
    /// The position before which no output is missing, and the difference there.
    reached: (u64, String),
}

impl Model {
    pub(super) fn new(choices: BTreeSet<Choice>, defects: Defects) -> Self {
        Self { choices, defects, starts: [Point::default()].into(), ..Self::default() }
    }

    /// For a destination that is about to be emptied.
    pub(super) fn start_over(&mut self, database: &Database) {
        let mut emptied_redrives = std::mem::take(&mut self.emptied_redrives);
        emptied_redrives.extend(database.rows.iter().filter(|row| row.origin == Origin::Redrive).map(|row| row.id));
        *self = Self { emptied_redrives, ..Self::new(self.choices.clone(), self.defects.clone()) };
    }

    fn has(&self, choice: Choice) -> bool {
        self.choices.contains(&choice)
    }

    pub(super) fn is_stateful(&self) -> bool {
        !(self.has(Choice::NoSteps) || self.has(Choice::FlatMap) || self.has(Choice::Flaky))
    }

    /// The rows of one input, or `None` if it is rejected.
    fn outputs(&self, input: Record, point: &mut Point) -> Option<Vec<Record>> {
        let defect = self.defects.of(input);
        // In a transaction of the source, `skip` passes a change that the sink rejects, so that it never reaches the
        // state.
        let is_of_sink = matches!(defect, Some(Defect::Write | Defect::Flush));
        let is_passed_change = is_of_sink && self.has(Choice::Boundaries) && self.is_stateful();
        if defect == Some(Defect::Parse) || is_passed_change {
            return None;
        }
        if self.has(Choice::FlatMap) {
            let values = [&[0][..], &[0, 1], &[0, 1, 2], &[]][input.id as usize % 4];
            let is_rejected = defect.is_some() && values.contains(&1);
            return (!is_rejected).then(|| values.iter().map(|&value| Record { value, ..input }).collect());
        }
        // An input changes the state even if its output is rejected.
        if self.is_stateful() {
            point.sum += input.id + 1;
            point.last_id = input.id;
            point.since_tick += u64::from(self.has(Choice::Timer));
        }
        defect.is_none().then(|| vec![Record { value: point.sum, ..input }])
    }

    /// Takes a record's rows or its letter from the output.
    fn explain(&self, output: &mut Unexplained<'_>, record: Record, rows: Option<&[Record]>) -> bool {
        let subject = (record.id, record.origin);
        if let Some(rows) = rows {
            let Some(rest) = output.rows.strip_prefix(rows) else { return false };
            output.rows = rest;
            true
        } else if let Some(index) = output.letters.iter().position(|letter| *letter == subject) {
            output.letters.remove(index);
            true
        } else {
            self.has(Choice::NoDeadLetters) && self.skipped.contains(&subject)
        }
    }

    fn fold(&self, mut point: Point, mut output: Unexplained<'_>, found: &mut Match) {
        loop {
            if output.rows.is_empty() && output.letters.iter().all(|letter| self.orphans.contains(letter)) {
                found.exact.insert(point);
            }
            if point.since_tick > 0 {
                let tick = Record { id: point.last_id, origin: Origin::Timer, value: point.since_tick };
                let mut after_tick = output.clone();
                if self.explain(&mut after_tick, tick, self.defects.of(tick).is_none().then_some(&[tick])) {
                    self.fold(Point { since_tick: 0, ..point }, after_tick, found);
                }
            }
            let input = Record::input(point.position);
            let rows = self.outputs(input, &mut point);
            if !self.explain(&mut output, input, rows.as_deref()) {
                let expected = rows.map_or("a dead letter".to_owned(), |rows| format!("{rows:?}"));
                let difference = format!(
                    "input {} should yield {expected}; the next row is {:?}, and the remaining letters are {:?}",
                    input.id,
                    output.rows.first(),
                    output.letters
                );
                if input.id > found.reached.0 || found.reached.1.is_empty() {
                    found.reached = (input.id, difference);
                }
                return;
            }
            point.position += 1;
        }
    }

    /// The rows of the present pass.
    fn own_rows(&self, database: &Database) -> Vec<Record> {
        let mut rows = database.rows[self.earlier_rows..].to_vec();
        rows.retain(|row| row.origin != Origin::Redrive);
        // An appending table has no order. A commit that a failover has undone can be published again after its
        // successor.
        if self.has(Choice::Appends) && database.failovers > 0 {
            rows.sort_by_key(|row| (row.id, row.origin));
        }
        rows
    }

    fn compare(&self, database: &Database) -> Match {
        let letters = database.letters[self.earlier_letters..].iter().map(|letter| letter_subject(&letter.content));
        let output = Unexplained { rows: &self.own_rows(database), letters: letters.collect() };
        let mut found = Match::default();
        for start in &self.starts {
            self.fold(*start, output.clone(), &mut found);
        }
        found
    }

    /// The position before which no output is missing.
    pub(super) fn reached(&self, database: &Database) -> u64 {
        self.compare(database).reached.0
    }

    /// Checks that the output of all inputs before this position is visible.
    pub(super) fn check_reached(&self, database: &Database, position: u64) -> Checked {
        let (reached, difference) = self.compare(database).reached;
        if reached >= position { Ok(()) } else { Err(difference) }
    }

    /// The first input before this position whose rows are missing.
    pub(super) fn first_missing(&self, database: &Database, position: u64) -> Option<u64> {
        let rows = self.own_rows(database);
        let written = BTreeSet::from_iter(rows.iter().filter(|row| row.origin == Origin::Input).map(|row| row.id));
        let has_rows = |id| self.outputs(Record::input(id), &mut Point::default()).is_some_and(|rows| !rows.is_empty());
        let start = self.starts.first().map_or(0, |start| start.position);
        (start..position).find(|id| has_rows(*id) && !written.contains(id))
    }

    /// Whether the present pass has written a row of this input or a later one.
    pub(super) fn has_rows_from(&self, database: &Database, position: u64) -> bool {
        self.own_rows(database).iter().any(|row| row.id >= position)
    }

    /// Checks that both tables of a `Composite` have the same rows.
    fn check_second_table(&self, database: &Database) -> Checked {
        let sorted = |rows: &[Record]| {
            let mut rows = rows.to_vec();
            rows.sort_by_key(|row| (row.id, row.origin, row.value));
            rows
        };
        if !self.has(Choice::TwoTables) || sorted(&database.rows) == sorted(&database.audit) {
            return Ok(());
        }
        Err(format!("the two tables differ: they have {} and {} rows", database.rows.len(), database.audit.len()))
    }

    /// Checks that the output is exactly that of the inputs before this position, and of a timer's call after them.
    pub(super) fn check_complete(&self, database: &Database, position: u64) -> Checked {
        let found = self.compare(database);
        if found.exact.iter().any(|point| point.position == position && point.since_tick == 0) {
            return self.check_second_table(database);
        }
        Err(format!("the output differs from that of {position} inputs: {}", found.reached.1))
    }

    /// Ends the pass after a `seek` or a `reset`. `None` is the start, with an empty state.
    pub(super) fn start_pass(&mut self, database: &Database, target: Option<u64>) -> Checked {
        let found = self.compare(database);
        let Some(earliest) = found.exact.first() else {
            return Err(format!("the output before the move is not exact: {}", found.reached.1));
        };
        self.starts = match target {
            Some(position) if self.is_stateful() && position < earliest.position => {
                return Err(format!("the state counts the inputs from {position} to {} twice", earliest.position));
            }
            Some(position) => found.exact.iter().map(|point| Point { position, ..*point }).collect(),
            None => [Point::default()].into(),
        };
        self.earlier_rows = database.rows.len();
        self.earlier_letters = database.letters.len();
        self.moves.push((target.unwrap_or(0), self.earlier_letters));
        Ok(())
    }

    /// Checks the rows that a `redrive` of the first `exported` letters has written after the first `rows_before`.
    pub(super) fn check_redrive(&self, database: &Database, exported: usize, rows_before: usize) -> Checked {
        let ids: Vec<_> = database.letters[..exported].iter().map(|letter| letter_subject(&letter.content).0).collect();
        for &id in &ids {
            let redriven = |rows: &[Record]| -> Vec<Record> {
                rows.iter().copied().filter(|row| row.origin == Origin::Redrive && row.id == id).collect()
            };
            let newest = ids.iter().rposition(|other| *other == id).expect("this letter");
            let is_replayed = self.moves.iter().any(|&(first, letters)| first <= id && newest < letters);
            let was_sent_in_pass = !redriven(&database.rows[self.earlier_rows..rows_before]).is_empty();
            let is_new = newest >= self.earlier_letters
                && !self.emptied_redrives.contains(&id)
                && !self.orphans.contains(&(id, Origin::Input))
                && redriven(&database.rows[..rows_before]).is_empty();
            let corrected = Record { origin: Origin::Redrive, ..Record::input(id) };
            let once = self.outputs(corrected, &mut Point::default()).expect("a good record");
            let written = redriven(&database.rows[rows_before..]);
            let is_right = if is_replayed || was_sent_in_pass {
                written.is_empty()
            } else {
                // After a move, the command may hold back a letter that it cannot judge.
                written == once || (written.is_empty() && !is_new)
            };
            if !is_right {
                return Err(format!(
                    "redrive wrote {written:?} for letter {id}; replayed: {is_replayed}, already sent: \
                     {was_sent_in_pass}"
                ));
            }
        }
        Ok(())
    }
}
