//! A live feed as the source of a job. Pages pass from `connection.rs` through `assembler.rs` into a cache, from
//! which the job reads. A *digest* is a stored hash that recognizes records which the feed sends again.

mod assembler;
mod connection;
mod lag;
mod order;
mod overlap;
mod position;
mod relocate;

use std::{fmt, sync::Arc, time::Duration};

use async_trait::async_trait;
use futures_util::{FutureExt as _, Stream, StreamExt as _, TryFutureExt as _, TryStreamExt as _};
use serde::{Serialize, de::DeserializeOwned};
use tokio::{task::coop::unconstrained, time::Instant};

pub use self::position::StreamPosition;
use self::{
    assembler::{Assembler, Batch, Flow, NEEDS_CURSOR},
    connection::{Connection, Ending},
    lag::Lag,
    order::Order,
};
use super::{
    Cursor, Page, PagedRecord, Record,
    cursor::{explain, unshortened},
    digest::to_value,
    kept::PageCache,
    parts::PageSplitter,
};
use crate::{
    connector::{Polling, SourceHooks, Wakeup},
    error::{BoxError, Cause, CauseExt as _},
    job::{
        DeadLetter, JobInfo, LagProbe, Read, Relocate, Relocation, Source, SourceCapabilities, SourceProgress,
        sources::wait::{READ_WAIT, ReadWait},
    },
};

const MAX_READ_PAGES: usize = 4096;
const MAX_READ_BYTES: usize = 1 << 20;
/// Records wait for a cursor for at most this many timeouts.
const CURSOR_TIMEOUTS: u32 = 10;
const STAYS_BEHIND: &str = "its cursors may have started again, or the job's may be in the future. If the feed only \
    repeats that much, raise timeout";
const SEEK_TO_CURSOR: &str = "To continue from another cursor, use `seek --to cursor:VALUE`";

/// Follows a live feed, such as a WebSocket, a gRPC stream or server-sent events. One async function maps a cursor to
/// the stream of [`Page`]s after it. It gets `None` if the job has neither a position nor [`start_at`](Self::start_at).
///
/// ```
/// use futures_util::TryStreamExt as _;
/// use ratified::{Cause, job::{Page, StreamSource}};
///
/// # struct Event { id: u64, records: Vec<String> }
/// # use futures_util::stream::{Empty, empty};
/// # async fn connect(_: Option<u64>) -> std::io::Result<Empty<std::io::Result<Event>>> { Ok(empty()) }
/// let source = StreamSource::new(|cursor: Option<u64>| async move {
///     let events = connect(cursor).await.map_err(Cause::temporary)?;
///     Ok(events.map_ok(|event| Page::new(event.records, event.id)))
/// });
/// ```
///
/// # Pages
///
/// * Records and cursors implement `Clone`, `Serialize` and `Deserialize`.
/// * A page commits whole, unless the sink needs a transaction per input. A rejected record is one dead letter. An
///   empty page moves the cursor.
/// * A page without a cursor commits together with the next page that has one.
/// * A cursor may return to an earlier value, as when a chain undoes a block.
/// * If cursors are numbers or times, call [`increasing`](Self::increasing). The feed may then resume any distance
///   before its cursor, and pages may share a cursor. The next three rules apply without that call.
/// * Some feeds start at their cursor instead of after it. The source skips a connection's first page if it repeats the
///   last page, or has the cursor of `start_at` or `seek`. The records may have gained a few fields since the last page
///   was read. After another change of their type, the job stops until `accept`.
/// * Some start earlier. The source reads up to a second ahead on each connection. If the last page comes again in that
///   time, it drops all pages up to it. If that page comes later, the job stops and names the repeats.
/// * Any other page with records and an unchanged cursor stops the job. Give no cursor to a server-sent event that has
///   no id of its own.
/// * A cursor above 16 KiB as JSON stops the job. Cursors are shown like those of a
///   [`PagedSource`](super::PagedSource).
///
/// The source polls the stream only while the job has capacity, and keeps up to 32 MiB of uncommitted pages for a
/// restart.
///
/// # Errors
///
/// | The function or its stream | The job |
/// |---|---|
/// | Ends, or is silent for the [`timeout`](Self::timeout) | Reconnects after 50 ms to 5 s |
/// | Ends within 10 s and without any page, five times in a row | Keeps reconnecting. It logs an outage, and sets `ratified_sdk_source_unreachable` |
/// | Returns [`Cause::temporary`], or an error that is not a `Cause` | Reconnects. From the fifth failure in a row, it logs an outage and follows its retry policy |
/// | Returns [`Cause::rate_limited`] | Reconnects after that time |
/// | Returns [`Cause::lost`], for an expired cursor | Stops. `seek --to cursor:VALUE` sets another |
/// | Returns any other `Cause` | Stops |
///
/// Return the reason of an abnormal close as an error, so that the log shows it. If your stream ends whenever it has
/// caught up, end it with an empty page.
///
/// A reconnect meets a malformed message again. To make it a dead letter instead, return its text as the record, and
/// decode that in the job's `parse` step.
///
/// The lag metric is the time since the job last had to wait for a page. It grows behind a slow sink and during an
/// outage, and is 0 if the feed itself is slow or silent. `status` shows no lag.
pub struct StreamSource<R, C = String> {
    connection: Connection<R, C>,
    assembler: Assembler<R, C>, // Joins pages into batches. Its `order` is set by `increasing`.
    start: Option<C>,
    cache: PageCache<R, StreamPosition<C>>,
    /// After the last page that the job has begun to read.
    position: StreamPosition<C>,
    splitter: PageSplitter<R, StreamPosition<C>>, // Returns single records, for a transaction per input.
    /// After the last page that the stream has sent. It is ahead of `position` while a restarted job reads kept pages.
    received: StreamPosition<C>,
    /// Returned once the job has read the kept pages.
    error: Option<Cause>,
    /// The last page of a finite stream follows the kept pages.
    has_ended: bool,
    commits_start: bool,
    /// How long records have waited for a cursor, without the time in which the job did not read.
    cursor_wait: Duration,
    /// How long the source has waited for pages that were all before its position.
    behind_wait: Duration,
    /// The time spent waiting for pages since the last full read. Even a backlog arrives with short gaps.
    wait_since_full_read: Duration,
    bytes_read: u64,
    lag: Arc<Lag>,
    wait: ReadWait,
}

