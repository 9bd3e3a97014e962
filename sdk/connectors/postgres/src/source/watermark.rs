//! The position up to which no more rows can appear.
//!
//! Positions are drawn in ascending order. So once a position is visible, each smaller one is either visible or belongs
//! to a transaction that is writing at that moment. When those transactions have ended, the range is complete.
//!
//! `now()` is drawn when its transaction starts. With a timestamp position, every open transaction counts as a writer.

use std::time::{Duration, Instant};

use tokio_postgres::types::Type;

use super::{
    error::ReadError,
    key::{self, Key},
    poll::Scope,
};

const DEFAULT_CLOCK_LATENESS: Duration = Duration::from_secs(1);
const WARN_EVERY: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct Watermark {
    complete: Option<Key>,
    /// All rows up to `complete`, which is the watermark, were read.
    pub(super) is_drained: bool,
    candidate: Option<Candidate>,
}

/// The newest visible position. It becomes the watermark once the transactions that were then writing have ended.
struct Candidate {
    key: Key,
    seen: Instant,
    next_warning: Duration,
    writers: Option<Vec<String>>, // The ids of those transactions, once they are listed.
}

pub(super) enum ReadLimit {
    Unlimited,
    Until(Key),
    Waiting,
    NoRows,
}

impl Watermark {
    pub(super) async fn bound(&mut self, scope: &Scope<'_>, after: &Key) -> Result<ReadLimit, ReadError> {
        let (waits, lateness) = policy(scope)?;
        if !waits && lateness.is_zero() {
            return Ok(ReadLimit::Unlimited);
        }
        match &self.complete {
            Some(complete) if !self.is_drained => return Ok(ReadLimit::Until(complete.clone())),
            Some(_) if !scope.options.follows => return Ok(ReadLimit::NoRows), // A bounded read has only one watermark.
            _ => {}
        }
        if self.candidate.is_none() {
            let rows = scope.rows("find the newest position", &scope.query.first(after, "DESC")).await?;
            let key = key::of_first_row_or_empty(&rows)?;
            if !key.is_empty() {
                self.candidate = Some(Candidate { key, seen: Instant::now(), next_warning: WARN_EVERY, writers: None });
            }
        }
        let Some(candidate) = &mut self.candidate else { return Ok(ReadLimit::NoRows) };
        if candidate.seen.elapsed() < lateness {
            return Ok(ReadLimit::Waiting);
        }
        // A configured lateness states how long a transaction can take to write. A standby has only readers.
        let waits_for_all = is_timestamp(scope) && scope.options.lateness.is_none() && !scope.tables.is_standby;
        if waits && candidate.is_blocked_by(scope.tables.writers(scope.session, waits_for_all).await?) {
            return Ok(ReadLimit::Waiting);
        }
        let key = candidate.key.clone();
        *self = Self { complete: Some(key.clone()), is_drained: false, candidate: None };
        Ok(ReadLimit::Until(key))
    }
}

impl Candidate {
    /// Writers that started after the first call draw greater positions, and do not count.
    fn is_blocked_by(&mut self, mut open: Vec<(String, Option<i32>)>) -> bool {
        let first = self.writers.get_or_insert_with(|| open.iter().map(|(id, _)| id.clone()).collect());
        // Prepared transactions get new ids, starting with `-1/`, when the server restarts. A pooler can hide that.
        open.retain(|(id, _)| first.contains(id) || id.starts_with("-1/"));
        if !open.is_empty() && self.seen.elapsed() >= self.next_warning {
            self.next_warning = self.seen.elapsed() + WARN_EVERY;
            let pids: Vec<_> = open.iter().filter_map(|(_, pid)| *pid).collect();
            tracing::warn!(
                ?pids,
                prepared = open.len() - pids.len(),
                "PostgreSQL source is waiting for transactions that may write to its tables; see pg_stat_activity and \
                 pg_prepared_xacts"
            );
        }
        !open.is_empty()
    }
}

/// Whether to wait for writers, and the allowed lateness. `filters_by_clock` means that the query filters by the clock.
fn policy(scope: &Scope<'_>) -> Result<(bool, Duration), ReadError> {
    let Scope { options, tables, .. } = scope;
    if tables.is_standby && options.waits_for_writers == Some(true) {
        let remedy = "connect to the primary, or use allowed_lateness instead";
        return Err(ReadError::Refused(format!("wait_for_writers cannot see writers from a standby; {remedy}")));
    }
    let waits = options.waits_for_writers.unwrap_or(true);
    let needs_delay = waits && (is_timestamp(scope) || tables.filters_by_clock || tables.is_standby);
    Ok((waits, options.lateness.unwrap_or(if needs_delay { DEFAULT_CLOCK_LATENESS } else { Duration::ZERO })))
}

fn is_timestamp(scope: &Scope<'_>) -> bool {
    scope.columns.first().is_some_and(|first| [Type::TIMESTAMP, Type::TIMESTAMPTZ].contains(&first.kind))
}

/// The options of a `PostgresSource`, which documents them.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Options {
    pub(super) follows: bool,
    pub(super) waits_for_writers: Option<bool>,
    pub(super) lateness: Option<Duration>,
    pub(super) ignores_late_rows: bool,
}
