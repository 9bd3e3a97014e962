//! The requests, other than long polls, that span all partitions of a cluster: lists, operator actions on a
//! participant, and the health overview.
//!
//! Each function sends the request to the partitions' owners and merges their responses. Lists and actions fail if any
//! partition fails. The overview instead reports which parts are missing.
//!
//! The response also has a header with the *store id*: the store's UUID and an owner epoch for each partition, by which
//! a caller detects a store that was replaced or rolled back.

use std::collections::{BTreeMap, BTreeSet};

use axum::response::Response;
use bytes::Bytes;
use ratified_cluster::{
    partition::Partition,
    routing::{
        Listed, PageTokenError, PartitionLocation, PartitionPageTokens, merge_by_name, merge_by_rank, merge_overviews,
        merge_participant_responses, page_size,
    },
};
use ratified_core::{Page, Request, StuckFilter, describe_retirement};
use ratified_protocol::{
    Code, List, NameSet, OperatorActionKind, OverviewResponse, ParticipantResponse, Problem, StuckItem,
};
use serde::{Serialize, de::DeserializeOwned};
use tokio::time::Instant;

use super::{
    fan_out::{
        PartitionResponse, STRAGGLER_TIMEOUT, collect_until, fit_to_page_size, merged_response, merged_store_id,
        parse_all, request_all, spawn_requests, with_query,
    },
    routed_request::RoutedRequest,
    to_owner::observed_location,
};
use crate::{
    http::{
        frontend::Frontend,
        handlers::{monitoring, submit::PartitionRequest},
    },
    partitions::PartitionRoute,
};

/// Returns one page of a list that is sorted by name: clients, transactions or participants.
pub(super) async fn list_by_name<T: Listed + Serialize + DeserializeOwned>(
    frontend: &Frontend,
    routed: &RoutedRequest,
    size: usize,
) -> Result<Response, Problem> {
    let partitions = frontend.partition_table().partitions();
    let responses = request_all(frontend, partitions.all().map(|partition| (partition, routed.clone()))).await;
    let store = merged_store_id(&responses);
    let pages: BTreeMap<Partition, List<T>> = match parse_all(responses) {
        Ok(pages) => pages,
        Err(failure) => return Ok(failure),
    };
    let page = merge_by_name(pages.into_values().collect(), size)
        .map_err(|error| Problem::new(Code::StorageUnavailable, error.to_string()))?;
    merged_response(&page, store)
}

/// Returns one page of unfinished transactions, longest in their current state first. The page token holds one token
/// for each partition that has more items.
pub(super) async fn stuck(
    frontend: &Frontend,
    routed: &RoutedRequest,
    filter: &StuckFilter,
    visible: &NameSet,
    page: &Page,
) -> Result<Response, Problem> {
    let invalid = |error: PageTokenError| Problem::new(Code::InvalidArgument, error.to_string());
    let mut tokens =
        PartitionPageTokens::parse(page.token.as_deref(), frontend.partition_table().partitions()).map_err(invalid)?;
    let size = page_size(page.size);
    let start_tokens: BTreeMap<_, _> =
        tokens.iter().map(|(partition, token)| (partition, token.map(str::to_owned))).collect();
    let request_for = |partition: Partition, size: usize| {
        let token = start_tokens.get(&partition).cloned().flatten();
        let overrides = [("pageSize", Some(size.to_string())), ("pageToken", token.clone())];
        let path_and_query = with_query(routed.path_and_query(), &overrides);
        let page = Page { size: Some(size as u64), token };
        let request = Request::Stuck { filter: filter.clone(), visible: visible.clone(), page };
        routed.with_request(PartitionRequest::StateMachine(request), path_and_query, Bytes::new())
    };
    let requests = start_tokens.keys().map(|partition| (*partition, request_for(*partition, size)));
    let responses = request_all(frontend, requests).await;
    let store = merged_store_id(&responses);
    let pages = match parse_all::<List<StuckItem>>(responses) {
        Ok(pages) => pages,
        Err(failure) => return Ok(failure),
    };
    // Each partition may have returned a full page. Reduce them to one page in total, without skipping any item.
    let pages = match fit_to_page_size(frontend, pages, size, request_for).await {
        Ok(pages) => pages,
        Err(failure) => return Ok(failure),
    };
    let mut items = BTreeMap::new();
    for (partition, page) in pages {
        tokens.advance(partition, page.next_page_token);
        items.insert(partition, page.items);
    }
    // An item's rank is the time that it has spent in its current state.
    let mut list = List::new(merge_by_rank(items), tokens.token());
    list.visible = visible.visible_patterns(&filter.client_prefix);
    merged_response(&list, store)
}

