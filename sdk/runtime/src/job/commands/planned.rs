//! A `Move` is a planned commit without output, which gives one part another position. This file builds one from the
//! `Relocation` with which a source responds to a request to move. `moves.rs` applies it.

use ratified_protocol::TxnId;

use super::{consent::MoveKind, operator::Operator, part::Part};
use crate::{
    commit::{Notes, Repair, RuntimeError},
    connector::{Replay, erased::Position},
    job::{
        JobError, Relocate, Relocation,
        advice::{self, diagnosis::replay},
    },
};

#[derive(Default)]
pub(super) struct Move {
    /// The encoded position and transform state. Empty for the start of the input.
    pub(super) checkpoint: Vec<u8>,
    /// The text of the preview.
    pub(super) effect: String,
    pub(super) repair: Option<Repair>,
    /// Whether committed input is read again although the destination may have its output.
    pub(super) repeats: bool,
    pub(super) replayed: Replayed,
    /// Whether the old position accounts for input that may be gone. The new one need not.
    pub(super) forgets_input: bool,
    /// Only the operator's `--forward` says that the move repeats nothing.
    pub(super) is_declared_forward: bool,
    /// The notes of the job under its other name.
    pub(super) notes: Option<Box<Notes>>,
}

/// The commits whose input a move reads again, which outdates their dead letters.
#[derive(Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum Replayed {
    #[default]
    Nothing,
    All,
    After(TxnId),
}

/// What a move does with the transform's state and with unpublished commits. `seek --to start` discards them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum History {
    Keep,
    Discard,
}

impl Move {
    pub(super) fn new(checkpoint: Vec<u8>, effect: impl Into<String>) -> Self {
        Self { checkpoint, effect: effect.into(), ..Self::default() }
    }

    /// A move that commits the part's present checkpoint again.
    pub(super) fn in_place(part: &Part, effect: impl Into<String>) -> Self {
        Self::new(part.encoded().unwrap_or_default().to_vec(), effect)
    }

    pub(super) fn with_repair(self, repair: Repair) -> Self {
        Self { repair: Some(repair), ..self }
    }

    /// Makes the move also resolve the difference between the part and its destination, if there is one.
    /// `repair_returning_to(None)` drops all unpublished commits, and `repair_keeping_pending` publishes them.
    pub(super) fn resolving(mut self, part: &Part, history: History) -> Self {
        let is_unfinished = part.found.pending > 0 || part.found.is_mid_commit;
        match (&part.found.problem, history) {
            (Some(problem), History::Discard) => {
                self.effect += &format!(": {}", advice::fact(problem));
                self.with_repair(part.repair_returning_to(None))
            }
            (Some(problem), History::Keep) => {
                let consequence = match problem {
                    RuntimeError::SinkAhead { .. } => "they stay as they are",
                    _ => "the lost output is not written again",
                };
                self.effect += &format!(": {}; {consequence}", advice::fact(problem));
                self.with_repair(part.repair_keeping_pending())
            }
            (None, _) if part.found.has_other_store => self.with_repair(part.repair_keeping_pending()),
            // A new start does not need unfinished commits. They may have lost their data, or would reach an emptied
            // table.
            (None, History::Discard) if is_unfinished => self.with_repair(part.repair_returning_to(None)),
            (None, _) => self,
        }
    }

    pub(super) fn kind(&self, part: &Part) -> MoveKind {
        let replays = self.repeats || self.replayed != Replayed::Nothing;
        MoveKind {
            replays,
            lacks_input: replays && self.forgets_input,
            accepts_difference: part.found.problem.is_some(),
            declared_forward_from: self.is_declared_forward.then(|| part.encoded().unwrap_or_default().to_vec()),
        }
    }
}

/// The move of a part that keeps its position. `None` unless the part has a difference to resolve.
pub(super) fn resolve_in_place(part: &Part) -> Option<Move> {
    let effect = match part.found.problem {
        Some(_) => "accept",
        None if part.found.has_other_store => {
            "accepts the restored or replaced coordinator, which agrees with the destination"
        }
        None => return None,
    };
    Some(Move::in_place(part, effect).resolving(part, History::Keep))
}

