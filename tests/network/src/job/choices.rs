//! The choices of a seed, and the pairs of them that can occur together.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use self::Choice::*;
use crate::entropy::Dice;

/// A property of a simulated job, or a kind of event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[allow(missing_docs, reason = "ROWS and EVENTS group the values, and most need no explanation")]
pub enum Choice {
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
    LostResponse,
    LateResponse,
    Outage,
    /// The database loses its last writes.
    Failover,
    Status,
    Seek,
    Skip,
    Redrive,
    Reset,
    Pause,

    Parks,
    HandsOver,
    /// The pages arrive through a `StreamSource`.
    Stream,
    /// Some records fail temporarily in the sink, several times in a row.
    BlockedRecords,
    TracksPosition,
}

/// A seed has one value of each row.
pub const ROWS: &[&[Choice]] = &[
    &[Coordinator, StateInDestination],
    &[Replayable, Paged, Boundaries, Channel],
    &[RecordCopies, NoRecordCopies],
    &[InputEnds, InputContinues],
    &[Staged, Consuming, Direct, Savepoints, WriteAhead],
    &[Appends, Overwrites, Adds],
    &[NoSteps, FlatMap, Stateful, LargeState, Timer, Flaky, StatefulThenFlaky],
    &[NoRejections, RareRejections, LateSlowRejections, CapacityLimit, BrokenSink],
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
    LostResponse,
    LateResponse,
    Outage,
    Failover,
    Status,
    Seek,
    Skip,
    Redrive,
    Reset,
    Pause,
];

/// A seed has about half of these. They have their own dice, so that adding one changes no other choice of a seed.
const OPTIONS: &[Choice] = &[Pause, Parks, HandsOver, Stream, BlockedRecords, TracksPosition];

/// A seed plus this number is the same seed without any of the options. Kept seeds use it to keep their course.
pub(super) const WITHOUT_OPTIONS: u64 = 1_000_000_000;

/// The pairs that do not exist, or that the SDK documents as unsupported.
const CONFLICTS: &[(Choice, &[Choice])] = &[
    // A paged source always copies its records, and one that follows its API has no end.
    (Paged, &[NoRecordCopies, InputEnds]),
    (Stream, &[Replayable, Boundaries, Channel, NoRecordCopies, InputEnds, CapacityLimit]),
    // These need to read an input again, or to end a checkpoint at any input.
    (Consuming, &[Channel]),
    (CapacityLimit, &[Paged, Boundaries, Channel]),
    (BadDeploy, &[OneCopy, NoSteps, FlatMap, Flaky]),
    (TracksPosition, &[Staged, Consuming, WriteAhead]),
    (Redrive, &[NoDeadLetters]),
    (Channel, &[Pause, Parks, HandsOver]),
    (Pause, &[OneCopy, RollingDeploy]),
    (HandsOver, &[OneCopy, RollingDeploy]),
];

fn are_in_conflict(one: Choice, other: Choice) -> bool {
    let lists = |first, second| CONFLICTS.iter().any(|(choice, others)| *choice == first && others.contains(&second));
    lists(one, other) || lists(other, one)
}

/// The choices of a seed, and the kinds of event that it allows.
pub fn of_seed(seed: u64) -> BTreeSet<Choice> {
    draw(seed).0
}

/// Also returns the dice for the rest of the seed.
pub(super) fn draw(seed: u64) -> (BTreeSet<Choice>, Dice) {
    let mut dice = Dice::new(seed % WITHOUT_OPTIONS);
    let mut chosen = BTreeSet::new();
    let fits = |chosen: &BTreeSet<Choice>, next: Choice| !chosen.iter().any(|choice| are_in_conflict(*choice, next));
    for row in ROWS {
        let valid: Vec<_> = row.iter().copied().filter(|value| fits(&chosen, *value)).collect();
        chosen.insert(dice.pick(&valid));
    }
    for event in EVENTS.iter().filter(|event| !OPTIONS.contains(event)) {
        if dice.one_in(2) && fits(&chosen, *event) {
            chosen.insert(*event);
        }
    }
    let mut option_dice = Dice::new(!seed);
    for option in OPTIONS {
        if seed < WITHOUT_OPTIONS && option_dice.one_in(2) && fits(&chosen, *option) {
            chosen.insert(*option);
        }
    }
    (chosen, dice)
}

/// Every pair of these values, the lesser first.
pub fn pairs(values: &BTreeSet<Choice>) -> impl Iterator<Item = (Choice, Choice)> {
    values.iter().flat_map(|first| values.range(first..).skip(1).map(|second| (*first, *second)))
}

/// The pairs that a campaign must cover.
pub fn valid_pairs() -> Vec<(Choice, Choice)> {
    let all = ROWS.iter().copied().flatten().chain(EVENTS).chain(OPTIONS).copied().collect();
    let share_row = |one, other| ROWS.iter().any(|row| row.contains(&one) && row.contains(&other));
    pairs(&all).filter(|&(one, other)| !share_row(one, other) && !are_in_conflict(one, other)).collect()
}
