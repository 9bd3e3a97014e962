//! What is new in all partitions: decisions for a participant, changes of transactions. Whoever asks has a
//! cursor for each partition.

use std::{collections::BTreeMap, time::Duration};

use axum::response::Response;
use bytes::Bytes;
use ratified_cluster::{
    Partition,
    routing::{Cursors, CursorsError, Ranked, merge_by_rank},
};
use ratified_core::Request;
use ratified_protocol::{ChecksAnswer, Code, DecisionsAnswer, EventItem, Feed, ParticipantName, Problem, StoreId};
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

/// Longest wait for what is new in one partition: others may have some meanwhile.
const ROUND: Duration = Duration::from_secs(1);
/// How long the others are waited for once a partition has something. What they say is asked for again, by the first question
/// of the next call, which waits for all.
const GRACE: Duration = Duration::from_millis(20);

/// What the caller may be shown, if that is not all it asked for.
type Visible = Option<Vec<String>>;

pub(super) fn parse_cursors(frontend: &Frontend, after: Option<&str>) -> Result<Cursors, Problem> {
    let parsed =
        after.map_or(Ok(Cursors::default()), |after| Cursors::parse(after, frontend.partition_table().partitions()));
    parsed.map_err(|error: CursorsError| Problem::new(Code::InvalidArgument, error.to_string()))
}

/// Asks all partitions until one has something, or the wait is over. A partition that is silent holds nobody up.
async fn poll<T: DeserializeOwned>(
    frontend: &Frontend,
    wait: Duration,
    part: impl Fn(Partition, Duration) -> RoutedRequest,
    has_some: impl Fn(&T) -> bool,
) -> Result<ParsedResponses<T>, Response> {
    let (end, partitions) = (Instant::now() + wait, frontend.partition_table().partitions());
    let mut round = Duration::ZERO;
    loop {
        let asked = spawn_requests(frontend, partitions.all().map(|partition| (partition, part(partition, round))));
        let is_first = round.is_zero();
        let sooner = |told: &PartitionResponse| {
            let ends = !is_first && told.parse::<T>().is_some_and(|said| has_some(&said));
            ends.then(|| Instant::now() + GRACE)
        };
        let answers = collect_until(asked, Instant::now() + round + STRAGGLER_TIMEOUT, sooner).await;
        let store = merged_store_id(&answers);
        let said = parse_available::<T>(answers)?;
        let left = end.saturating_duration_since(Instant::now());
        if left.is_zero() || said.values().any(&has_some) {
            return Ok((said, store));
        }
        round = left.min(ROUND);
    }
}

/// What a participant still has to apply; in order for each client.
pub(super) async fn decisions(
    frontend: &Frontend,
    call: &RoutedRequest,
    participant: &ParticipantName,
    after: Option<&str>,
    wait: Duration,
) -> Result<Response, Problem> {
    let cursors = parse_cursors(frontend, after)?;
    let part = |partition: Partition, wait: Duration| {
        let (after, wait_ms) = (cursors.of(partition).map(str::to_owned), millis(wait));
        let target =
            with_query(call.path_and_query(), &[("after", after.clone()), ("waitMs", Some(wait_ms.to_string()))]);
        let asked = Request::Decisions { participant: participant.clone(), after, wait_ms };
        call.with_request(PartitionRequest::StateMachine(asked), target, Bytes::new())
    };
    let has_some = |answer: &DecisionsAnswer| !answer.decisions.is_empty();
    match poll(frontend, wait, part, has_some).await {
        Ok((said, store)) => merged_response(&cursors.clone().merge_decisions(said, frontend.next_rotation()), store),
        Err(refused) => Ok(refused),
    }
}

