//! Sources for an API that is read page by page (here), and for a live stream of pages (`stream/`).
//!
//! `read` fetches a page, and `page.rs` decides which of its records are new. The page then stays in a cache until it
//! is committed, so that a restarted attempt gets the same records. A sink that needs a transaction per input gets one
//! record at a time, through the splitter.

mod cursor;
mod digest;
mod kept;
mod page;
mod parts;
mod record;
mod relocate;
mod seen;
mod stream;

use std::{collections::VecDeque, fmt, sync::Arc, time::Duration};

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

use self::{
    kept::PageCache,
    page::{Outcome, Repeats},
    parts::PageSplitter,
};
use crate::{
    connector::SourceHooks,
    error::{Cause, CauseExt as _},
    job::{DeadLetter, JobInfo, Read, Relocate, Relocation, Source, SourceCapabilities, SourceProgress},
};

pub use self::{
    page::{Page, PagedPosition},
    record::PagedRecord,
    stream::{StreamPosition, StreamSource},
};

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);
const DEFAULT_PAGE_BYTES: usize = 16 << 20;
/// So many empty pages in a row are more likely an API's end than a gap.
const SUSPICIOUS_EMPTY_PAGES: u64 = 64;
/// A page that comes back so often with new cursors is the last. Fewer repeats can be those of a list that shifts.
const FINAL_REPEATS: u8 = 3;
/// A cycle of up to this many pages is detected.
const REMEMBERED_CURSORS: usize = 256;

trait Record: Clone + Serialize + DeserializeOwned + Send + Sync + 'static {}
impl<R: Clone + Serialize + DeserializeOwned + Send + Sync + 'static> Record for R {}

trait Cursor: Record + PartialEq + fmt::Debug {}
impl<C: Record + PartialEq + fmt::Debug> Cursor for C {}

type Fetched<R, C> = kept::Fetched<R, PagedPosition<C>>;
type Id<R> = Box<dyn Fn(&R) -> Value + Send + Sync>;
type Fetch<R, C> = Box<dyn Fn(Option<C>) -> BoxFuture<'static, Result<Page<R, C>, Cause>> + Send + Sync>;

/// Reads a paged API through one async function, which maps a cursor to a [`Page`]. `None` is the first page. A cursor
/// is a `String` or any other serde type.
///
/// ```
/// use ratified::{Cause, job::{Page, PagedSource}};
///
/// # async fn payments_after(id: u64) -> std::io::Result<Vec<u64>> { Ok(Vec::new()) }
/// let source = PagedSource::new(|after: Option<u64>| async move {
///     let ids = payments_after(after.unwrap_or(0)).await.map_err(Cause::temporary)?;
///     let last = ids.last().copied();
///     Ok(Page::new(ids, last))
/// });
/// ```
///
/// A cursor must lead to exactly the records after the page that returned it, also after a restart. A page is fetched
/// once, and kept until it is committed. Checkpoints end only between pages, unless the sink needs a transaction per
/// input. Dead letters hold their record as JSON.
///
/// | The function returns | The job |
/// |---|---|
/// | [`Cause::rate_limited`] | Waits that long, and repeats the call |
/// | [`Cause::temporary`] | Commits what it has read, and repeats the call with backoff |
/// | [`Cause::lost`], for an expired cursor | Stops. `seek --to cursor:VALUE` sets another |
/// | Any other error | Stops |
///
/// The source keeps up to 32 MiB of uncommitted pages. If a job restarts within a larger checkpoint, it fetches them
/// again.
///
/// Keep a cursor below 16 KiB. Each commit stores it, and a commit above 64 KiB stops the job. `status` shows the whole
/// cursor, and logs and dead letters at most 120 bytes. All mask the query values of a URL and fields such as
/// `access_token`. To hide an opaque cursor, wrap it in a struct with a field `token`.
///
#[doc = include_str!("recipes.md")]
pub struct PagedSource<R, C = String> {
    fetch: Fetch<R, C>,
    /// The function of `id`, or else the whole record.
    identify: Id<R>,
    has_id: bool,
    /// The function of `skip_seen`.
    seen_id: Option<Id<R>>,
    allows_repeats: bool,
    start: Option<C>,
    /// The last seek has chosen `start`, which the job must commit before it reads.
    commits_start: bool,
    follows: bool,
    poll_interval: Duration,
    timeout: Duration,
    max_page_bytes: usize,
    /// After the last page that the job has begun to read.
    position: PagedPosition<C>,
    splitter: PageSplitter<R, PagedPosition<C>>,
    cache: PageCache<R, PagedPosition<C>>,
    /// The last page had nothing after it. A following source then reports `Idle` once, and fetches again.
    is_at_end: bool,
    /// The latest cursors that have led to records, since the last seek.
    used_cursors: VecDeque<C>,
    empty_pages_in_a_row: u64,
    repeated_pages_in_a_row: u8,
    bytes_read: u64,
}

