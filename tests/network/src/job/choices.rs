//! The choices of a seed, and the pairs of them that can occur together.

use std::{collections::BTreeSet, sync::LazyLock};

use serde::{Deserialize, Serialize};

use self::Choice::*;
use crate::model::entropy::Rng;

/// A property of a simulated job, or a kind of event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[allow(missing_docs, reason = "ROWS and EVENTS group the values, and most need no explanation")]
pub enum Choice {
    NamedJob,
    /// A program that reads the input itself, and writes to a `JobSink`.
    OwnLoop,

    Coordinator,
    StateInDestination,

    Staged,
    /// A staged sink without `write_borrowed`.
    Consuming,
    Direct,
    Savepoints,
    WriteAhead,

    Appends,
    Overwrites,
    Adds,

    Replayable,
    Paged,
    Boundaries,
    Channel,

    RecordCopies,
    NoRecordCopies,

    InputEnds,
    InputContinues,

    NoSteps,
    FlatMap,
    Stateful,
    /// A state that needs the state store.
    LargeState,
    Timer,
    /// A step that fails temporarily.
    Flaky,
    StatefulThenFlaky,

    NoRejections,
    RareRejections,
    LateSlowRejections,
    /// The sink limits the size of a transaction.
    CapacityLimit,
    BrokenSink,
    /// A series of bad records exceeds the dead-letter budget.
    ExceededBudget,

    DeadLetters,
    NoDeadLetters,

    DefaultSizes,
    TinySizes,

    OneCopy,
    RollingDeploy,
    Standbys,

    Deploy,
    /// A deploy of a version that cannot read the stored state.
    BadDeploy,
    Kill,
    Freeze,
    /// A copy is frozen just before a write, while a successor or a command overtakes it.
    Race,
    LostResponse,
    LateResponse,
    Outage,
    /// An outage, a freeze or a network partition that outlasts the job's deadlines.
    LongFault,
    /// The database loses its last writes.
    Failover,
    /// A crash cuts a record short, or another process reads it before it is complete.
    TornRecord,
    Status,
    Seek,
    Skip,
    Redrive,
    Reset,
    Pause,
    DryRun,
    /// The operator confirms a command late, or never.
    SlowPrompt,

    Parks,
    HandsOver,
    /// The pages arrive through a `StreamSource`.
    Stream,
    /// Some records fail temporarily in the sink, several times in a row.
    BlockedRecords,
    TracksPosition,
    BeginIfUnchanged,
    /// The pages overlap.
    SkipSeen,
    /// The deadlines are a few seconds, so that ordinary faults outlast them.
    ShortDeadlines,
    /// The stream declares its cursors as increasing. Some inputs share one, and some connections start before theirs.
    Increasing,
    /// The stream marks the end of the input.
    UntilEnd,
    /// The sink asks for its own size of writes, and for short checkpoints while commits are cheap.
    SinkSizes,
    /// The sink is a `Composite`, whose second member stages a copy of each row.
    TwoTables,
    /// The staged sink's `commit` checks the predecessor, as that of a lake table does.
    CheckedCommits,
    /// Publishing takes longer than staging, so the next commit is staged meanwhile.
    SlowPublishing,
    /// A copy is deployed under another name.
    Rename,
    /// The sink finds that the inputs of a transaction have affected each other.
    LeavesState,
    /// The sink needs a transaction for each record of a page.
    SplitsPages,
    /// A stream without `increasing` starts some connections before their cursor.
    ResumesEarly,
    /// Dead letters are part of the output's transaction.
    JoinedLetters,
    /// The sink stages a batch without its bad records, and names them.
    NamedRejects,
    /// The marker has a base and a commit row.
    CommitRow,
}

/// A seed has one value of each row.
pub const ROWS: &[&[Choice]] = &[
    &[NamedJob, OwnLoop],
    &[Coordinator, StateInDestination],
    &[Replayable, Paged, Boundaries, Channel],
    &[RecordCopies, NoRecordCopies],
    &[InputEnds, InputContinues],
    &[Staged, Consuming, Direct, Savepoints, WriteAhead],
    &[Appends, Overwrites, Adds],
    &[NoSteps, FlatMap, Stateful, LargeState, Timer, Flaky, StatefulThenFlaky],
    &[NoRejections, RareRejections, LateSlowRejections, CapacityLimit, BrokenSink, ExceededBudget],
    &[DeadLetters, NoDeadLetters],
    &[DefaultSizes, TinySizes],
    &[OneCopy, RollingDeploy, Standbys],
];

