//! Returns to the destination's last commits, like `returns.rs`, for splits that store positions for each other.
//!
//! One split's last commit does not show where its output ends, because another may have committed for it since. So
//! this collects the records of all splits, lets the source work out each position, and plans a move to it. A part has
//! *diverged* if the destination is ahead or behind, or has yet to get a commit. It `is_behind` if the destination is
//! ahead.

use super::{
    SplitRecords,
    operator::Operator,
    part::Part,
    planned::{History, Move, Replayed, describe_gone_input, move_error, resolve_in_place},
    returns::{accept_partial, describe_loss, is_partial},
};
use crate::{
    commit::{Inspector, LastPublished, Published},
    connector::{erased::Position, position::Checkpoint},
    job::{JobError, advice::diagnosis::published},
};

/// What the command does about commits that the destination has lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LostCommits {
    /// `seek --to destination` reads their input again.
    Rewrite,
    /// `accept` gives their output up.
    Accept,
}

impl LostCommits {
    fn accepts_loss_of(self, part: &Part) -> bool {
        self == Self::Accept && part.found.problem.as_ref().is_some_and(|problem| problem.is_loss())
    }
}

impl Operator {
    /// The move of each part that has a source. `None` if no part has diverged, or none has committed for another.
    pub(super) async fn plan_shared_return(
        &mut self,
        inspector: &Inspector,
        parts: &mut [Part],
        has_records: bool,
        lost: LostCommits,
    ) -> Result<Option<Vec<Option<Move>>>, JobError> {
        let Some(shared) = self.shared.clone().filter(|_| parts.iter().any(Part::has_diverged)) else {
            return Ok(None);
        };
        let mut records = Vec::new();
        let mut last_commits = Vec::new();
        for part in parts.iter_mut().filter(|part| part.source.is_some()) {
            let published = published(inspector, &part.client, &part.found, has_records).await?;
            // `verified` turns a commit whose output may be lost into `Unknown`.
            let published = if lost == LostCommits::Accept { published } else { published.verified() };
            let last = published.commit();
            // A commit is published only onto its predecessors, so a later one proves all that the coordinator knows.
            let is_ahead = last.map(|commit| commit.write.txn) > part.found.last_txn();
            records.push(SplitRecords {
                client: part.client.clone(),
                committed: part.decode(part.found.position.as_deref()).ok().flatten(),
                published: part.decode(last.map(|commit| commit.position.as_slice()))?,
                has_diverged: part.has_diverged(),
                is_complete: is_ahead || lost.accepts_loss_of(part),
            });
            last_commits.push(published);
        }
        let Some(targets) = shared.restore(&records).map_err(move_error)? else { return Ok(None) };
        let mut moves = Vec::new();
        let sources = parts.iter_mut().filter(|part| part.source.is_some());
        for ((part, published), target) in sources.zip(last_commits).zip(targets) {
            let is_backward = part.position().ok().flatten() != target && !part.is_behind();
            let gone = if is_backward { describe_gone_input(part, target.as_ref()).await } else { String::new() };
            let last = match published {
                LastPublished::Commit(last) => Some(last),
                LastPublished::Unknown(why) if !lost.accepts_loss_of(part) => {
                    return Err(self.unknown_end(part, &why).await);
                }
                LastPublished::Unknown(_) | LastPublished::NoCommit => None,
            };
            let mut planned = if lost.accepts_loss_of(part) {
                let state = part.checkpoint()?.map_or(&[][..], |stored| stored.state);
                Some(Move::new(part.encode(target.as_ref(), state)?, "accept").resolving(part, History::Keep))
            } else if !part.has_diverged() && target == part.position()? {
                resolve_in_place(part) // No move, unless a replaced coordinator must be accepted.
            } else if self.lacks_state_at(part, last.as_ref(), target.as_ref())? {
                return Err(self.unknown_end(part, "it has no transform state for its last output").await);
            } else {
                Some(plan_split_return(part, last, target.as_ref(), lost)?)
            };
            if let Some(planned) = &mut planned {
                planned.effect += &gone;
            }
            moves.push(planned);
        }
        Ok(Some(moves))
    }

    /// The transform's state comes from the part's own `last` commit, so it fits only that commit's position.
    fn lacks_state_at(
        &self,
        part: &Part,
        last: Option<&Published>,
        target: Option<&Position>,
    ) -> Result<bool, JobError> {
        let Some(source) = &part.source else { return Ok(false) };
        let own = part.decode(last.map(|commit| commit.position.as_slice()))?;
        let is_stateful = self.job.transformation().step.properties.is_stateful;
        Ok(is_stateful && own.map(|own| source.describe(&own)) != target.map(|target| source.describe(target)))
    }
}

/// Moves to `target`, with the transform's state of the part's `last` commit in the destination.
fn plan_split_return(
    part: &Part,
    last: Option<Published>,
    target: Option<&Position>,
    lost: LostCommits,
) -> Result<Move, JobError> {
    let stored = Checkpoint::of_commit(last.as_ref().map(|commit| commit.position.as_slice()))?;
    let checkpoint = part.encode(target, stored.map_or(&[][..], |stored| stored.state))?;
    let description = match (&part.source, target) {
        (Some(source), Some(target)) => source.describe(target),
        _ => "its start".to_owned(),
    };
    let loss = last.as_ref().map(describe_loss).unwrap_or_default();
    let accepts_partial = lost == LostCommits::Accept && last.as_ref().is_some_and(is_partial);
    let command = if lost == LostCommits::Accept { "accept" } else { "seek" };
    let effect = format!("{command}: continues after {description}, where the destination's output ends{loss}");
    let mut planned = Move::new(checkpoint, effect);
    if part.has_diverged() {
        planned.replayed = last.as_ref().map_or(Replayed::All, |commit| Replayed::After(commit.write.txn));
    }
    if part.has_diverged() || part.found.has_other_store {
        planned.repair = Some(part.repair_returning_to(last));
    }
    if accepts_partial {
        accept_partial(&mut planned); // Only some sinks have that commit, and the rest of it may be lost.
    }
    Ok(planned)
}