impl<R: Serialize + 'static, C: PartialEq + 'static> PagedSource<R, C> {
    /// Creates a source that ends at the last page.
    pub fn new<F>(fetch: impl Fn(Option<C>) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Page<R, C>, Cause>> + Send + 'static,
    {
        Self {
            fetch: Box::new(move |cursor| Box::pin(fetch(cursor))),
            identify: Box::new(digest::to_value),
            seen_id: None,
            has_id: false,
            allows_repeats: false,
            start: None,
            commits_start: false,
            follows: false,
            poll_interval: Duration::from_secs(5),
            timeout: DEFAULT_TIMEOUT,
            max_page_bytes: DEFAULT_PAGE_BYTES,
            position: PagedPosition::at(None),
            splitter: PageSplitter::new(),
            cache: PageCache::new(),
            is_at_end: false,
            used_cursors: VecDeque::new(),
            empty_pages_in_a_row: 0,
            repeated_pages_in_a_row: 0,
            bytes_read: 0,
        }
    }

    /// Starts after this cursor if the job has no position. The job commits it before the first request, so it can be
    /// the present time. `seek --to initial` keeps it, and `seek --to start` ignores it.
    #[must_use]
    pub fn start_at(mut self, cursor: C) -> Self {
        self.start = Some(cursor);
        self
    }

    /// Polls for more records after the last page, instead of ending.
    #[must_use]
    pub const fn follow(mut self, follow: bool) -> Self {
        self.follows = follow;
        self
    }

    /// Sets the pause of a following source after the last page. Default: 5 seconds.
    #[must_use]
    pub const fn poll_interval(mut self, interval: Duration) -> Self {
        self.poll_interval = interval;
        self
    }

    /// Sets the time after which a call is cancelled and counts as a temporary error. Default: 60 seconds.
    #[must_use]
    pub const fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Sets the limit for a page's records as JSON. A larger page stops the job. Default: 16 MiB.
    #[must_use]
    pub const fn max_page_bytes(mut self, bytes: usize) -> Self {
        self.max_page_bytes = bytes;
        self
    }

    /// Identifies the records of a last page that has no next cursor. By default, the source compares whole records
    /// when it fetches that page again, so an edited record stops the job. The records may gain a few fields.
    ///
    /// It also shows that equal records are the same one. If a page has the last record of the page before it again,
    /// the source drops that record and those before it. Without this call, the job stops there.
    #[must_use]
    pub fn id<I: Serialize>(mut self, id: impl Fn(&R) -> I + Send + Sync + 'static) -> Self {
        self.identify = Box::new(move |record| serde_json::to_value(id(record)).unwrap_or_default());
        self.has_id = true;
        self
    }

    /// Declares that pages never overlap, so a record that equals the last one of the page before is a new event.
    /// Default: `false`.
    #[must_use]
    pub const fn allow_repeats(mut self, is_allowed: bool) -> Self {
        self.allows_repeats = is_allowed;
        self
    }

    /// Skips each record whose id was already read. Use it if pages overlap, as at an inclusive timestamp, or if the
    /// last page changes or has a new token each time. To get each edit of a record, include its version:
    /// `|issue| (issue.id, issue.updated_at)`.
    ///
    /// Each commit stores hashes of the last 2,000 ids, in up to 24 KB. A page with more records, or a null id, stops
    /// the job. `seek --to cursor:VALUE` keeps the ids only with `--forward`. A change of `id`'s result forgets them.
    ///
    /// **A record that returns after 2,000 others can be duplicated.** The source also keeps one older id for each of
    /// 200 pages, and stops if one returns. That detects a cursor that goes back too far with pages of the same size,
    /// but not a single old record.
    ///
    /// With a timestamp as the cursor, set [`Page::has_more`]. The job then stops if one timestamp fills a page,
    /// instead of taking that page as the last.
    #[must_use]
    pub fn skip_seen<I: Serialize>(mut self, id: impl Fn(&R) -> I + Send + Sync + 'static) -> Self {
        self.seen_id = Some(Box::new(move |record| serde_json::to_value(id(record)).unwrap_or_default()));
        self
    }
}

#[allow(private_bounds, reason = "the traits only abbreviate bounds, and these methods are private")]
impl<R: Record, C: Cursor> PagedSource<R, C> {
    async fn fetch(&self, at: &PagedPosition<C>) -> Result<Page<R, C>, Cause> {
        let Ok(fetched) = tokio::time::timeout(self.timeout, (self.fetch)(at.cursor.clone())).await else {
            let why = format!(
                "{} has not arrived after {:?}; if the API is that slow, raise timeout",
                at.page(),
                self.timeout
            );
            return Err(Cause::temporary(why));
        };
        fetched.map_err(|error| cursor::explain(&format!("fetch {}", at.page()), error))
    }

