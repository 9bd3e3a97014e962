//! Commands on a source whose splits store positions for each other.

use std::sync::Arc;

use ratified_protocol::{ClientName, MaybeKnown, TxnState};

use super::{
    confirmation::changed,
    moves::{Move, gone_before, move_error, repair, resolving},
    operator::{Operator, Part},
    returns::{accept_partial, is_partial, loss_of, unknown_end},
};
use crate::{
    commit::{Inspector, Published, Unchanged},
    connector::{
        Source,
        erased::{DynSource, Position},
        position::{Checkpoint, RecentRejections},
    },
    error::Cause,
    job::{JobError, advice::diagnosis::published},
};

/// Tells commands where each split stands, if a *lead* split commits the positions of others together with its own.
pub trait SharedPositions<P>: Send + Sync {
    /// Whether this position holds those of other splits.
    fn is_lead(&self, position: &P) -> bool;

    /// Each client's own position, in the same order, given the stored ones.
    ///
    /// # Errors
    /// A position depends on a client that is not listed.
    fn resolve(&self, stored: &[(ClientName, Option<P>)]) -> Result<Vec<Option<P>>, Cause>;

    /// Each client's own position at the end of the destination's output. `None` if no client has stored another's.
    ///
    /// # Errors
    /// The destination has a gap that no position can describe.
    fn restore(&self, splits: &[SplitRecords<P>]) -> Result<Option<Vec<Option<P>>>, Cause>;
}

/// What the coordinator and the destination have stored for one client.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct SplitRecords<P> {
    /// The client.
    pub client: ClientName,
    /// The position of its last commit at the coordinator.
    pub committed: Option<P>,
    /// The position of its last commit in the destination.
    pub published: Option<P>,
    /// Whether the destination is ahead or behind, or has yet to get a commit.
    pub has_diverged: bool,
    /// Whether none of its commits needs to be written again, although it has diverged.
    pub is_complete: bool,
}

impl<P> SplitRecords<P> {
    /// Creates the records of one client.
    pub fn new(client: ClientName, committed: Option<P>, published: Option<P>, has_diverged: bool) -> Self {
        Self { client, committed, published, has_diverged, is_complete: false }
    }
}

pub(in crate::job) fn erase_shared<Src: Source>(
    shared: Arc<dyn SharedPositions<Src::Position>>,
) -> Arc<dyn SharedPositions<Position>> {
    Arc::new(Erased::<Src>(shared))
}

struct Erased<Src: Source>(Arc<dyn SharedPositions<Src::Position>>);

impl<Src: Source> Erased<Src> {
    fn typed(position: Option<&Position>) -> Option<Src::Position> {
        position.map(Position::typed).cloned()
    }

    fn erased(positions: Vec<Option<Src::Position>>) -> Vec<Option<Position>> {
        positions.into_iter().map(|position| position.map(Position::new)).collect()
    }
}

impl<Src: Source> SharedPositions<Position> for Erased<Src> {
    fn is_lead(&self, position: &Position) -> bool {
        self.0.is_lead(position.typed())
    }

    fn resolve(&self, stored: &[(ClientName, Option<Position>)]) -> Result<Vec<Option<Position>>, Cause> {
        let stored: Vec<_> =
            stored.iter().map(|(client, position)| (client.clone(), Self::typed(position.as_ref()))).collect();
        self.0.resolve(&stored).map(Self::erased)
    }

    fn restore(&self, splits: &[SplitRecords<Position>]) -> Result<Option<Vec<Option<Position>>>, Cause> {
        let typed = |split: &SplitRecords<Position>| SplitRecords {
            client: split.client.clone(),
            committed: Self::typed(split.committed.as_ref()),
            published: Self::typed(split.published.as_ref()),
            has_diverged: split.has_diverged,
            is_complete: split.is_complete,
        };
        Ok(self.0.restore(&splits.iter().map(typed).collect::<Vec<_>>())?.map(Self::erased))
    }
}

