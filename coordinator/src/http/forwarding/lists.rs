//! What there is in all partitions, and what is done to participants, who are in any.

use std::collections::{BTreeMap, BTreeSet};

use axum::response::Response;
use bytes::Bytes;
use ratified_cluster::{
    Partition,
    routing::{
        Listed, PageTokenError, PartitionLocation, PartitionPageTokens, merge_by_name, merge_by_rank,
        merge_overviews as add_up, merge_participant_responses, page_size,
    },
};
use ratified_core::{Page, Request, StuckFilter, describe_retirement};
use ratified_protocol::{
    Code, List, NameSet, OperatorActionKind, OverviewAnswer, ParticipantAnswer, Problem, StuckItem,
};
use serde::{Serialize, de::DeserializeOwned};
use tokio::time::Instant;

use super::{
    fan_out::{
        PartitionResponse, STRAGGLER_TIMEOUT, collect_until, fit_to_page_size, merged_response, merged_store_id,
        parse_all, request_all, spawn_requests, with_query,
    },
    routed_request::RoutedRequest,
};
use crate::{
    http::{
        frontend::Frontend,
        handlers::{monitoring, submit::PartitionRequest},
    },
    partitions::PartitionRoute,
};

/// One page of what is listed by names.
pub(super) async fn list_by_name<T: Listed + Serialize + DeserializeOwned>(
    frontend: &Frontend,
    call: &RoutedRequest,
    size: usize,
) -> Result<Response, Problem> {
    let partitions = frontend.partition_table().partitions();
    let answers = request_all(frontend, partitions.all().map(|partition| (partition, call.clone()))).await;
    let store = merged_store_id(&answers);
    let pages: BTreeMap<Partition, List<T>> = match parse_all(answers) {
        Ok(pages) => pages,
        Err(refused) => return Ok(refused),
    };
    let page = merge_by_name(pages.into_values().collect(), size);
    merged_response(&page.map_err(|error| Problem::new(Code::StorageUnavailable, error.to_string()))?, store)
}

/// One page of what is unfinished, the longest in its state first.
pub(super) async fn stuck(
    frontend: &Frontend,
    call: &RoutedRequest,
    (filter, visible): (&StuckFilter, &NameSet),
    page: &Page,
) -> Result<Response, Problem> {
    let invalid = |error: PageTokenError| Problem::new(Code::InvalidArgument, error.to_string());
    let mut places =
        PartitionPageTokens::parse(page.token.as_deref(), frontend.partition_table().partitions()).map_err(invalid)?;
    let size = page_size(page.size);
    let from: BTreeMap<_, _> = places.iter().map(|(partition, place)| (partition, place.map(str::to_owned))).collect();
    let part = |partition: Partition, size: usize| {
        let token = from.get(&partition).cloned().flatten();
        let target =
            with_query(call.path_and_query(), &[("pageSize", Some(size.to_string())), ("pageToken", token.clone())]);
        let page = Page { size: Some(size as u64), token };
        call.with_request(
            PartitionRequest::StateMachine(Request::Stuck { filter: filter.clone(), visible: visible.clone(), page }),
            target,
            Bytes::new(),
        )
    };
    let answers = request_all(frontend, from.keys().map(|partition| (*partition, part(*partition, size)))).await;
    let store = merged_store_id(&answers);
    let pages = match parse_all::<List<StuckItem>>(answers) {
        Ok(pages) => fit_to_page_size(frontend, pages, size, part).await,
        Err(refused) => Err(refused),
    };
    let pages = match pages {
        Ok(pages) => pages,
        Err(refused) => return Ok(refused),
    };
    let mut items = BTreeMap::new();
    for (partition, page) in pages {
        places.advance(partition, page.next_page_token);
        items.insert(partition, page.items);
    }
    let mut list = List::new(merge_by_rank(items), places.token());
    list.visible = visible.visible_patterns(&filter.client_prefix);
    merged_response(&list, store)
}

/// Retires a participant everywhere, or takes it back. What a partition has recorded is recorded again by a repeat: until all
/// have answered, it is not done.
pub(super) async fn participant_action(frontend: &Frontend, call: &RoutedRequest) -> Result<Response, Problem> {
    let partitions = frontend.partition_table().partitions();
    let answers = request_all(frontend, partitions.all().map(|partition| (partition, call.clone()))).await;
    let store = merged_store_id(&answers);
    let answers: BTreeMap<Partition, ParticipantAnswer> = match parse_all(answers) {
        Ok(answers) => answers,
        Err(refused) => return Ok(refused),
    };
    let nobody = || Problem::new(Code::StorageUnavailable, "no partition responded; retry the request");
    let mut answer = merge_participant_responses(answers.into_values()).ok_or_else(nobody)?;
    if let Some(preview) = &mut answer.dry_run
        && preview.changes()
        && preview.act.known() == Some(OperatorActionKind::Retire)
    {
        preview.means = describe_retirement(&answer.name, preview.affected);
    }
    merged_response(&answer, store)
}

/// How all coordinators are together. It is for people whom something worries: what is missing is said, and the rest is shown.
pub(super) async fn overview(frontend: &Frontend, call: &RoutedRequest) -> Result<Response, Problem> {
    let (doors, seen) = (frontend.partition_table(), frontend.partition_table().observation());
    // One partition of each other coordinator that has any.
    let (mut others, mut unserved) = (BTreeMap::new(), Vec::new());
    for (partition, door) in doors.routes() {
        let place = seen.as_ref().map_or(PartitionLocation::Nowhere, |seen| seen.view.locate(partition, seen.node));
        match (door, place) {
            (PartitionRoute::Serving(_), _) => {}
            (PartitionRoute::NotLocal, PartitionLocation::There(owner)) => {
                others.entry(owner.url).or_insert(partition);
            }
            _ => unserved.push(partition.to_string()),
        }
    }
    let asked = spawn_requests(frontend, others.values().map(|partition| (*partition, call.clone())));
    let own = monitoring::overview(frontend).await;
    let answers = collect_until(asked, Instant::now() + STRAGGLER_TIMEOUT, |_| None).await;
    let mut all = vec![own];
    let mut warnings = Vec::new();
    for (url, partition) in others {
        match answers.get(&partition).and_then(|told| told.parse::<OverviewAnswer>()) {
            Some(answer) => all.push(answer),
            None => warnings.push(missing_peer(frontend, &url, answers.get(&partition))),
        }
    }
    if !unserved.is_empty() {
        warnings.push(format!("partitions without a serving coordinator: {}", unserved.join(", ")));
    }
    let mut answer = add_up(all).unwrap_or_else(|| OverviewAnswer::new(String::new(), 0));
    answer.ready &= warnings.is_empty();
    answer.warnings.extend(warnings);
    // Every coordinator reports the problems of the etcd that they share.
    let mut reported = BTreeSet::new();
    answer.warnings.retain(|warning| reported.insert(warning.clone()));
    merged_response(&answer, merged_store_id(&answers).or_else(|| call.local_store_id(frontend)))
}

fn missing_peer(frontend: &Frontend, url: &str, response: Option<&PartitionResponse>) -> String {
    let returned = || serde_json::from_slice::<Problem>(&response?.body).ok().map(|problem| problem.detail);
    let cause = frontend.peer_client().and_then(|relay| relay.last_failure(url)).or_else(returned);
    format!("the totals exclude the coordinator at {url}: {}", cause.as_deref().unwrap_or("it is not responding"))
}
