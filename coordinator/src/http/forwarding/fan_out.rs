//! Scatter-gather helpers: send a request to several partitions of a cluster concurrently, and collect the responses.
//!
//! A list needs every partition's response, because the caller would conclude that a missing item does not exist
//! ([`request_all`], [`parse_all`]). A poll returns the responses that arrive in time, because the next poll delivers
//! the rest ([`collect_until`], [`parse_available`]).
//!
//! Each response has a header with a *store id*: the store's UUID and the partition's *load count*. That count grows
//! with each new owner of the partition, like a leader epoch. Callers use it to detect a store that was rolled back, so
//! the merged response carries the counts of all partitions that responded.

use std::{collections::BTreeMap, time::Duration};

use axum::{
    body::to_bytes,
    http::{HeaderMap, HeaderName, HeaderValue, StatusCode},
    response::Response,
};
use bytes::Bytes;
use ratified_cluster::{
    partition::Partition,
    routing::{PageAllocation, Paged, RoutingError, allocate_page},
};
use ratified_protocol::{Code, Problem, STORE_HEADER, StoreId};
use serde::{Serialize, de::DeserializeOwned};
use tokio::{
    task::JoinSet,
    time::{Instant, timeout_at},
};

use super::{
    routed_request::RoutedRequest,
    to_owner::{routing_error, send_to_owner},
};
use crate::http::{
    frontend::Frontend,
    response::{error_response, json_response},
};

/// How long a slow partition may delay a response that can do without it.
pub(super) const STRAGGLER_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct PartitionResponse {
    status: StatusCode,
    headers: HeaderMap,
    pub(super) body: Bytes,
}

pub(super) type Responses = BTreeMap<Partition, PartitionResponse>;

/// Each partition's parsed response, and their [merged store id](merged_store_id).
pub(super) type ParsedResponses<T> = (BTreeMap<Partition, T>, Option<StoreId>);

impl PartitionResponse {
    /// Returns the error that stands in for a response that never arrived.
    fn missing() -> Self {
        let body = serde_json::to_vec(&RoutingError::Unknown.problem()).unwrap_or_default().into();
        Self { status: StatusCode::SERVICE_UNAVAILABLE, headers: HeaderMap::new(), body }
    }

    async fn buffer(response: Response) -> Self {
        let (parts, body) = response.into_parts();
        // The body is already in memory, so it needs no limit.
        let body = to_bytes(body, usize::MAX).await.unwrap_or_default();
        Self { status: parts.status, headers: parts.headers, body }
    }

    /// Parses the JSON body. Returns `None` if the response is an error or cannot be parsed.
    pub(super) fn parse<T: DeserializeOwned>(&self) -> Option<T> {
        if self.status.is_success() { serde_json::from_slice(&self.body).ok() } else { None }
    }

    fn into_response(self) -> Response {
        let mut response = Response::new(self.body.into());
        *response.status_mut() = self.status;
        *response.headers_mut() = self.headers;
        response
    }
}

/// Starts one task for each partition's request. Dropping the set cancels the tasks.
pub(super) fn spawn_requests(
    frontend: &Frontend,
    requests: impl IntoIterator<Item = (Partition, RoutedRequest)>,
) -> JoinSet<(Partition, PartitionResponse)> {
    let mut tasks = JoinSet::new();
    for (partition, request) in requests {
        let frontend = frontend.clone();
        tasks.spawn(async move {
            let result = send_to_owner(&frontend, partition, request).await;
            let response = result.unwrap_or_else(|problem| error_response(&problem));
            (partition, PartitionResponse::buffer(response).await)
        });
    }
    tasks
}

/// Sends each partition its request, and waits for all responses.
pub(super) async fn request_all(
    frontend: &Frontend,
    requests: impl IntoIterator<Item = (Partition, RoutedRequest)>,
) -> Responses {
    let requests: Vec<_> = requests.into_iter().collect();
    // Start with an error for each partition, so that a task that panics does not look like an empty partition.
    let mut responses: Responses =
        requests.iter().map(|(partition, _)| (*partition, PartitionResponse::missing())).collect();
    let mut tasks = spawn_requests(frontend, requests);
    while let Some(joined) = tasks.join_next().await {
        if let Ok((partition, response)) = joined {
            responses.insert(partition, response);
        }
    }
    responses
}

/// Collects the responses that arrive before `deadline`. After each one, `earlier_deadline` may shorten the wait.
pub(super) async fn collect_until(
    mut tasks: JoinSet<(Partition, PartitionResponse)>,
    mut deadline: Instant,
    earlier_deadline: impl Fn(&PartitionResponse) -> Option<Instant>,
) -> Responses {
    let mut responses = Responses::new();
    while let Ok(Some(joined)) = timeout_at(deadline, tasks.join_next()).await {
        let Ok((partition, response)) = joined else { continue };
        if let Some(earlier) = earlier_deadline(&response) {
            deadline = deadline.min(earlier);
        }
        responses.insert(partition, response);
    }
    responses
}

