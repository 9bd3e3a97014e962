//! Decides from the lost writes whether a reload is needed. A reload would hide any wrong output, so the operator
//! follows that advice only if no other command can be exact.
//!
//! A replica has a prefix of the writes, which is what a crash leaves too. `seek --to destination` is then exact,
//! except in the cases of [`Losses::justification`].

use super::{
    choices::{Choice, Choices},
    database::{Database, Lost},
    records::SNAPSHOTS,
    stops::LOST_SNAPSHOT,
};

/// What the failovers have done since the job last recovered from one.
#[derive(Debug, Default)]
pub(super) struct Losses {
    has_lost_output: bool,
    has_lost_staged_rows: bool,
    /// The staged dead letters of a commit, or its rows for a second table.
    has_lost_staged_part: bool,
    has_lost_snapshot: bool,
    /// A process has continued a commit on the replica, after checks that the old primary had answered.
    has_split_commit: bool,
}

impl Losses {
    pub(super) fn note_failover(&mut self, lost: &Lost) {
        self.has_lost_output |= lost.has_output;
        for name in &lost.objects {
            let is_staged = name.contains("/staged/") || name.contains("/spool/");
            self.has_lost_staged_rows |= is_staged && name.starts_with("output/");
            self.has_lost_staged_part |= is_staged && !name.starts_with("output/");
            self.has_lost_snapshot |= name.starts_with(SNAPSHOTS);
        }
    }

    /// Notes a write of a process that has not checked the destination since the last failover.
    pub(super) fn note_unchecked_write(&mut self) {
        self.has_split_commit = true;
    }

    /// Why the destination must be emptied, if it must. `advice` is the error that says so.
    pub(super) fn justification(&self, choices: &Choices, database: &Database, advice: &str) -> Option<&'static str> {
        if self.has_lost_snapshot && (advice.contains(LOST_SNAPSHOT) || advice.contains("lacks its state")) {
            return Some("a snapshot is lost");
        }
        let has_lost_commit = self.has_lost_output || self.has_lost_staged_rows;
        if has_lost_commit && (choices.contains(&Choice::Channel) || choices.contains(&Choice::Boundaries)) {
            return Some("the source cannot return to an earlier position");
        }
        if has_lost_commit && database.rows.is_empty() {
            return Some("the replica has no commit, like a recreated table");
        }
        // The second table publishes its rows even if the first cannot.
        let has_lost_part =
            self.has_lost_staged_part || (self.has_lost_staged_rows && choices.contains(&Choice::TwoTables));
        // The error of a `JobSink` has no diagnosis.
        let names_part = advice.contains("a part of the last commit") || choices.contains(&Choice::OwnLoop);
        if has_lost_part && names_part {
            return Some("a staged part of a published commit is lost");
        }
        self.has_split_commit.then_some("the failover has split a commit")
    }
}
