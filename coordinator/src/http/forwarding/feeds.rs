//! Long polls across all partitions of a cluster. There are three kinds:
//!
//! - A *participant*, a service that applies transactions' outcomes, polls for commit and abort decisions.
//! - A group of producers polls for *check-backs*: prepared transactions whose outcome it must report, as in RocketMQ.
//! - A monitoring tool polls for transaction events.
//!
//! Any partition may have items, so a poll runs in rounds:
//!
//! 1. The first round polls every partition without waiting, and collects all responses.
//! 2. If none has items, further rounds long-poll every partition, until one has items or the caller's wait is over.
//! 3. The results are merged. The returned cursor holds one cursor per partition, so a partition that did not respond
//!    keeps its position. Check-backs need no cursor: the partition offers them again until they are resolved.
//!
//! The response also has a header with the *store id*: the store's UUID and an owner epoch for each partition, by which
//! a caller detects a store that was replaced or rolled back.

use std::{collections::BTreeMap, time::Duration};

use axum::response::Response;
use bytes::Bytes;
use ratified_cluster::{
    partition::Partition,
    routing::{Cursors, CursorsError, Ranked, merge_by_rank},
};
use ratified_core::Request;
use ratified_protocol::{ChecksResponse, Code, DecisionsResponse, EventItem, Feed, ParticipantName, Problem, StoreId};
use serde::{Serialize, de::DeserializeOwned};
use tokio::time::Instant;

use super::{
    fan_out::{
        ParsedResponses, PartitionResponse, STRAGGLER_TIMEOUT, collect_until, fit_to_page_size, merged_response,
        merged_store_id, parse_available, spawn_requests, with_query,
    },
    routed_request::RoutedRequest,
};
use crate::http::{
    frontend::Frontend,
    handlers::{monitoring::EventsQuery, submit::PartitionRequest},
};

/// The longest time that one round asks a partition to wait for items. A longer poll takes several rounds.
const MAX_ROUND_WAIT: Duration = Duration::from_secs(1);
/// How long the other partitions may still respond once one has returned items. A later response is discarded, which
/// loses nothing: that partition's cursor does not advance, so the first round of the caller's next poll requests the
/// same items.
const GRACE_PERIOD: Duration = Duration::from_millis(20);

/// The name patterns that the caller may read; `None` if its permissions hide nothing from the result.
type VisiblePatterns = Option<Vec<String>>;

/// Splits the `after` parameter into one cursor per partition.
pub(super) fn parse_cursors(frontend: &Frontend, after: Option<&str>) -> Result<Cursors, Problem> {
    let Some(after) = after else { return Ok(Cursors::default()) };
    let parsed = Cursors::parse(after, frontend.partition_table().partitions());
    parsed.map_err(|error: CursorsError| Problem::new(Code::InvalidArgument, error.to_string()))
}

/// Polls all partitions in rounds until one has items or `wait` is over. An unresponsive partition is skipped.
/// `request_for` builds a partition's request, given how long it may wait.
async fn poll_partitions<T: DeserializeOwned>(
    frontend: &Frontend,
    wait: Duration,
    request_for: impl Fn(Partition, Duration) -> RoutedRequest,
    has_items: impl Fn(&T) -> bool,
) -> Result<ParsedResponses<T>, Response> {
    let deadline = Instant::now() + wait;
    let partitions = frontend.partition_table().partitions();
    let mut round_wait = Duration::ZERO;
    loop {
        let tasks =
            spawn_requests(frontend, partitions.all().map(|partition| (partition, request_for(partition, round_wait))));
        let is_first_round = round_wait.is_zero();
        // The first round never ends early, so that a busy partition cannot starve a slower one.
        let earlier_deadline = |response: &PartitionResponse| {
            let ends_round = !is_first_round && response.parse::<T>().is_some_and(|result| has_items(&result));
            ends_round.then(|| Instant::now() + GRACE_PERIOD)
        };
        let responses = collect_until(tasks, Instant::now() + round_wait + STRAGGLER_TIMEOUT, earlier_deadline).await;
        let store = merged_store_id(&responses);
        let results = parse_available::<T>(responses)?;
        let remaining = deadline.saturating_duration_since(Instant::now());
        if remaining.is_zero() || results.values().any(&has_items) {
            return Ok((results, store));
        }
        round_wait = remaining.min(MAX_ROUND_WAIT);
    }
}

/// Returns the decisions that a participant has yet to apply. Each client's decisions stay in order.
pub(super) async fn decisions(
    frontend: &Frontend,
    routed: &RoutedRequest,
    participant: &ParticipantName,
    after: Option<&str>,
    wait: Duration,
) -> Result<Response, Problem> {
    let cursors = parse_cursors(frontend, after)?;
    let request_for = |partition: Partition, wait: Duration| {
        let after = cursors.of(partition).map(str::to_owned);
        let wait_ms = millis(wait);
        let overrides = [("after", after.clone()), ("waitMs", Some(wait_ms.to_string()))];
        let path_and_query = with_query(routed.path_and_query(), &overrides);
        let request = Request::Decisions { participant: participant.clone(), after, wait_ms };
        routed.with_request(PartitionRequest::StateMachine(request), path_and_query, Bytes::new())
    };
    let has_items = |result: &DecisionsResponse| !result.decisions.is_empty();
    match poll_partitions(frontend, wait, request_for, has_items).await {
        Ok((results, store)) => {
            // The merged response has a size limit. `next_rotation` changes which partition fills it first, so that no
            // partition is starved.
            merged_response(&cursors.clone().merge_decisions(results, frontend.next_rotation()), store)
        }
        Err(failure) => Ok(failure),
    }
}