/// The transactions whose outcome a group is asked for. What has no room, or comes too late, is told again.
pub(super) async fn checks(
    frontend: &Frontend,
    call: &RoutedRequest,
    group: &ParticipantName,
    most: Option<u64>,
    wait: Duration,
) -> Result<Response, Problem> {
    let most = most.unwrap_or(100).clamp(1, 1000);
    // So that few are told and left out.
    let share = (most / (frontend.partition_table().partitions().all().count() as u64).max(1)).max(1);
    let part = |_: Partition, wait: Duration| {
        let wait_ms = millis(wait);
        let changed = [("max", Some(share.to_string())), ("waitMs", Some(wait_ms.to_string()))];
        let asked = Request::Checks { group: group.clone(), most: Some(share), wait_ms };
        call.with_request(
            PartitionRequest::StateMachine(asked),
            with_query(call.path_and_query(), &changed),
            Bytes::new(),
        )
    };
    let has_some = |answer: &ChecksAnswer| !answer.checks.is_empty();
    match poll(frontend, wait, part, has_some).await {
        Ok((said, store)) => {
            let checks = said.into_values().flat_map(|answer| answer.checks);
            merged_response(&ChecksAnswer::new(checks.take(usize::try_from(most).unwrap_or(1)).collect()), store)
        }
        Err(refused) => Ok(refused),
    }
}

/// Changes of transactions.
pub(super) async fn events(
    frontend: &Frontend,
    call: &RoutedRequest,
    watch: &EventsQuery,
) -> Result<Response, Problem> {
    let cursors = parse_cursors(frontend, watch.after.as_deref())?;
    let part = |partition: Partition, size: usize, wait: Duration| {
        let after = cursors.of(partition).map(str::to_owned);
        let changed = [
            ("after", after.clone()),
            ("waitMs", Some(millis(wait).to_string())),
            ("pageSize", Some(size.to_string())),
        ];
        let watch = EventsQuery { after, size, wait, ..watch.clone() };
        call.with_request(PartitionRequest::Events(watch), with_query(call.path_and_query(), &changed), Bytes::new())
    };
    let has_some = |feed: &Feed<EventItem>| feed.gap || !feed.items.is_empty();
    // Without a cursor, how things stand is told at once.
    let wait = if watch.after.is_some() { watch.wait } else { Duration::ZERO };
    let polled = poll(frontend, wait, |partition, wait| part(partition, watch.size, wait), has_some).await;
    let (said, store) = match polled {
        Ok(polled) => polled,
        Err(refused) => return Ok(refused),
    };
    let visible = watch.visible.visible_patterns(&watch.client_prefix);
    if watch.after.is_none() {
        return newest(cursors, said, watch.size, (visible, store));
    }
    match fit_to_page_size(frontend, said, watch.size, |partition, size| part(partition, size, Duration::ZERO)).await {
        Ok(said) => joined(cursors, said, (visible, store)),
        Err(refused) => Ok(refused),
    }
}

/// Everything in order, and where each partition goes on.
fn joined<T: Ranked + Serialize>(
    mut cursors: Cursors,
    said: BTreeMap<Partition, Feed<T>>,
    (visible, store): (Visible, Option<StoreId>),
) -> Result<Response, Problem> {
    let (mut items, mut gap) = (BTreeMap::new(), false);
    for (partition, feed) in said {
        cursors.set(partition, feed.cursor);
        gap |= feed.gap;
        items.insert(partition, feed.items);
    }
    let mut feed = Feed::new(merge_by_rank(items), cursors.to_string(), gap);
    feed.visible = visible;
    merged_response(&feed, store)
}

/// The newest of all: what is older is not asked for.
fn newest<T: Ranked + Serialize>(
    mut cursors: Cursors,
    said: BTreeMap<Partition, Feed<T>>,
    size: usize,
    (visible, store): (Visible, Option<StoreId>),
) -> Result<Response, Problem> {
    let mut items = BTreeMap::new();
    for (partition, feed) in said {
        cursors.set(partition, feed.cursor);
        items.insert(partition, feed.items);
    }
    let mut items = merge_by_rank(items);
    items.drain(..items.len().saturating_sub(size));
    let mut feed = Feed::new(items, cursors.to_string(), false);
    feed.visible = visible;
    merged_response(&feed, store)
}

fn millis(wait: Duration) -> u64 {
    u64::try_from(wait.as_millis()).unwrap_or(u64::MAX)
}