/// A seed turns about half of these off, so that the frequent ones do not hide the others.
pub const EVENTS: &[Choice] = &[
    Deploy,
    BadDeploy,
    Kill,
    Freeze,
    Race,
    LostResponse,
    LateResponse,
    Outage,
    LongFault,
    Failover,
    TornRecord,
    Status,
    Seek,
    Skip,
    Redrive,
    Reset,
    Pause,
    DryRun,
    SlowPrompt,
    Rename,
];

/// A seed has about half of these.
const OPTIONS: &[Choice] = &[
    Parks,
    HandsOver,
    Stream,
    BlockedRecords,
    TracksPosition,
    BeginIfUnchanged,
    SkipSeen,
    ShortDeadlines,
    SinkSizes,
    TwoTables,
    CheckedCommits,
    SlowPublishing,
    LeavesState,
    SplitsPages,
    JoinedLetters,
    NamedRejects,
    CommitRow,
];
/// A seed with `Stream` has about half of these. Each also implies a stream.
pub(super) const STREAM_OPTIONS: &[Choice] = &[Increasing, UntilEnd, ResumesEarly];

/// The pairs that do not exist, or that the SDK documents as unsupported.
const CONFLICTS: &[(Choice, &[Choice])] = &[
    // A paged source always copies its records, and one that follows its API has no end.
    (Paged, &[NoRecordCopies, InputEnds]),
    (Stream, &[Replayable, Boundaries, Channel, SkipSeen]),
    (Increasing, &[Replayable, Boundaries, Channel, SkipSeen]),
    (UntilEnd, &[Replayable, Boundaries, Channel, SkipSeen]),
    (ResumesEarly, &[Replayable, Boundaries, Channel, SkipSeen, Increasing]),
    (SkipSeen, &[Replayable, Boundaries, Channel]),
    // These need to read an input again, or to end a checkpoint at any input.
    (Consuming, &[Channel]),
    (CapacityLimit, &[Paged, Boundaries, Channel]),
    (ExceededBudget, &[NoDeadLetters, Boundaries]),
    (BadDeploy, &[OneCopy, NoSteps, FlatMap, Flaky]),
    (TracksPosition, &[Staged, Consuming, WriteAhead]),
    (BeginIfUnchanged, &[Staged, Consuming, WriteAhead]),
    (CommitRow, &[Staged, Consuming, WriteAhead]),
    (CheckedCommits, &[Direct, Savepoints, WriteAhead, TwoTables]),
    (SlowPublishing, &[Direct, Savepoints, WriteAhead]),
    // `open` could not publish a full queue of commits in time.
    (SlowPublishing, &[ShortDeadlines]),
    // A one-trait sink keeps its records in its marker, which it writes atomically.
    (TornRecord, &[Direct, Savepoints, WriteAhead]),
    // Only a table's rows stop a renamed job, and an upsert would repeat nothing.
    (Rename, &[Staged, Consuming, Overwrites, OwnLoop]),
    // A job can divide only input that it can read again, and only before the decision.
    (LeavesState, &[Staged, Consuming, WriteAhead, Paged, Boundaries, Channel, OwnLoop, TwoTables]),
    (SplitsPages, &[Replayable, Boundaries, Channel]),
    (JoinedLetters, &[Staged, Consuming, WriteAhead, NoDeadLetters, OwnLoop]),
    (NamedRejects, &[Staged, Consuming, Direct, WriteAhead, NoDeadLetters, OwnLoop]),
    (Redrive, &[NoDeadLetters]),
    (Channel, &[Pause, Parks, HandsOver]),
    (Pause, &[OneCopy, RollingDeploy]),
    (HandsOver, &[OneCopy, RollingDeploy]),
    (Race, &[OneCopy]),
    // A `JobSink` has no source, steps, dead letters or commands.
    (OwnLoop, &[Paged, Boundaries, Channel, RecordCopies, Parks, HandsOver]),
    (OwnLoop, &[FlatMap, Stateful, LargeState, Timer, Flaky, StatefulThenFlaky]),
    (OwnLoop, &[DeadLetters, RareRejections, LateSlowRejections, CapacityLimit]),
    (OwnLoop, &[Status, Seek, Skip, Reset, Pause, DryRun, SlowPrompt]),
];

