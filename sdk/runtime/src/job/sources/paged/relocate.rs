//! Moves a paged source for the commands `seek` and `accept`.

use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{Cursor, EXPIRED, Page, PagedPosition, PagedSource, Record};
use crate::{
    error::Cause,
    job::{Relocate, Relocation},
};

const PROGRESS_PAGES: u64 = 100;

#[allow(private_bounds, reason = "the traits only abbreviate bounds, and these methods are private")]
impl<R: Record, C: Cursor> PagedSource<R, C> {
    pub(super) async fn plan_move(
        &self,
        request: &Relocate,
        committed: Option<&PagedPosition<C>>,
    ) -> Result<Option<Relocation<PagedPosition<C>>>, Cause> {
        let from = committed.cloned().unwrap_or(PagedPosition::at(None));
        let (to, effect) = match request {
            Relocate::Start => return Ok(committed.map(|_| Relocation::back(None, "fetches all pages again"))),
            Relocate::PastFailure => return Ok(None),
            Relocate::At(text) => return Ok(to_cursor(&from, parse_cursor(text)?)),
            Relocate::End => (self.find_end(from.cursor.clone()).await?, "skips all present records"),
            Relocate::PastLoss => {
                let page = self.fetch_after_waits(&from).await.map_err(|error| match error.is_lost() {
                    true => Cause::new(format!("{error}. {EXPIRED}")),
                    false => error,
                })?;
                let effect =
                    "takes as many records of the changed page as read, which skips one for each that was removed";
                (from.within(&page.records, from.read, &*self.identify), effect)
            }
            _ => {
                return Err(Cause::new(
                    "a paged source seeks to the start, the end or a cursor; write `--to cursor:VALUE`",
                ));
            }
        };
        Ok((to != from).then(|| Relocation::forward(to, effect)))
    }

    async fn find_end(&self, cursor: Option<C>) -> Result<PagedPosition<C>, Cause> {
        let (mut position, mut pages) = (PagedPosition::at(cursor), 0_u64);
        loop {
            let page = self.fetch_after_waits(&position).await?;
            let outcome = position.after(&page, self.follows, &*self.identify)?;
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
    match (&from.cursor, from.read) {
        _ if to == *from => None,
        (None, 0) => Some(Relocation::forward(to, "skips the records before this cursor")),
        (cursor, 0) if *cursor == to.cursor => Some(Relocation::forward(to, "keeps the cursor")),
        (cursor, read) if *cursor == to.cursor => Some(Relocation::back(to, format!("repeats {read} records"))),
        _ => Some(Relocation::unordered(to, "the job cannot tell whether this cursor skips or repeats records")),
    }
}

/// The prefix lets a cursor look like a time, or like a word such as `end`.
fn parse_cursor<C: DeserializeOwned>(text: &str) -> Result<C, Cause> {
    let text = text.strip_prefix("cursor:").unwrap_or(text);
    if text.is_empty() {
        return Err(Cause::new("the cursor is empty; write `--to cursor:VALUE`"));
    }
    // `status` shows a string in quotes.
    let parsed = serde_json::from_str(text).or_else(|error| C::deserialize(Value::from(text)).map_err(|_| error));
    parsed.map_err(|error| Cause::new(format!("{text:?} is not a cursor: {error}; write it as `status` shows it")))
}

#[cfg(test)]
mod tests {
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

    #[test]
    fn a_cursor_is_text_or_json() {
        for (text, cursor) in [("c7", "c7"), ("12", "12"), ("cursor:end", "end"), ("\"a b\"", "a b")] {
            assert_eq!(parse_cursor::<String>(text).unwrap(), cursor);
        }
        assert_eq!(parse_cursor::<(u64, String)>(r#"cursor:[7,"a"]"#).unwrap(), (7, "a".to_owned()));
        assert!(parse_cursor::<u64>("c7").is_err() && parse_cursor::<String>("cursor:").is_err());
    }
}