/// Retires or reinstates a participant in every partition. A *participant* is a service that applies transactions'
/// outcomes, and may be enlisted in any partition. Once it is retired, transactions no longer wait for it.
///
/// The action succeeds only if all partitions respond. If the caller retries after a failure, the partitions that had
/// already applied the action get a second audit record.
pub(super) async fn participant_action(frontend: &Frontend, routed: &RoutedRequest) -> Result<Response, Problem> {
    let partitions = frontend.partition_table().partitions();
    let responses = request_all(frontend, partitions.all().map(|partition| (partition, routed.clone()))).await;
    let store = merged_store_id(&responses);
    let results: BTreeMap<Partition, ParticipantResponse> = match parse_all(responses) {
        Ok(results) => results,
        Err(failure) => return Ok(failure),
    };
    let no_response = || Problem::new(Code::StorageUnavailable, "no partition responded; retry the request");
    let mut merged = merge_participant_responses(results.into_values()).ok_or_else(no_response)?;
    // A dry run describes the effect of its action in a sentence. The merged response has the
    // sentence of one partition, with only that partition's transaction count. Rebuild it with the total.
    if let Some(preview) = &mut merged.dry_run
        && preview.changes()
        && preview.action.known() == Some(OperatorActionKind::Retire)
    {
        preview.description = describe_retirement(&merged.name, preview.affected);
    }
    merged_response(&merged, store)
}

/// Returns the sum of all coordinators' overviews.
///
/// Operators read it during incidents, so a missing coordinator or partition adds a warning instead of failing it.
pub(super) async fn overview(frontend: &Frontend, routed: &RoutedRequest) -> Result<Response, Problem> {
    // `observation` is this node's last read of the cluster's state in etcd, which names the owner of each partition.
    let table = frontend.partition_table();
    let observation = table.observation();
    // An overview covers a whole coordinator, so one partition of each peer is enough to reach it.
    let mut partition_by_peer_url = BTreeMap::new();
    let mut unserved = Vec::new();
    for (partition, route) in table.routes() {
        match (route, observed_location(observation.as_ref(), partition)) {
            (PartitionRoute::Serving(_), _) => {}
            (PartitionRoute::NotLocal, PartitionLocation::Remote(owner)) => {
                partition_by_peer_url.entry(owner.url).or_insert(partition);
            }
            _ => unserved.push(partition.to_string()),
        }
    }
    let tasks = spawn_requests(frontend, partition_by_peer_url.values().map(|partition| (*partition, routed.clone())));
    let local = monitoring::overview(frontend).await;
    let responses = collect_until(tasks, Instant::now() + STRAGGLER_TIMEOUT, |_| None).await;

    let mut overviews = vec![local];
    let mut warnings = Vec::new();
    for (url, partition) in partition_by_peer_url {
        match responses.get(&partition).and_then(|response| response.parse::<OverviewResponse>()) {
            Some(overview) => overviews.push(overview),
            None => warnings.push(missing_peer_warning(frontend, &url, responses.get(&partition))),
        }
    }
    if !unserved.is_empty() {
        warnings.push(format!("partitions without a serving coordinator: {}", unserved.join(", ")));
    }
    let mut merged = merge_overviews(overviews).unwrap_or_else(|| OverviewResponse::new(String::new(), 0));
    merged.ready &= warnings.is_empty();
    merged.warnings.extend(warnings);
    // Remove duplicates: every coordinator reports the problems of the etcd that they share.
    let mut reported = BTreeSet::new();
    merged.warnings.retain(|warning| reported.insert(warning.clone()));
    merged_response(&merged, merged_store_id(&responses).or_else(|| routed.local_store_id(frontend)))
}

fn missing_peer_warning(frontend: &Frontend, url: &str, response: Option<&PartitionResponse>) -> String {
    let error_detail = || serde_json::from_slice::<Problem>(&response?.body).ok().map(|problem| problem.detail);
    let cause = frontend.peer_client().and_then(|client| client.last_failure(url)).or_else(error_detail);
    format!("the totals exclude the coordinator at {url}: {}", cause.as_deref().unwrap_or("it is not responding"))
}
