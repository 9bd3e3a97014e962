//! Describes a failed check: the difference, the likely mistake and its remedy. No I/O.

use std::{error::Error, fmt, ops::Range};

use ratified_runtime::BoxError;

use super::plan::Run;

/// The characters of a long value that are shown on each side of its first difference.
const CONTEXT: usize = 300;

/// A failure of [`check_handler`](crate::spi::check_handler). `Debug` prints the same lines as `Display`, for `unwrap`.
pub struct HandlerMistake(String);

impl fmt::Display for HandlerMistake {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for HandlerMistake {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Error for HandlerMistake {}

#[derive(Clone, Copy)]
pub(super) enum Suspect {
    Test,
    Samples,
    NoEffect,
    Reset,
    Error,
    OwnLock,
    KeptStatement,
    Unrepeatable,
    Memory,
    OutsideWrite,
    UndoneCache,
    SharedTransaction,
    Batch,
    Rejects,
    StaleCache,
}

impl Suspect {
    /// Whether a clock or chance cannot be the cause instead.
    pub(super) const fn is_certain(self) -> bool {
        matches!(self, Self::Test | Self::Reset | Self::OwnLock | Self::KeptStatement)
    }

    const fn mistake_and_remedy(self) -> [&'static str; 2] {
        match self {
            Self::Test => [
                "the test's own statement is wrong, or the handler has left a setting on a connection of the pool",
                "make `reset` and `read` work on both empty and filled tables, and undo each plain SET in the handler",
            ],
            Self::Samples => ["the sample is too small", "pass about 20 records, with repeated keys"],
            Self::NoEffect => [
                "`read` misses the handler's tables, no record matches a row, or the handler's writes are lost",
                "read every table that the handler writes, and insert the rows that it needs in `reset`. In the \
                 handler, write every record before returning, await each statement and commit each db.begin()",
            ],
            Self::Reset => [
                "`reset` leaves something behind, or a task that the handler has spawned is still writing",
                "reset all that `read` returns, omit generated ids and times from it, and write only through `db`",
            ],
            Self::Error => [
                "this error would stop or block the job",
                "follow its advice, or fix its cause. Only if the record is at fault, return Cause::invalid_record to \
                 make it a dead letter",
            ],
            Self::OwnLock => [
                "the handler waits for its own lock or connection, through the pool",
                "pass `db` to every function that the handler calls, and take only locks that end with the \
                 transaction. If the handler is merely slow, set the sink's timeout",
            ],
            Self::KeptStatement => [
                "the handler keeps a prepared Statement, which works only on the connection that has prepared it",
                "pass the SQL text to `db`, or prepare it there in each call, as with deadpool's prepare_cached",
            ],
            Self::Unrepeatable => [
                "the handler or `read` depends on time, a sequence, chance, or state that outlives a run",
                "take times and ids from the record or omit them from `read`, and sort its rows. Create caches with \
                 the sink, reset every table, await each write, and leave no setting on the connection",
            ],
            Self::Memory => [
                "the handler keeps state in memory or in its session, which a restart loses, or it caches data of a \
                 rejected record",
                "write every record before returning, and store that state through `db`. A cache must load missing \
                 entries through `db`, and be cleared in on_invalidate",
            ],
            Self::OutsideWrite => [
                "the handler writes through the pool, or has another effect outside its transaction",
                "pass `db` to every function that the handler calls. Move other effects to after_commit or an outbox \
                 table",
            ],
            Self::UndoneCache => [
                "a cache or a session keeps data that was rolled back, or the handler uses the pool",
                "clear every cache in on_invalidate, and read and write only through `db`. If only generated ids \
                 differ, omit them from `read`, because a rollback leaves gaps in a sequence",
            ],
            Self::SharedTransaction => [
                "the handler reads through the pool and misses earlier records, or SET LOCAL, now() or a temporary \
                 table reaches later records",
                "pass `db` to every function that the handler calls. If a record needs a transaction of its own, call \
                 transaction_per_input(true)",
            ],
            Self::Batch => [
                "the handler treats a batch differently from its single records, as when a key repeats in it",
                "apply every record, combine those of one key before an upsert or a joined UPDATE, keep their order, \
                 and write nothing once per batch",
            ],
            Self::Rejects => [
                "the handler writes something for a record that it names in `rejects`, or names a wrong index",
                "decide about each record before writing, and pass its index in the slice of that call to Rejects::add",
            ],
            Self::StaleCache => [
                "a cache is stale after another copy of the job has written",
                "clear every cache in on_invalidate, including remembered misses",
            ],
        }
    }
}

pub(super) struct Finding {
    what: String,
    pub(super) suspect: Suspect,
}

impl Finding {
    pub(super) const fn new(what: String, suspect: Suspect) -> Self {
        Self { what, suspect }
    }

    pub(super) fn of_test(function: &str, error: &BoxError) -> Self {
        Self::new(format!("`{function}` failed: {error}"), Suspect::Test)
    }

    pub(super) fn difference(what: &str, expected: &dyn fmt::Debug, found: &dyn fmt::Debug, suspect: Suspect) -> Self {
        let [expected, found] = [expected, found].map(|value| format!("{value:?}"));
        let common = expected.chars().zip(found.chars()).take_while(|(left, right)| left == right).count();
        let [expected, found] = [expected, found].map(|text| excerpt(&text, common.saturating_sub(CONTEXT)));
        Self::new(format!("{what}\n  first run: {expected}\n  this run:  {found}"), suspect)
    }

    pub(super) fn in_run(self, run: &Run) -> HandlerMistake {
        let [mistake, remedy] = self.suspect.mistake_and_remedy();
        HandlerMistake(format!(
            "in the run {:?}, {}\nLikely mistake: {mistake}.\nRemedy: {remedy}.",
            run.name, self.what
        ))
    }
}

fn excerpt(text: &str, start: usize) -> String {
    let mut rest = text.chars().skip(start);
    let shown: String = rest.by_ref().take(2 * CONTEXT).collect();
    let before = if start > 0 { "..." } else { "" };
    let after = if rest.next().is_some() { "..." } else { "" };
    format!("{before}{shown}{after}")
}

pub(super) fn name_of(records: &Range<usize>) -> String {
    if records.len() == 1 { format!("records[{}]", records.start) } else { format!("records[{records:?}]") }
}