/// Choices, in the order of their declaration.
pub type Choices = BTreeSet<Choice>;

impl Choice {
    const fn bit(self) -> u128 {
        1 << self as u32
    }

    /// The bits of the choices that exclude this one.
    fn conflicts(self) -> u128 {
        static BY_CHOICE: LazyLock<[u128; 128]> = LazyLock::new(|| {
            let of_rows = ROWS.iter().flat_map(|row| row.iter().map(|choice| (*choice, *row)));
            let mut bits = [0; 128];
            for (one, others) in CONFLICTS.iter().copied().chain(of_rows) {
                for other in others.iter().filter(|other| **other != one) {
                    bits[one as usize] |= other.bit();
                    bits[*other as usize] |= one.bit();
                }
            }
            bits
        });
        BY_CHOICE[self as usize]
    }

    /// How often a value is drawn, relative to the others of its row.
    const fn weight(self) -> usize {
        match self {
            NamedJob => 9,
            // These take the most separate writes per commit, and so have the most races.
            StateInDestination | Staged => 2,
            _ => 1,
        }
    }

    /// One seed in this many draws an event or an option.
    const fn rarity(self) -> u64 {
        match self {
            // These replace the ordinary way to publish a commit.
            TwoTables | CheckedCommits => 4,
            // These replace the ordinary sizes of checkpoints.
            LeavesState | SplitsPages => 6,
            _ => 2,
        }
    }

    /// Each row, event and option has its own generator, so that adding one changes no other choice of a seed.
    fn rng(self, seed: u64) -> Rng {
        format!("{self:?}").bytes().fold(Rng::new(seed), |mut rng, byte| Rng::new(rng.next_u64() ^ u64::from(byte)))
    }
}

/// Whether these choices can occur together, and leave a value for each row.
pub fn are_compatible<'a>(choices: impl IntoIterator<Item = &'a Choice>) -> bool {
    let mut excluded = 0;
    for choice in choices {
        if excluded & choice.bit() != 0 {
            return false;
        }
        excluded |= choice.conflicts();
    }
    ROWS.iter().all(|row| row.iter().any(|value| excluded & value.bit() == 0))
}

/// Adds a seed's other choices to those in `with`. Returns `None` if that is impossible without those in `without`.
pub fn draw(seed: u64, with: &[Choice], without: &[Choice]) -> Option<Choices> {
    let fits = |chosen: &Choices, next: &Choice| !without.contains(next) && are_compatible(chosen.iter().chain([next]));
    let mut chosen = Choices::from_iter(with.iter().copied());
    for row in ROWS {
        let valid = row.iter().filter(|value| fits(&chosen, value));
        let weighted: Vec<_> = valid.flat_map(|value| vec![*value; value.weight()]).collect();
        if weighted.is_empty() {
            return None;
        }
        chosen.insert(row[0].rng(seed).pick(&weighted));
    }
    for choice in EVENTS.iter().chain(OPTIONS).chain(STREAM_OPTIONS) {
        let applies = chosen.contains(&Stream) || !STREAM_OPTIONS.contains(choice);
        if applies && choice.rng(seed).one_in(choice.rarity()) && fits(&chosen, choice) {
            chosen.insert(*choice);
        }
    }
    Some(chosen)
}

/// Whether a job can run with exactly these choices.
pub fn are_complete(choices: &Choices) -> bool {
    are_compatible(choices) && ROWS.iter().all(|row| row.iter().any(|value| choices.contains(value)))
}

/// Every pair of these values, the lesser first.
pub fn pairs(values: &Choices) -> impl Iterator<Item = (Choice, Choice)> {
    values.iter().flat_map(|first| values.range(first..).skip(1).map(|second| (*first, *second)))
}

/// The pairs that a campaign must cover.
pub fn valid_pairs() -> Vec<(Choice, Choice)> {
    let all = ROWS.iter().copied().flatten().chain(EVENTS).chain(OPTIONS).chain(STREAM_OPTIONS).copied().collect();
    pairs(&all).filter(|(one, other)| are_compatible([one, other])).collect()
}