/// Returns the prepared transactions whose outcome a producer group must report.
///
/// A check that exceeds `max_checks` or arrives too late is dropped here. Its partition offers it again later.
pub(super) async fn checks(
    frontend: &Frontend,
    routed: &RoutedRequest,
    group: &ParticipantName,
    max_checks: Option<u64>,
    wait: Duration,
) -> Result<Response, Problem> {
    // The default and the maximum match those of one partition (`requests/poll_checks.rs` in `ratified-core`).
    let max_checks = max_checks.unwrap_or(100).clamp(1, 1000);
    // Each partition gets an equal share of the limit, so that few checks are dropped.
    let partition_count = frontend.partition_table().partitions().all().count() as u64;
    let max_per_partition = (max_checks / partition_count.max(1)).max(1);
    let request_for = |_: Partition, wait: Duration| {
        let wait_ms = millis(wait);
        let overrides = [("max", Some(max_per_partition.to_string())), ("waitMs", Some(wait_ms.to_string()))];
        let path_and_query = with_query(routed.path_and_query(), &overrides);
        let request = Request::Checks { group: group.clone(), max_checks: Some(max_per_partition), wait_ms };
        routed.with_request(PartitionRequest::StateMachine(request), path_and_query, Bytes::new())
    };
    let has_items = |result: &ChecksResponse| !result.checks.is_empty();
    match poll_partitions(frontend, wait, request_for, has_items).await {
        Ok((results, store)) => {
            let checks = results.into_values().flat_map(|result| result.checks);
            merged_response(
                &ChecksResponse::new(checks.take(usize::try_from(max_checks).unwrap_or(1)).collect()),
                store,
            )
        }
        Err(failure) => Ok(failure),
    }
}

/// Returns transaction state changes, ordered by time: those after the cursor, or the newest if there is no cursor.
pub(super) async fn events(
    frontend: &Frontend,
    routed: &RoutedRequest,
    query: &EventsQuery,
) -> Result<Response, Problem> {
    let cursors = parse_cursors(frontend, query.after.as_deref())?;
    let request_for = |partition: Partition, size: usize, wait: Duration| {
        let after = cursors.of(partition).map(str::to_owned);
        let overrides = [
            ("after", after.clone()),
            ("waitMs", Some(millis(wait).to_string())),
            ("pageSize", Some(size.to_string())),
        ];
        let path_and_query = with_query(routed.path_and_query(), &overrides);
        let partition_query = EventsQuery { after, size, wait, ..query.clone() };
        routed.with_request(PartitionRequest::Events(partition_query), path_and_query, Bytes::new())
    };
    // A gap means that the caller has missed events, which it must learn without delay.
    let has_items = |feed: &Feed<EventItem>| feed.gap || !feed.items.is_empty();
    // A request without a cursor returns immediately.
    let wait = if query.after.is_some() { query.wait } else { Duration::ZERO };
    let full_page_request = |partition, wait| request_for(partition, query.size, wait);
    let (feeds, store) = match poll_partitions(frontend, wait, full_page_request, has_items).await {
        Ok(polled) => polled,
        Err(failure) => return Ok(failure),
    };
    // The response reports which client names its permissions have limited the result to.
    let visible = query.visible.visible_patterns(&query.client_prefix);
    if query.after.is_none() {
        return merge_newest(cursors, feeds, query.size, visible, store);
    }
    // Each partition may have returned a full page. Reduce them to one page in total, without skipping any event.
    let smaller_page_request = |partition, size| request_for(partition, size, Duration::ZERO);
    match fit_to_page_size(frontend, feeds, query.size, smaller_page_request).await {
        Ok(feeds) => merge_feeds(cursors, feeds, visible, store),
        Err(failure) => Ok(failure),
    }
}

/// Merges all items of the feeds in order, and advances each partition's cursor.
fn merge_feeds<T: Ranked + Serialize>(
    mut cursors: Cursors,
    feeds: BTreeMap<Partition, Feed<T>>,
    visible: VisiblePatterns,
    store: Option<StoreId>,
) -> Result<Response, Problem> {
    let mut items = BTreeMap::new();
    let mut has_gap = false;
    for (partition, feed) in feeds {
        cursors.set(partition, feed.cursor);
        has_gap |= feed.gap;
        items.insert(partition, feed.items);
    }
    let mut merged = Feed::new(merge_by_rank(items), cursors.to_string(), has_gap);
    merged.visible = visible;
    merged_response(&merged, store)
}

/// Merges the feeds and keeps the newest `size` items. Older items were not requested, so they are not a gap.
fn merge_newest<T: Ranked + Serialize>(
    mut cursors: Cursors,
    feeds: BTreeMap<Partition, Feed<T>>,
    size: usize,
    visible: VisiblePatterns,
    store: Option<StoreId>,
) -> Result<Response, Problem> {
    let mut items = BTreeMap::new();
    for (partition, feed) in feeds {
        cursors.set(partition, feed.cursor);
        items.insert(partition, feed.items);
    }
    let mut items = merge_by_rank(items);
    items.drain(..items.len().saturating_sub(size));
    let mut merged = Feed::new(items, cursors.to_string(), /* gap */ false);
    merged.visible = visible;
    merged_response(&merged, store)
}

fn millis(wait: Duration) -> u64 {
    u64::try_from(wait.as_millis()).unwrap_or(u64::MAX)
}