/// Parses every response. The error is the response for the caller, if any partition failed or cannot be parsed.
pub(super) fn parse_all<T: DeserializeOwned>(mut responses: Responses) -> Result<BTreeMap<Partition, T>, Response> {
    let first_failed =
        responses.iter().find(|(_, response)| !response.status.is_success()).map(|(partition, _)| *partition);
    if let Some(failure) = first_failed.and_then(|partition| responses.remove(&partition)) {
        return Err(failure.into_response());
    }
    let parsed =
        responses.iter().map(|(partition, response)| Some((*partition, response.parse()?))).collect::<Option<_>>();
    let detail = "cannot parse another coordinator's response; check that their versions are compatible";
    parsed.ok_or_else(|| error_response(&Problem::new(Code::StorageUnavailable, detail)))
}

/// Parses the successful responses. The error is the response for the caller, if no partition succeeded.
pub(super) fn parse_available<T: DeserializeOwned>(
    mut responses: Responses,
) -> Result<BTreeMap<Partition, T>, Response> {
    let parsed: BTreeMap<_, _> =
        responses.iter().filter_map(|(partition, response)| Some((*partition, response.parse()?))).collect();
    if parsed.is_empty() {
        return Err(match responses.pop_first() {
            Some((_, failure)) => failure.into_response(),
            None => routing_error(RoutingError::Loading),
        });
    }
    Ok(parsed)
}

/// Merges the responses' store ids into one, which has the load count of each partition that responded.
pub(super) fn merged_store_id(responses: &Responses) -> Option<StoreId> {
    let store_id = |response: &PartitionResponse| response.headers.get(STORE_HEADER)?.to_str().ok()?.parse().ok();
    StoreId::merged(responses.values().filter_map(store_id))
}

pub(super) fn merged_response<T: Serialize>(body: &T, store: Option<StoreId>) -> Result<Response, Problem> {
    let mut response = json_response(StatusCode::OK, body)?;
    if let Some(value) = store.and_then(|store| HeaderValue::try_from(store.to_string()).ok()) {
        response.headers_mut().insert(HeaderName::from_static(STORE_HEADER), value);
    }
    Ok(response)
}

/// Reduces the partitions' pages to the first `size` items overall.
///
/// A partition's page comes with one continuation token, which points after the page's last item. Truncating the page
/// here would make the next request skip the removed items. So each page is handled in one of three ways:
///
/// - If all its items fit, it is kept.
/// - If some fit, it is requested again with that smaller size, through `request_for`.
/// - If none fits, it is left out, so that the partition keeps its position.
pub(super) async fn fit_to_page_size<T: Paged + DeserializeOwned>(
    frontend: &Frontend,
    pages: BTreeMap<Partition, T>,
    size: usize,
    request_for: impl Fn(Partition, usize) -> RoutedRequest,
) -> Result<BTreeMap<Partition, T>, Response> {
    let PageAllocation { complete: mut pages, partial: smaller_sizes } = allocate_page(pages, size);
    let requests: Vec<_> =
        smaller_sizes.into_iter().map(|(partition, size)| (partition, request_for(partition, size))).collect();
    pages.extend(parse_all::<T>(request_all(frontend, requests).await)?);
    Ok(pages)
}

/// Returns `path_and_query` with the given query parameters replaced. A value of `None` removes the parameter.
pub(super) fn with_query(path_and_query: &str, overrides: &[(&str, Option<String>)]) -> String {
    // `Url` needs a scheme and host, which the result omits.
    let Ok(mut url) = reqwest::Url::parse(&format!("http://localhost{path_and_query}")) else {
        return path_and_query.to_owned();
    };
    let is_kept = |name: &str| overrides.iter().all(|(overridden, _)| *overridden != name);
    let kept: Vec<_> = url.query_pairs().into_owned().filter(|(name, _)| is_kept(name)).collect();
    let added = overrides.iter().filter_map(|(name, value)| Some((*name, value.as_deref()?)));
    url.query_pairs_mut().clear().extend_pairs(kept).extend_pairs(added);
    format!("{}?{}", url.path(), url.query().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn with_query_replaces_removes_and_escapes_parameters() {
        let original = "/v1/participants/a:b~c/decisions?after=0%3A1.2&waitMs=30000";
        let changed = with_query(original, &[("after", None), ("waitMs", Some("1000".to_owned()))]);
        assert_eq!(changed, "/v1/participants/a:b~c/decisions?waitMs=1000");
        let changed = with_query("/v1/stuck?clientPrefix=a%26b", &[("pageToken", Some("17,a.0;x".to_owned()))]);
        assert_eq!(changed, "/v1/stuck?clientPrefix=a%26b&pageToken=17%2Ca.0%3Bx");
    }
}