impl<R: Serialize + 'static, C: Clone + PartialEq + 'static> StreamSource<R, C> {
    /// Creates a source that never ends, unless you call [`until_end`](Self::until_end).
    pub fn new<F, S, E>(open: impl Fn(Option<C>) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<S, Cause>> + Send + 'static,
        S: Stream<Item = Result<Page<R, C>, E>> + Send + 'static,
        E: Into<BoxError>,
    {
        let erase = |pages: S| pages.map_err(|error| Cause::temporary_by_default(error.into())).boxed();
        Self {
            connection: Connection::new(Box::new(move |cursor| open(cursor).map_ok(erase).boxed())),
            assembler: Assembler::new(),
            start: None,
            cache: PageCache::new(),
            position: StreamPosition::at(None),
            splitter: PageSplitter::new(),
            received: StreamPosition::at(None),
            error: None,
            has_ended: false,
            commits_start: false,
            cursor_wait: Duration::ZERO,
            behind_wait: Duration::ZERO,
            wait_since_full_read: Duration::ZERO,
            bytes_read: 0,
            lag: Arc::default(),
            wait: ReadWait::default(),
        }
    }

    /// Starts after this cursor if the job has no position. The job commits it before it connects, so it can be the
    /// present time. **Set it if the feed takes no cursor to mean "now".** `seek --to initial` keeps it, and
    /// `seek --to start` ignores it.
    #[must_use]
    pub fn start_at(mut self, cursor: C) -> Self {
        self.start = Some(cursor);
        self
    }

    /// Declares that cursors only grow, as numbers and times do. `key` maps a cursor to a value that can be compared,
    /// such as `|id| *id`. Parse a number that is given as text, because "100" sorts before "99".
    ///
    /// ```
    /// # use ratified::{Cause, job::{Page, StreamSource}};
    /// # use futures_util::stream::{Empty, empty};
    /// # async fn events_since(_: Option<u64>) -> Result<Empty<Result<Page<u8, u64>, Cause>>, Cause> { Ok(empty()) }
    /// # let now_in_ms = 0;
    /// let source = StreamSource::new(events_since).increasing(|time| *time).start_at(now_in_ms);
    /// ```
    ///
    /// * The feed may resume at or before its cursor. The source drops what it has already read.
    /// * Several events may share a cursor. To get all of them, the source reconnects at the **previous** cursor, and
    ///   drops as many records as it has read since. Another order stops the job. Call [`start_at`](Self::start_at)
    ///   too, because the first cursor has no previous one.
    /// * In both cases, return one page for each event, and end the stream instead of reconnecting inside it.
    /// * `seek` knows whether it skips or repeats records, and needs no `--forward`. Like `start_at`, it starts after
    ///   all events that have its cursor.
    /// * A new event with an earlier cursor stops the job. At the start of a connection, it looks like a repeat and is
    ///   dropped. If the feed stays behind the job for the [`timeout`](Self::timeout), as after a reset of its ids, the
    ///   job stops too.
    ///
    /// If the previous cursor has expired, the source reconnects at the last one. You can add this call to a running
    /// job.
    #[must_use]
    pub fn increasing<K: Ord>(mut self, key: impl Fn(&C) -> K + Send + Sync + 'static) -> Self {
        self.assembler.order = Some(Order::new(Box::new(move |one, other| key(one).cmp(&key(other)))));
        self
    }

    /// Ends the job after a page with [`has_more(false)`](Page::has_more), for a backfill. A stream that ends without
    /// such a page may have been cut, so the source reconnects.
    ///
    /// ```
    /// # use futures_util::TryStreamExt as _;
    /// # use ratified::{Cause, job::{Page, StreamSource}};
    /// # struct Event { id: u64, text: String }
    /// # use futures_util::stream::{Empty, empty};
    /// # async fn connect(_: Option<u64>) -> Result<Empty<Result<Event, Cause>>, Cause> { Ok(empty()) }
    /// let backfill = StreamSource::new(|cursor: Option<u64>| async move {
    ///     Ok(connect(cursor).await?.map_ok(|event| match event.id {
    ///         ..=5000 => Page::new(vec![event.text], event.id),
    ///         _ => Page::new(Vec::new(), None).has_more(false),
    ///     }))
    /// });
    /// let backfill = backfill.until_end();
    /// ```
    ///
    /// The end is not stored. A later run connects at the last cursor, so the stream must then mark its end again.
    #[must_use]
    pub const fn until_end(mut self) -> Self {
        self.assembler.is_finite = true;
        self
    }

    /// Sets the time without a page after which the source reconnects. Return an empty page for each heartbeat of the
    /// feed, but not for a ping of the transport, which a proxy may answer alone. Records that get no cursor for ten
    /// times as long stop the job. Default: 60 seconds.
    #[must_use]
    pub const fn timeout(mut self, timeout: Duration) -> Self {
        self.connection.timeout = timeout;
        self
    }

    /// Sets the limit for the records between two cursors, as JSON. More stop the job. Default: 16 MiB.
    #[must_use]
    pub const fn max_page_bytes(mut self, bytes: usize) -> Self {
        self.assembler.max_bytes = bytes;
        self
    }

    /// Marks the records that may never become dead letters, such as a chain's undo. If a step or the sink rejects one,
    /// the job stops before its page, and `skip` does not pass it.
    #[must_use]
    pub fn never_reject(mut self, is_required: impl Fn(&R) -> bool + Send + Sync + 'static) -> Self {
        self.assembler.is_required = Box::new(is_required);
        self
    }
}

#[allow(private_bounds, reason = "the traits only abbreviate bounds, and these methods are private")]
impl<R: Record, C: Cursor> StreamSource<R, C> {
    /// Waits briefly for a page, and keeps all that are ready. Returns whether the job has caught up with the feed.
    async fn receive(&mut self, max_records: usize) -> bool {
        let started = Instant::now();
        // `increasing` has an exact rule for repeated pages.
        self.connection.last_page = self.received.digest.filter(|_| self.assembler.order.is_none());
        let next = self.connection.next(self.assembler.resume_cursor(&self.received));
        let first = self.wait.until(next).await;
        let waited = started.elapsed();
        let first = first.or_else(|| self.connection.check_silence().err().map(Err));
        let pages_behind = self.assembler.pages_behind();
        let (batch, flow, mut ending) = self.take_ready_pages(first, max_records);
        let is_full = batch.has_more && ending.is_none();
        self.wait_since_full_read = if is_full { Duration::ZERO } else { self.wait_since_full_read + waited };
        let has_moved = batch.end != batch.start;
        let is_drained = !batch.has_more || (!has_moved && ending.is_some());
        // An error without `after_commit` discards the batch, because the job must stay before it.
        if has_moved && self.error.as_ref().is_none_or(Cause::commits_first) {
            self.connection.note_progress();
            self.received = batch.end.clone();
            self.cache.push(batch);
        }
        let awaits_cursor = self.assembler.needs_cursor() && !has_moved;
        self.cursor_wait = if awaits_cursor { self.cursor_wait + started.elapsed() } else { Duration::ZERO };
        self.behind_wait = if pages_behind > 0 { self.behind_wait + waited } else { Duration::ZERO };
        if let Err(error) = self.check_waits(pages_behind) {
            ending = Some(Ending::Failed(error));
        }
        self.has_ended = flow == Flow::End;
        // After an error, the stream cannot continue without the page that was rejected.
        if self.error.is_some() || flow != Flow::Continue {
            self.disconnect();
        } else if let Some(ending) = ending {
            self.reconnect(ending);
        }
        is_drained && self.wait_since_full_read >= READ_WAIT && self.connection.is_working()
    }

