//! Opens the user's stream, and opens it again with backoff.

use std::time::Duration;

use futures_util::{StreamExt as _, future::BoxFuture, stream::BoxStream};
use tokio::time::{Instant, sleep_until};

use super::overlap::without_overlap;
use crate::{
    backoff::RetryDelays,
    error::Cause,
    job::sources::paged::{Cursor, DEFAULT_TIMEOUT, Page, Record},
};

const PAUSES: RetryDelays = RetryDelays { first: Duration::from_millis(50), longest: Duration::from_secs(5) };
/// So many failures without progress are an outage, which the job logs, counts and retries by its own policy.
const OUTAGE_FAILURES: u32 = 5;
/// A connection that lasts this long has worked, also without a page.
const STABLE: Duration = Duration::from_secs(10);
const SUSPICIOUS_ATTEMPTS: u32 = 16;
const ENDS_AT_ONCE: &str = "the feed accepts each connection, and ends it without any page. Check the credentials and \
    the request. If the server gives a reason, as in a close frame, return it as an error";

pub(super) type Pages<R, C> = BoxStream<'static, Result<Page<R, C>, Cause>>;
type Opening<R, C> = BoxFuture<'static, Result<Pages<R, C>, Cause>>;
type Open<R, C> = Box<dyn Fn(Option<C>) -> Opening<R, C> + Send + Sync>;

enum State<R, C> {
    Closed { until: Option<Instant> },
    Opening(Opening<R, C>),
    Open { pages: Pages<R, C>, since: Instant },
}

pub(super) enum Ending {
    /// The stream has ended, or has been silent.
    Routine,
    Failed(Cause),
}

pub(super) struct Connection<R, C> {
    open: Open<R, C>,
    pub(super) timeout: Duration,
    /// The digest of the page at whose cursor the next connection starts, if the feed may send that page again.
    pub(super) last_page: Option<u64>,
    state: State<R, C>,
    heard_at: Instant,
    /// The connections since the last progress.
    attempts: u32,
    /// How many connections in a row have failed.
    failures: u32,
    /// The present connection has sent a page.
    has_page: bool,
    /// How many connections in a row have ended quickly, with neither a page nor an error.
    empty_ends: u32,
}

impl<R, C> Connection<R, C> {
    pub(super) fn new(open: Open<R, C>) -> Self {
        Self {
            open,
            timeout: DEFAULT_TIMEOUT,
            last_page: None,
            state: State::Closed { until: None },
            heard_at: Instant::now(),
            attempts: 0,
            failures: 0,
            has_page: false,
            empty_ends: 0,
        }
    }

    /// Cancelling this loses nothing.
    pub(super) async fn next(&mut self, cursor: Option<&C>) -> Result<Page<R, C>, Ending>
    where
        R: Record,
        C: Cursor,
    {
        loop {
            match &mut self.state {
                State::Closed { until } => {
                    if let Some(until) = until {
                        sleep_until(*until).await;
                    }
                    self.state = State::Opening((self.open)(cursor.cloned()));
                }
                State::Opening(opening) => {
                    let mut pages = opening.await.map_err(Ending::Failed)?;
                    if let Some((cursor, digest)) = cursor.zip(self.last_page) {
                        pages = without_overlap(pages, cursor.clone(), digest, self.timeout);
                    }
                    self.state = State::Open { pages, since: Instant::now() };
                    self.has_page = false;
                }
                State::Open { pages, .. } => {
                    let page = pages.next().await.ok_or(Ending::Routine)?;
                    self.heard_at = Instant::now();
                    self.has_page |= page.is_ok();
                    return page.map_err(Ending::Failed);
                }
            }
            self.heard_at = Instant::now();
        }
    }

    /// Call this only after a wait for the next page, because a slow sink also makes the last one old.
    pub(super) fn check_silence(&self) -> Result<(), Ending> {
        match self.state {
            _ if self.heard_at.elapsed() < self.timeout => Ok(()),
            State::Closed { .. } => Ok(()),
            State::Opening(_) => {
                Err(Ending::Failed(Cause::temporary(format!("the stream has not opened after {:?}", self.timeout))))
            }
            State::Open { .. } => Err(Ending::Routine),
        }
    }

    /// Whether the absence of pages means that the feed has none. That includes a feed that keeps ending normally.
    pub(super) fn is_working(&self) -> bool {
        match self.state {
            State::Open { since, .. } => self.failures < OUTAGE_FAILURES || since.elapsed() >= STABLE,
            _ => self.attempts > 1 && self.failures == 0,
        }
    }

    fn is_stable(&self) -> bool {
        matches!(self.state, State::Open { since, .. } if since.elapsed() >= STABLE.min(self.timeout))
    }

    /// The reason why the feed counts as down, although no call has failed.
    ///
    /// This is only reported. As an error of `read`, it could stop a program whose stream ends whenever it has caught
    /// up.
    pub(super) fn outage(&mut self) -> Option<Cause> {
        if self.has_page || self.is_stable() {
            if self.empty_ends >= OUTAGE_FAILURES {
                tracing::warn!("the stream works again");
            }
            self.empty_ends = 0;
        }
        (self.empty_ends >= OUTAGE_FAILURES).then(|| Cause::temporary(ENDS_AT_ONCE))
    }

    pub(super) const fn forget_outage(&mut self) {
        self.empty_ends = 0;
    }

    fn note_empty_end(&mut self) {
        self.empty_ends = self.empty_ends.saturating_add(1);
        if self.empty_ends == OUTAGE_FAILURES {
            tracing::warn!("the source is unreachable: {ENDS_AT_ONCE}");
        }
    }

    pub(super) const fn note_progress(&mut self) {
        self.attempts = 0;
        self.failures = 0;
    }

    pub(super) fn close(&mut self) {
        self.state = State::Closed { until: None };
    }

    /// Schedules the next connection, and returns the error if the job must handle it. `has_lost_records` says that
    /// this one has ended after records whose cursor had not arrived, which is no progress.
    pub(super) fn reconnect(&mut self, ending: Ending, has_lost_records: bool) -> Result<(), Cause> {
        let was_stable = self.is_stable();
        if was_stable && !has_lost_records {
            self.note_progress();
        }
        if was_stable {
            self.forget_outage();
        } else if !self.has_page && matches!(ending, Ending::Routine) {
            self.note_empty_end();
        }
        self.close();
        if let Ending::Failed(error) = ending {
            self.failures = self.failures.saturating_add(1);
            if !error.is_temporary() || error.retry_after().is_some() || self.failures >= OUTAGE_FAILURES {
                return Err(error);
            }
            tracing::debug!(error = ?error.to_string(), "reconnecting the stream");
        } else {
            self.failures = 0;
        }
        metrics::counter!("ratified_sdk_retries_total", "call" => "source").increment(1);
        let pause = PAUSES.without_jitter(self.attempts);
        self.state = State::Closed { until: Some(Instant::now() + pause) };
        self.attempts = self.attempts.saturating_add(1);
        if self.attempts >= SUSPICIOUS_ATTEMPTS && self.attempts.is_power_of_two() {
            tracing::warn!(
                times = self.attempts,
                "the stream keeps ending without a new cursor; check that the feed accepts the request"
            );
        }
        Ok(())
    }
}