    fn evaluate(&self, start: &PagedPosition<C>, page: &Page<R, C>) -> Result<Outcome<C>, Cause> {
        let repeats = match (self.allows_repeats, self.has_id) {
            (true, _) => Repeats::AreNew,
            (false, true) => Repeats::AreDropped,
            (false, false) => Repeats::Stop,
        };
        match &self.seen_id {
            Some(id) => start.after_unseen(page, self.follows, &*self.identify, &**id),
            None => start.after(page, self.follows, &*self.identify, repeats),
        }
    }

    async fn fetch_next(&mut self) -> Result<Fetched<R, C>, Cause> {
        let start = self.position.clone();
        let name = self.position.page();
        let page = self.fetch(&start).await?;
        let bytes = record::json_bytes(&page.records, self.max_page_bytes)?.ok_or_else(|| {
            Cause::new(format!(
                "{name} exceeds {} bytes; request smaller pages, or raise max_page_bytes",
                self.max_page_bytes
            ))
        })?;
        let outcome = self.evaluate(&start, &page)?;
        let records = page.records.into_iter().enumerate().zip(outcome.is_new).filter(|(_, is_new)| *is_new);
        let records = Vec::from_iter(records.map(|((index, value), _)| PagedRecord {
            value: Arc::new(value),
            page: name.clone(),
            index,
            is_required: false,
        }));
        let bytes = if records.is_empty() { 0 } else { bytes };
        let repeats = if outcome.is_repeated { self.repeated_pages_in_a_row.saturating_add(1) } else { 0 };
        self.repeated_pages_in_a_row = repeats;
        let has_more = outcome.has_more || (outcome.is_repeated && repeats < FINAL_REPEATS);
        Ok(Fetched { start, end: outcome.end, records, bytes, has_more })
    }

    fn end_or_idle(&mut self) -> Read<PagedRecord<R>> {
        self.is_at_end = !self.follows;
        if self.follows { Read::Idle } else { Read::End }
    }

    fn check_for_cycle(&mut self, page: &Fetched<R, C>) -> Result<(), Cause> {
        let Some(next) = page.end.cursor().filter(|next| Some(*next) != page.start.cursor()) else { return Ok(()) };
        if self.used_cursors.contains(next) {
            return Err(Cause::new(format!(
                "{} leads back to {}, whose records were read; return a cursor that only moves forward",
                page.start.page(),
                page.end.page()
            )));
        }
        if !page.records.is_empty() {
            self.used_cursors.extend(page.start.cursor().cloned());
        }
        self.used_cursors.drain(..self.used_cursors.len().saturating_sub(REMEMBERED_CURSORS));
        Ok(())
    }

    fn count_empty_pages(&mut self, page: &Fetched<R, C>) {
        let pages = if page.records.is_empty() && page.has_more { self.empty_pages_in_a_row + 1 } else { 0 };
        self.empty_pages_in_a_row = pages;
        if pages >= SUSPICIOUS_EMPTY_PAGES && pages.is_power_of_two() {
            tracing::warn!(
                pages,
                "the API keeps returning empty pages with new cursors; at its end, set Page::has_more(false)"
            );
        }
    }
}

impl<R, C: fmt::Debug> fmt::Debug for PagedSource<R, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PagedSource").field("position", &self.position).finish_non_exhaustive()
    }
}