/// What a return to the destination's last commits does about commits that it has lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Gaps {
    /// `seek --to destination` reads their input again.
    Filled,
    /// `accept` gives their output up.
    Kept,
}

impl Gaps {
    fn keeps(self, part: &Part) -> bool {
        self == Self::Kept && part.found.problem.as_ref().is_some_and(|problem| problem.is_loss())
    }
}

pub(super) fn has_diverged(part: &Part) -> bool {
    part.found.problem.is_some() || part.found.pending > 0 || part.found.is_mid_commit
}

fn encoded(source: &dyn DynSource, position: Option<&Position>, state: &[u8]) -> Result<Vec<u8>, JobError> {
    let Some(position) = position else { return Ok(Vec::new()) };
    let checkpoint = Checkpoint { position: &position.encode()?, recent: RecentRejections::default(), state };
    Ok(checkpoint.encode(&source.describe(position)))
}

/// The move that gives a part the position that another has stored for it.
pub(super) fn write_back(part: &Part) -> Option<Move> {
    Some(Move::new(part.resolved.clone()?, "stores the position that it shared with other partitions", None))
}

impl Operator {
    /// Makes each part show its own position.
    pub(super) fn resolve_shared(&self, parts: &mut [Part]) -> Result<(), JobError> {
        let Some(shared) = &self.shared else { return Ok(()) };
        let sources = parts.iter().filter(|part| part.source.is_some());
        let stored: Vec<_> = sources.map(|part| (part.client.clone(), part.position().ok().flatten())).collect();
        let resolved = shared.resolve(&stored).map_err(move_error)?;
        let sources = parts.iter_mut().filter(|part| part.source.is_some());
        for ((part, (_, stored)), own) in sources.zip(stored).zip(resolved) {
            part.is_lead = stored.as_ref().is_some_and(|stored| shared.is_lead(stored));
            if let Some(source) = part.source.as_ref().filter(|_| own != stored) {
                part.resolved = Some(encoded(&**source, own.as_ref(), &[])?);
            }
        }
        Ok(())
    }

    /// Keeps a frozen owner from committing for other parts once those have their own positions again.
    pub(super) async fn fence_leads(&mut self, parts: &mut [Part]) -> Result<(), JobError> {
        for part in parts.iter_mut().filter(|part| part.is_lead && !part.found.has_other_store) {
            let builder = self.job.sink_builder(part.split.as_ref());
            let opened = Unchanged::since(&part.found).fence(&builder, &part.client).await?;
            let mut prepared =
                opened.unfinished.iter().filter(|txn| txn.state == MaybeKnown::Known(TxnState::Prepared));
            // A prepared transaction that the inspection did not see could still move the position.
            if prepared.any(|txn| Some(txn.txn_id) != part.found.undecided) {
                return Err(changed(&part.client));
            }
            part.found.item.iter_mut().for_each(|item| item.epoch = opened.epoch);
        }
        Ok(())
    }

    /// Gives every part its own position, the leads last.
    pub(super) async fn dissolve(&mut self, inspector: &Inspector, parts: &mut [Part]) -> Result<(), JobError> {
        for is_lead in [false, true] {
            for part in parts.iter_mut().filter(|part| part.is_lead == is_lead) {
                let Some(planned) = write_back(part) else { continue };
                self.apply(part, planned, false).await?;
                part.found = inspector.inspect(&part.client).await?;
                part.resolved = None;
            }
        }
        Ok(())
    }

