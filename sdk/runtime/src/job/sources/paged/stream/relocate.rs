//! Moves a stream for the commands `seek` and `accept`. No I/O.

use std::cmp::Ordering;

use super::{StreamPosition, StreamSource};
use crate::{
    error::Cause,
    job::{
        Relocate, Relocation,
        sources::paged::{
            Cursor,
            cursor::parse_cursor,
            parts::Part,
            relocate::{ACCEPTS_PAGE, IGNORES_START, unordered},
        },
    },
};

type Move<C> = Option<Relocation<StreamPosition<C>>>;

#[allow(private_bounds, reason = "the trait only abbreviates bounds, and these methods are private")]
impl<R, C: Cursor> StreamSource<R, C> {
    pub(super) fn plan_move(
        &self,
        request: &Relocate,
        committed: Option<&StreamPosition<C>>,
    ) -> Result<Move<C>, Cause> {
        Ok(match request {
            Relocate::Start if self.start.is_some() => Some(Relocation::back(StreamPosition::at(None), IGNORES_START)),
            Relocate::Start => committed.map(|_| Relocation::back(None, "reads without a cursor")),
            Relocate::PastFailure => None,
            Relocate::PastLoss => committed.and_then(past_stop),
            Relocate::At(text) => self.to_cursor(parse_cursor(text)?, committed),
            _ => return Err(Cause::new("a stream seeks to the start or to a cursor; write `--to cursor:VALUE`")),
        })
    }

    fn to_cursor(&self, cursor: C, committed: Option<&StreamPosition<C>>) -> Move<C> {
        const SKIPS: &str = "skips the records before this cursor";
        let Some((from, current)) = committed.and_then(|from| Some((from, from.cursor()?))) else {
            return Some(Relocation::forward(StreamPosition::at(Some(cursor)), SKIPS));
        };
        let direction = match &self.assembler.order {
            Some(order) => Some((order.compare)(&cursor, current)),
            None => (cursor == *current).then_some(Ordering::Equal),
        };
        let to = StreamPosition::at(Some(cursor));
        match direction {
            Some(Ordering::Greater) => Some(Relocation::forward(to, SKIPS)),
            Some(Ordering::Less) => Some(Relocation::back(to, format!("repeats input up to {from}"))),
            Some(Ordering::Equal) if from.part.is_some() => {
                Some(Relocation::back(to, format!("repeats input up to {from}")))
            }
            Some(Ordering::Equal) if from.group.is_some() || from.is_shared || from.has_other_records => {
                Some(Relocation::forward(to, "skips any unread records that have this cursor"))
            }
            Some(Ordering::Equal) => None,
            None => Some(Relocation::unordered(to, unordered(from))),
        }
    }
}

/// The move of `accept`: clears the flag or the digest at which the job has stopped.
fn past_stop<C: Clone>(from: &StreamPosition<C>) -> Move<C> {
    let mut to = from.clone();
    if from.is_shared {
        to.is_shared = false;
        // A connection from the previous cursor would meet the same page again.
        if to.group.take().is_some() {
            to.digest = None;
        }
        Some(Relocation::forward(to, "continues after a cursor that unread records have too"))
    } else if from.has_other_records {
        to.has_other_records = false;
        to.digest = None;
        Some(Relocation::forward(to, "skips the page with which the feed repeats this cursor"))
    } else {
        let to = to.with_part(from.part.map(Part::accepted));
        (to.part != from.part).then(|| Relocation::forward(to, ACCEPTS_PAGE))
    }
}