#[async_trait]
impl<R, C> Source for PagedSource<R, C>
where
    R: Clone + Serialize + DeserializeOwned + Send + Sync + 'static,
    C: Clone + Serialize + DeserializeOwned + PartialEq + fmt::Debug + Send + Sync + 'static,
{
    type Record = PagedRecord<R>;
    type Position = PagedPosition<C>;

    async fn seek(&mut self, position: Option<&PagedPosition<C>>) -> Result<(), Cause> {
        let start = position.cloned().unwrap_or_else(|| PagedPosition::at(self.start.clone()));
        let part = start.part; // Set if the position lies inside a page.
        self.position = start.with_part(None);
        self.splitter.seek(part.map(|part| (self.position.clone(), part)));
        self.commits_start = position.is_none() && self.start.is_some();
        self.cache.seek(&self.position);
        self.is_at_end = false;
        self.used_cursors.clear();
        Ok(())
    }

    /// Returns a whole page, whatever its size, unless the sink splits pages.
    async fn read(&mut self, _: usize) -> Result<Read<PagedRecord<R>>, Cause> {
        if let Some(record) = self.splitter.next(&*self.identify) {
            return Ok(Read::Records(vec![record]));
        }
        if self.is_at_end {
            return Ok(self.end_or_idle());
        }
        if !self.cache.has_unread() {
            // `after_commit` makes the job commit the records that it has read before it handles the error.
            let page = self.fetch_next().await.map_err(Cause::after_commit)?;
            self.check_for_cycle(&page).map_err(Cause::after_commit)?;
            self.count_empty_pages(&page);
            if page.end != page.start {
                self.cache.push(page);
            }
        }
        let Some(page) = self.cache.next() else { return Ok(self.end_or_idle()) };
        let records = self.splitter.begin(page.start.clone(), page.records.clone(), &*self.identify)?;
        self.position = page.end.clone();
        self.is_at_end = !page.has_more;
        self.bytes_read += page.bytes as u64;
        Ok(Read::Records(records))
    }

    fn position(&self) -> PagedPosition<C> {
        match self.splitter.partial_page() {
            Some((start, part)) => start.clone().with_part(Some(*part)),
            None => self.position.clone(),
        }
    }

    fn capabilities(&self) -> SourceCapabilities {
        let capabilities = SourceCapabilities::default()
            .bounded(!self.follows)
            .commits_start(self.commits_start)
            .has_explicit_start(self.start.is_some());
        if self.follows { capabilities.poll_interval(self.poll_interval) } else { capabilities }
    }

    fn copy_record(&self, record: &PagedRecord<R>) -> Option<PagedRecord<R>> {
        Some(record.clone())
    }

    fn progress(&self) -> SourceProgress {
        SourceProgress::default().bytes_read(self.bytes_read)
    }

    fn describe(&self, position: &PagedPosition<C>) -> String {
        position.to_string()
    }

    async fn acknowledge(&mut self, position: &PagedPosition<C>) -> Result<(), Cause> {
        self.cache.acknowledge(&position.clone().with_part(None));
        Ok(())
    }

    async fn relocate(
        &mut self,
        request: &Relocate,
        committed: Option<&PagedPosition<C>>,
    ) -> Result<Option<Relocation<PagedPosition<C>>>, Cause> {
        self.plan_move(request, committed).await
    }

    async fn parse_letter(&mut self, letter: &DeadLetter) -> Result<PagedRecord<R>, Cause> {
        PagedRecord::of_letter(letter)
    }

    fn hooks(&mut self) -> &mut dyn SourceHooks<Self::Position> {
        self
    }
}

impl<R, C> SourceHooks<PagedPosition<C>> for PagedSource<R, C>
where
    R: Clone + Serialize + DeserializeOwned + Send + Sync + 'static,
    C: Clone + Serialize + DeserializeOwned + PartialEq + fmt::Debug + Send + Sync + 'static,
{
    fn exclude(&mut self, own: &JobInfo) {
        self.splitter.splits = own.splits_pages;
    }

    fn clear_cache(&mut self) {
        self.cache = PageCache::new();
    }

    fn describe_in_full(&self, position: &PagedPosition<C>) -> Option<String> {
        Some(cursor::unshortened(position, position.cursor()))
    }
}