impl Operator {
    /// Moves past the lost or unreadable input that `request` names. `None` if the source finds none.
    pub(super) async fn plan_past(
        &mut self,
        part: &mut Part,
        command: &str,
        request: Relocate,
    ) -> Result<Option<Move>, JobError> {
        let committed = part.position()?;
        let Some(source) = &mut part.source else { return Ok(None) };
        let relocation = source.relocate(&request, committed.as_ref()).await.map_err(move_error)?;
        let Some(relocation) = relocation else { return Ok(None) };
        self.plan_move(part, command, relocation, History::Keep).await.map(Some)
    }

    /// Encodes a source's new position, together with the transform's state that belongs to it. A relocation
    /// `is_unordered` if the source cannot compare it with the committed position, as with an opaque cursor.
    pub(super) async fn plan_move(
        &mut self,
        part: &mut Part,
        command: &str,
        relocation: Relocation<Position>,
        history: History,
    ) -> Result<Move, JobError> {
        let Relocation { position, mut effect, repeats, is_unordered, .. } = relocation;
        let starts_over = history == History::Discard;
        if starts_over {
            effect += &describe_gone_input(part, None).await;
        } else if repeats {
            effect += &describe_gone_input(part, position.as_ref()).await;
        }
        let replayed = if repeats { Replayed::All } else { Replayed::Nothing };
        let forgets_input = part.client == self.job.name && !describe_gone_input(part, None).await.is_empty();
        let mut step = self.job.transformation().step;
        let is_stateful = step.properties.is_stateful && part.source.is_some();
        let Some((position, source)) = position.zip(part.source.as_ref()) else {
            // The part returns to the start of its input, where a position may mean another input than before.
            let cleared = if is_stateful { "; clears the transform's state" } else { "" };
            let planned = Move::new(Vec::new(), format!("{command}: {effect}{cleared}"));
            return Ok(Move { repeats: repeats || starts_over, replayed, forgets_input, ..planned });
        };
        let description = source.describe(&position);
        let kept = part.checkpoint().ok().flatten().filter(|_| !starts_over).map(|stored| stored.state.to_vec());
        if is_stateful && repeats && kept.is_some() {
            return Err(would_count_twice(&effect, is_unordered));
        }
        if repeats && is_unordered {
            effect += "; without --forward, it counts as a replay";
        }
        let state = match kept {
            None if is_stateful => {
                effect += "; the transform's state starts empty";
                let empty = self.job.load_state(&part.client, None).await?;
                // The sequence only names a stored snapshot. (0, 0) precedes every commit, so a later cleanup can
                // remove it.
                empty.save(step.chain.states(), (0, 0)).await.map_err(JobError::State)?.encode()
            }
            kept => kept.unwrap_or_default(),
        };
        let effect = format!("{command}: {effect}; continues after {description}");
        Ok(Move { repeats, replayed, forgets_input, ..Move::new(part.encode(Some(&position), &state)?, effect) })
    }
}

fn would_count_twice(effect: &str, is_unordered: bool) -> JobError {
    let problem = if is_unordered {
        format!(
            "{effect}. The transform's state would count repeated input twice. If the target is after all committed \
             input, add --forward. Otherwise"
        )
    } else {
        format!("this {effect}, but the transform's state already includes that input;")
    };
    JobError::Command(format!("{problem} use `seek --to start`, which also clears the state"))
}

/// For a preview: the committed input after `from` that cannot be read again. Empty if there is none.
pub(super) async fn describe_gone_input(part: &mut Part, from: Option<&Position>) -> String {
    // `reached` is the position of a commit that only the destination knows. The part's state is then *behind*.
    let committed = part.reached.clone().map_or_else(|| part.position(), |reached| Ok(Some(reached)));
    let has_input = !matches!(committed, Ok(None)) || part.is_behind();
    let has_other_input = from.is_none() && part.found.lineage.has_other_input();
    let Some(source) = part.source.as_deref_mut().filter(|_| has_input) else { return String::new() };
    match replay(source, from, committed.ok().flatten().as_ref()).await {
        Replay::Complete if has_other_input => "; the destination may have rows that the input lacks".to_owned(),
        Replay::Complete => String::new(),
        Replay::Gone(input) => format!("; the source no longer has {input}"),
        Replay::Unknown => "; any input that the source has discarded is not read again".to_owned(),
    }
}

/// Converts the error of a source that cannot move. A changed input has a remedy of its own.
pub(super) fn move_error(why: crate::error::Cause) -> JobError {
    if why.replacement().is_some() { JobError::Source(why) } else { JobError::Command(why.to_string()) }
}
