//! Handles a feed that resumes before its cursor, although its cursors have no known order.
//!
//! Only one page is recognizable: the last one that the job has read. Everything that a connection sends before it is a
//! repeat.
//!
//! 1. The first pages of a connection are held back until the feed pauses, for a limited time and size.
//! 2. If the last page is among them, those before it are dropped. The assembler drops that page itself.
//! 3. If it comes later, the repeats have been passed on, and the stream ends with an error that names them.

use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use serde_json::Value;
use tokio::time::{Instant, timeout_at};

use super::{assembler::ends, connection::Pages};
use crate::{
    error::Cause,
    job::sources::paged::{
        Cursor, Page, Record,
        cursor::{json, shown},
        digest::has_digest,
        record::json_bytes,
    },
};

/// A feed sends its repeats as a backlog, so a pause ends them.
const PAUSE: Duration = Duration::from_millis(100);
const MAX_HOLD: Duration = Duration::from_secs(1);
const MAX_HELD_BYTES: usize = 16 << 20;
const MAX_HELD_PAGES: usize = 100_000;
const REMEDY: &str = "Then continue with `seek --to cursor:VALUE --forward` and that page's cursor";

/// Searches a connection's pages for the last one that the job has read.
struct Search<R, C> {
    cursor: C,
    digest: u64, // Of that page's `ends`: its number of records, and the first and the last one.
    /// Records that belong to the next page with a cursor.
    pending: Vec<R>,
    /// The records of the pages before those.
    passed: usize,
    /// Whether the previous page had the searched cursor, or there was none.
    was_at_cursor: bool,
    is_over: bool,
}

impl<R: Record, C: Cursor> Search<R, C> {
    /// Whether this page completes the searched one, after other pages.
    fn ends_repeats(&mut self, page: &Page<R, C>) -> bool {
        if self.is_over {
            return false;
        }
        let is_at_cursor = page.next.as_ref() == Some(&self.cursor);
        if page.next.is_none() || is_at_cursor {
            self.pending.extend(page.records.iter().cloned());
        }
        if page.next.is_none() {
            return false;
        }
        let is_same = is_at_cursor && has_digest(&[ends(self.pending.iter())], &Value::clone, self.digest);
        // A heartbeat repeats the cursor before it, and a feed that starts at its cursor has no earlier page.
        let has_returned = !std::mem::replace(&mut self.was_at_cursor, is_at_cursor);
        self.is_over = is_same && (has_returned || !self.pending.is_empty());
        if !self.is_over {
            self.passed += self.pending.len() + if is_at_cursor { 0 } else { page.records.len() };
        }
        self.pending.clear();
        is_same && has_returned
    }

    fn repeats(&self) -> Cause {
        let why = format!(
            "it has resumed before cursor {}, and has sent that page again only now. The {} records that it sent \
             before that page may be written twice, so remove their second copies. If cursors only grow, call \
             StreamSource::increasing. Otherwise make your function drop the pages up to its cursor. {REMEDY}",
            shown(&json(&self.cursor)),
            self.passed
        );
        Cause::new(why)
    }
}

/// `silence` is the connection's timeout, which holding pages back must not use up.
pub(super) fn without_overlap<R: Record, C: Cursor>(
    pages: Pages<R, C>,
    cursor: C,
    digest: u64,
    silence: Duration,
) -> Pages<R, C> {
    let mut search = Search { cursor, digest, pending: Vec::new(), passed: 0, was_at_cursor: true, is_over: false };
    let mut pages = pages.fuse().boxed();
    let checked = async move {
        let held = read_ahead(&mut pages, &mut search, MAX_HOLD.min(silence / 4)).await;
        let later = pages.map(move |page| match page {
            Ok(page) if search.ends_repeats(&page) && search.passed > 0 => Err(search.repeats()),
            page => page,
        });
        stream::iter(held).chain(later)
    };
    stream::once(checked).flatten().boxed()
}

/// The first items of a connection, without those that turn out to be repeats.
async fn read_ahead<R: Record, C: Cursor>(
    pages: &mut Pages<R, C>,
    search: &mut Search<R, C>,
    max_hold: Duration,
) -> Vec<Result<Page<R, C>, Cause>> {
    let mut held = Vec::new();
    let mut bytes = 0;
    // Where the page begins that the next cursor completes.
    let mut page_start = 0;
    let mut next = pages.next().await;
    let deadline = Instant::now() + max_hold;
    while let Some(item) = next {
        let Ok(page) = &item else {
            held.push(item);
            break;
        };
        if search.ends_repeats(page) {
            held.drain(..page_start);
        }
        bytes += json_bytes(&page.records, MAX_HELD_BYTES).ok().flatten().unwrap_or(MAX_HELD_BYTES);
        if page.next.is_some() {
            page_start = held.len() + 1;
        }
        held.push(item);
        if search.is_over || bytes >= MAX_HELD_BYTES || held.len() >= MAX_HELD_PAGES || Instant::now() >= deadline {
            break;
        }
        next = timeout_at(deadline.min(Instant::now() + PAUSE), pages.next()).await.unwrap_or_default();
    }
    held
}