    /// Fails if the feed has for too long sent only pages before the position, or only records without a cursor.
    fn check_waits(&self, earlier_pages_behind: u64) -> Result<(), Cause> {
        if self.assembler.pages_behind() > earlier_pages_behind && self.behind_wait > self.connection.timeout {
            let why = format!("it has sent only earlier cursors for {:.0?}; {STAYS_BEHIND}", self.behind_wait);
            return Err(Cause::new(why).with_remedy(SEEK_TO_CURSOR));
        }
        if self.cursor_wait / CURSOR_TIMEOUTS > self.connection.timeout {
            return Err(Cause::new(format!(
                "its records have had no cursor for {:.0?}; {NEEDS_CURSOR}, or raise timeout",
                self.cursor_wait
            )));
        }
        Ok(())
    }

    /// Assembles `next` and the pages that follow it without a wait.
    fn take_ready_pages(
        &mut self,
        mut next: Option<Result<Page<R, C>, Ending>>,
        max_records: usize,
    ) -> (Batch<R, C>, Flow, Option<Ending>) {
        let start = self.received.clone();
        let mut batch = Batch { end: start.clone(), start, records: Vec::new(), bytes: 0, has_more: true };
        let mut flow = Flow::Continue;
        let mut ending = None;
        for count in 1.. {
            match next {
                Some(Ok(page)) => match self.assembler.add(page, &mut batch) {
                    Ok(next_flow) => flow = next_flow,
                    Err(error) => self.error = Some(error),
                },
                Some(Err(ended)) => ending = Some(ended),
                None => batch.has_more = false,
            }
            let is_full =
                batch.records.len() >= max_records || batch.bytes >= MAX_READ_BYTES || count >= MAX_READ_PAGES;
            if is_full || !batch.has_more || ending.is_some() || self.error.is_some() || flow != Flow::Continue {
                break;
            }
            // Tokio's budget would make a backlog look like the end of the feed.
            next = unconstrained(self.connection.next(self.assembler.resume_cursor(&batch.end))).now_or_never();
        }
        self.assembler.finish(&mut batch);
        (batch, flow, ending)
    }

