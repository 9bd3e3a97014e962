//! Moves a paged source for the commands `seek`, `accept` (`PastLoss`) and `skip` (`PastFailure`). Besides its cursor,
//! a position has the number of records `read` of the last page, the ids that `skip_seen` has `seen`, and the `part` of
//! a page that a sink which splits pages has committed. A digest reveals a change of those records.

use super::{
    Cursor, Page, PagedPosition, PagedSource, Record,
    cursor::{EXPIRED, parse_cursor},
    parts::Part,
};
use crate::{
    error::Cause,
    job::{Relocate, Relocation},
};

const PROGRESS_PAGES: u64 = 100;
/// The cursor of `start_at` may be the present time, so it could skip records.
pub(super) const IGNORES_START: &str = "reads without a cursor, and ignores start_at";

pub(super) const ACCEPTS_PAGE: &str =
    "takes as many records of the changed page as read, which skips one for each that was removed";

#[allow(private_bounds, reason = "the traits only abbreviate bounds, and these methods are private")]
impl<R: Record, C: Cursor> PagedSource<R, C> {
    pub(super) async fn plan_move(
        &self,
        request: &Relocate,
        committed: Option<&PagedPosition<C>>,
    ) -> Result<Option<Relocation<PagedPosition<C>>>, Cause> {
        let from = committed.cloned().unwrap_or(PagedPosition::at(None));
        let (to, effect) = match request {
            Relocate::Start if self.start.is_some() => {
                return Ok(Some(Relocation::back(PagedPosition::at(None), IGNORES_START)));
            }
            Relocate::Start => return Ok(committed.map(|_| Relocation::back(None, "fetches all pages again"))),
            Relocate::PastFailure => return Ok(None),
            Relocate::At(text) => return Ok(to_cursor(&from, parse_cursor(text)?)),
            Relocate::End => {
                let cursor = committed.map_or(&self.start, |committed| &committed.cursor);
                let mut first = PagedPosition::at(cursor.clone());
                first.seen = from.seen.clone();
                (self.find_end(first).await?, "skips all present records")
            }
            Relocate::PastLoss if committed.is_none() && self.start.is_some() => return Ok(None),
            Relocate::PastLoss if from.part.is_some() => {
                // `accepted` removes the part's digest, so that the changed page passes.
                (from.clone().with_part(from.part.map(Part::accepted)), ACCEPTS_PAGE)
            }
            Relocate::PastLoss => {
                let page = self.fetch_after_waits(&from).await.map_err(|error| match error.is_lost() {
                    true => Cause::new(format!("{error}. {EXPIRED}")),
                    false => error,
                })?;
                (from.within(&page.records, from.read, &*self.identify), ACCEPTS_PAGE)
            }
            _ => {
                return Err(Cause::new(
                    "a paged source seeks to the start, the end or a cursor; write `--to cursor:VALUE`",
                ));
            }
        };
        Ok((to != from).then(|| Relocation::forward(to, effect)))
    }

    async fn find_end(&self, mut position: PagedPosition<C>) -> Result<PagedPosition<C>, Cause> {
        let mut pages = 0_u64;
        loop {
            let page = self.fetch_after_waits(&position).await?;
            let outcome = self.evaluate(&position, &page)?;
            if !outcome.has_more {
                return Ok(outcome.end);
            }
            position = outcome.end;
            pages += 1;
            if pages.is_multiple_of(PROGRESS_PAGES) {
                tracing::warn!(pages, "still fetching pages to find the end");
            }
        }
    }

    async fn fetch_after_waits(&self, position: &PagedPosition<C>) -> Result<Page<R, C>, Cause> {
        loop {
            let fetched = self.fetch(position).await;
            let Some(wait) = fetched.as_ref().err().and_then(Cause::retry_after) else { return fetched };
            tracing::warn!("the source is rate limited; waiting {wait:.1?}");
            tokio::time::sleep(wait).await;
        }
    }
}

/// Cursors are opaque, so the direction is known only from the start, and within the committed page.
fn to_cursor<C: Cursor>(from: &PagedPosition<C>, cursor: C) -> Option<Relocation<PagedPosition<C>>> {
    let to = PagedPosition::at(Some(cursor));
    match (&from.cursor, from.read + from.part.map_or(0, |part| part.records)) {
        _ if to == *from => None,
        _ if !from.seen.is_empty() => {
            // A replay must write the remembered records again, but the overlap after a later cursor must not.
            let mut with_ids = to.clone();
            with_ids.seen = from.seen.clone();
            let effect = format!("{}, and keeps the ids of skip_seen only with --forward", unordered(from));
            Some(Relocation { position_if_forward: Some(with_ids), ..Relocation::unordered(to, effect) })
        }
        (None, 0) => Some(Relocation::forward(to, "skips the records before this cursor")),
        (cursor, 0) if *cursor == to.cursor => Some(Relocation::forward(to, "keeps the cursor")),
        (cursor, read) if *cursor == to.cursor => Some(Relocation::back(to, format!("repeats {read} records"))),
        _ => Some(Relocation::unordered(to, unordered(from))),
    }
}

pub(super) fn unordered(from: &impl std::fmt::Display) -> String {
    format!("the job cannot tell whether this cursor skips or repeats records, compared with {from}")
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[test]
    fn only_the_start_and_the_committed_page_give_a_cursor_a_direction() {
        let direction = |from: Option<u64>, read| {
            let from = PagedPosition::at(from).within(&[(); 3], read, &|()| Value::Null);
            to_cursor(&from, 5).map(|moved| (moved.repeats, moved.is_unordered))
        };
        assert_eq!(direction(None, 0), Some((false, false)));
        assert_eq!(direction(Some(5), 0), None);
        assert_eq!(direction(Some(5), 2), Some((true, false)));
        assert_eq!([direction(None, 2), direction(Some(1), 0), direction(Some(9), 0)], [Some((true, true)); 3]);
    }
}
