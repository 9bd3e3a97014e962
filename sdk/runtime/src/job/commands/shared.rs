//! Support for a source whose splits share commits: one split, the *lead*, stores the positions of others with its own.
//!
//! A command moves each part by itself. It therefore first works out each part's own position, and fences the leads.
//! It then stores those positions, the leads' last, so that a crash in between loses none.

use std::sync::Arc;

use ratified_protocol::{ClientName, MaybeKnown, TxnState};

use super::{
    operator::Operator,
    part::Part,
    planned::{Move, move_error},
};
use crate::{
    commit::{Inspector, Unchanged},
    connector::{Source, erased::Position},
    error::Cause,
    job::JobError,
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

/// The move that gives a part the position that another has stored for it.
pub(super) fn store_own_position(part: &Part) -> Option<Move> {
    Some(Move::new(part.resolved.clone()?, "stores the position that it shared with other partitions"))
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
            if own != stored {
                part.resolved = Some(part.encode(own.as_ref(), &[])?);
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
                return Err(part.changed_since_preview());
            }
            if let Some(item) = &mut part.found.item {
                item.epoch = opened.epoch;
            }
        }
        Ok(())
    }

    pub(super) async fn store_own_positions(
        &mut self,
        inspector: &Inspector,
        parts: &mut [Part],
    ) -> Result<(), JobError> {
        for is_lead in [false, true] {
            for part in parts.iter_mut().filter(|part| part.is_lead == is_lead) {
                let Some(planned) = store_own_position(part) else { continue };
                self.apply(part, planned).await?;
                part.found = inspector.inspect(&part.client).await?;
                part.resolved = None;
            }
        }
        Ok(())
    }
}