    fn reconnect(&mut self, mut ending: Ending) {
        let has_lost_records = self.assembler.needs_cursor();
        self.assembler.disconnect();
        // On a quiet feed, the previous cursor can expire long before the last one.
        if matches!(&ending, Ending::Failed(error) if error.is_lost())
            && let Some(order) = self.assembler.order.as_mut().filter(|order| order.previous(&self.received).is_some())
        {
            order.ignores_previous = true;
            self.connection.close();
            return;
        }
        if has_lost_records && matches!(ending, Ending::Routine) {
            ending = Ending::Failed(Cause::temporary(format!(
                "the stream has stopped after records without a cursor; {NEEDS_CURSOR}"
            )));
        }
        self.error = self.connection.reconnect(ending, has_lost_records).err().map(|error| self.explain(error));
    }

    fn explain(&self, error: Cause) -> Cause {
        let error = explain(&format!("read the stream from {}", self.received), error).after_commit();
        // Without a cursor, such a feed may start at the present.
        if error.is_lost() && self.start.is_some() { error.with_remedy(SEEK_TO_CURSOR) } else { error }
    }
}

impl<R, C: fmt::Debug> fmt::Debug for StreamSource<R, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StreamSource").field("position", &self.position).finish_non_exhaustive()
    }
}

#[async_trait]
impl<R, C> Source for StreamSource<R, C>
where
    R: Clone + Serialize + DeserializeOwned + Send + Sync + 'static,
    C: Clone + Serialize + DeserializeOwned + PartialEq + fmt::Debug + Send + Sync + 'static,
{
    type Record = PagedRecord<R>;
    type Position = StreamPosition<C>;

    async fn seek(&mut self, position: Option<&StreamPosition<C>>) -> Result<(), Cause> {
        let start = position.cloned().unwrap_or_else(|| StreamPosition::at(self.start.clone()));
        let part = start.part;
        self.position = start.with_part(None);
        self.splitter.seek(part.map(|part| (self.position.clone(), part)));
        self.commits_start = position.is_none() && self.start.is_some();
        self.cache.seek(&self.position);
        if !self.cache.has_unread() && self.received != self.position {
            self.disconnect();
            self.error = None;
            self.has_ended = false;
            self.received = self.position.clone();
            if let Some(order) = &mut self.assembler.order {
                order.ignores_previous = false;
            }
            // The feed may send other records this time. `commits_start` makes the job forget its first read of them.
            self.commits_start |= self.bytes_read > 0 && position.is_some();
        }
        Ok(())
    }

    /// Returns whole pages, whatever their size, unless the sink splits pages.
    async fn read(&mut self, max_records: usize) -> Result<Read<PagedRecord<R>>, Cause> {
        if let Some(record) = self.splitter.next(&to_value) {
            return Ok(Read::Records(vec![record]));
        }
        // Unread records have this cursor or an earlier one, and would be skipped. `accept` and `seek` clear the flag.
        if self.position.is_shared {
            return Err(self.error.take().unwrap_or_else(|| self.assembler.shared_cursor(&self.position)));
        }
        let needs_pages = !self.cache.has_unread() && self.error.is_none() && !self.has_ended;
        let is_caught_up = needs_pages && self.receive(max_records).await;
        self.lag.note_read(is_caught_up || self.has_ended, self.connection.outage());
        let mut records = Vec::new();
        if let Some(batch) = self.cache.next() {
            records = self.splitter.begin(batch.start.clone(), batch.records.clone(), &to_value)?;
            self.position = batch.end.clone();
            self.bytes_read += batch.bytes as u64;
        } else if let Some(error) = self.error.take() {
            return Err(error);
        } else if self.has_ended {
            return Ok(Read::End);
        }
        // A source that is still connecting must not look idle, because that ends an outage and the search of `skip`.
        Ok(if records.is_empty() && is_caught_up { Read::Idle } else { Read::Records(records) })
    }

    fn position(&self) -> StreamPosition<C> {
        match self.splitter.partial_page() {
            Some((start, part)) => start.clone().with_part(Some(*part)),
            None => self.position.clone(),
        }
    }

    fn capabilities(&self) -> SourceCapabilities {
        SourceCapabilities::default()
            .bounded(self.assembler.is_finite)
            .poll_interval(Duration::ZERO)
            .commits_start(self.commits_start)
            .has_explicit_start(self.start.is_some())
    }

    fn copy_record(&self, record: &PagedRecord<R>) -> Option<PagedRecord<R>> {
        Some(record.clone())
    }

    fn progress(&self) -> SourceProgress {
        self.lag.progress().bytes_read(self.bytes_read)
    }

    fn describe(&self, position: &StreamPosition<C>) -> String {
        position.to_string()
    }

    async fn acknowledge(&mut self, position: &StreamPosition<C>) -> Result<(), Cause> {
        self.cache.acknowledge(&position.clone().with_part(None));
        Ok(())
    }

    async fn relocate(
        &mut self,
        request: &Relocate,
        committed: Option<&StreamPosition<C>>,
    ) -> Result<Option<Relocation<StreamPosition<C>>>, Cause> {
        self.plan_move(request, committed)
    }

    async fn parse_letter(&mut self, letter: &DeadLetter) -> Result<PagedRecord<R>, Cause> {
        PagedRecord::of_letter(letter)
    }

    fn hooks(&mut self) -> &mut dyn SourceHooks<Self::Position> {
        self
    }
}

impl<R, C> SourceHooks<StreamPosition<C>> for StreamSource<R, C>
where
    R: Clone + Serialize + DeserializeOwned + Send + Sync + 'static,
    C: Clone + Serialize + DeserializeOwned + PartialEq + fmt::Debug + Send + Sync + 'static,
{
    fn exclude(&mut self, own: &JobInfo) {
        self.splitter.splits = own.splits_pages;
    }

    fn polling(&mut self, wakeup: &Wakeup) -> Polling {
        self.wait.wakeup = wakeup.clone();
        Polling::Woken
    }

    fn disconnect(&mut self) {
        self.connection.close();
        self.assembler.disconnect();
    }

    fn clear_cache(&mut self) {
        self.cache = PageCache::new();
        self.error = None;
        self.has_ended = false;
        self.connection.forget_outage();
        self.lag.clear();
    }

    fn lag_probe(&self) -> Option<Arc<dyn LagProbe<StreamPosition<C>>>> {
        Some(self.lag.clone())
    }

    fn describe_in_full(&self, position: &StreamPosition<C>) -> Option<String> {
        Some(unshortened(position, position.cursor()))
    }
}