    /// The moves of `seek --to destination` for the parts with a source. `None` if each part has only its own records.
    pub(super) async fn plan_shared_return(
        &mut self,
        inspector: &Inspector,
        parts: &mut [Part],
        has_records: bool,
        gaps: Gaps,
    ) -> Result<Option<Vec<Option<Move>>>, JobError> {
        let Some(shared) = self.shared.clone().filter(|_| parts.iter().any(has_diverged)) else { return Ok(None) };
        let mut records = Vec::new();
        let mut commits = Vec::new();
        for part in parts.iter_mut().filter(|part| part.source.is_some()) {
            let published = published(inspector, &part.client, &part.found, has_records).await?;
            let published = if gaps == Gaps::Kept { published } else { Published::verified(published) };
            let position = published.as_ref().ok().and_then(Option::as_ref).map(|commit| &commit.position[..]);
            let committed = part.decode(part.found.position.as_deref()).ok().flatten();
            let mut split =
                SplitRecords::new(part.client.clone(), committed, part.decode(position)?, has_diverged(part));
            // A commit is published only onto its predecessors, so a later one proves all that the coordinator knows.
            let last = published.as_ref().ok().and_then(Option::as_ref).map(|commit| commit.write.txn);
            split.is_complete = last > part.found.last_txn() || gaps.keeps(part);
            records.push(split);
            commits.push(published);
        }
        let Some(positions) = shared.restore(&records).map_err(move_error)? else { return Ok(None) };
        let mut moves = Vec::new();
        let sources = parts.iter_mut().filter(|part| part.source.is_some());
        for ((part, published), position) in sources.zip(commits).zip(positions) {
            let is_backward = part.position().ok().flatten() != position && !part.is_behind();
            let gone = if is_backward { gone_before(part, position.as_ref()).await } else { String::new() };
            let planned = match published {
                _ if gaps.keeps(part) => Ok(self.keep_gap(part, position)?),
                Ok(published) => self.return_to(part, published, position, gaps)?,
                Err(why) => Err(why),
            };
            match planned {
                Ok(mut planned) => {
                    planned.iter_mut().for_each(|planned| planned.effect += &gone);
                    moves.push(planned);
                }
                Err(why) => return Err(self.cannot_return(part, &unknown_end(part, &why)).await),
            }
        }
        Ok(Some(moves))
    }

    fn keep_gap(&self, part: &Part, position: Option<Position>) -> Result<Option<Move>, JobError> {
        let Some(source) = &part.source else { return Ok(None) };
        let state = part.checkpoint()?.map_or(&[][..], |stored| stored.state);
        Ok(resolving(part, Some(Move::new(encoded(&**source, position.as_ref(), state)?, "accept", None)), false))
    }

    /// The inner error says why the part cannot return.
    fn return_to(
        &self,
        part: &Part,
        published: Option<Published>,
        position: Option<Position>,
        gaps: Gaps,
    ) -> Result<Result<Option<Move>, String>, JobError> {
        let is_unchanged = !has_diverged(part) && position == part.position()?;
        let Some(source) = part.source.as_ref().filter(|_| !is_unchanged) else {
            return Ok(Ok(resolving(part, None, false)));
        };
        let stored = Checkpoint::of_commit(published.as_ref().map(|commit| &commit.position[..]))?;
        let state = stored.map_or(&[][..], |stored| stored.state);
        let description =
            position.as_ref().map_or_else(|| "its start".to_owned(), |position| source.describe(position));
        let own = part.decode(published.as_ref().map(|commit| &commit.position[..]))?;
        if self.job.transformation().step.properties.is_stateful
            && own.map(|own| source.describe(&own)) != position.as_ref().map(|_| description.clone())
        {
            return Ok(Err("it has no transform state for its last output".to_owned()));
        }
        let checkpoint = encoded(&**source, position.as_ref(), state)?;
        let loss = published.as_ref().map(loss_of).unwrap_or_default();
        let is_partial = gaps == Gaps::Kept && published.as_ref().is_some_and(is_partial);
        let command = if gaps == Gaps::Kept { "accept" } else { "seek" };
        let effect = format!("{command}: continues after {description}, where the destination's output ends{loss}");
        let replays_after = has_diverged(part).then(|| published.as_ref().map(|commit| commit.write.txn));
        let repair = repair(part, true, published).filter(|_| has_diverged(part) || part.found.has_other_store);
        let mut planned = Move::new(checkpoint, effect, repair);
        planned.replays_after = replays_after;
        if is_partial {
            accept_partial(&mut planned);
        }
        Ok(Ok(Some(planned)))
    }
}
