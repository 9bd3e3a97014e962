//! Calls about several partitions: each owner is asked, and one answer is made of theirs.
//!
//! A list has all or nothing: what is not listed would be taken for absent. Who pulls what is new hears what there is.

use std::{collections::BTreeMap, time::Duration};

use axum::{
    body::to_bytes,
    http::{HeaderMap, HeaderName, HeaderValue, StatusCode},
    response::Response,
};
use bytes::Bytes;
use ratified_cluster::{
    Partition,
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

/// How long a partition may be late when the others are not to wait for it.
pub(super) const STRAGGLER_TIMEOUT: Duration = Duration::from_secs(1);

/// What a partition has answered.
pub(super) struct PartitionResponse {
    status: StatusCode,
    headers: HeaderMap,
    pub(super) body: Bytes,
}

pub(super) type Responses = BTreeMap<Partition, PartitionResponse>;

/// What each partition says, and which loads of them.
pub(super) type ParsedResponses<T> = (BTreeMap<Partition, T>, Option<StoreId>);

impl PartitionResponse {
    fn nothing() -> Self {
        let body = serde_json::to_vec(&RoutingError::Unknown.problem()).unwrap_or_default().into();
        Self { status: StatusCode::SERVICE_UNAVAILABLE, headers: HeaderMap::new(), body }
    }

    async fn of(response: Response) -> Self {
        let (parts, body) = response.into_parts();
        // It is in memory already.
        let body = to_bytes(body, usize::MAX).await.unwrap_or_default();
        Self { status: parts.status, headers: parts.headers, body }
    }

    pub(super) fn parse<T: DeserializeOwned>(&self) -> Option<T> {
        self.status.is_success().then(|| serde_json::from_slice(&self.body).ok()).flatten()
    }

    /// The same answer, to the caller.
    fn again(self) -> Response {
        let mut response = Response::new(self.body.into());
        (*response.status_mut(), *response.headers_mut()) = (self.status, self.headers);
        response
    }
}

/// Asks each partition its own, at once.
pub(super) fn spawn_requests(
    frontend: &Frontend,
    calls: impl IntoIterator<Item = (Partition, RoutedRequest)>,
) -> JoinSet<(Partition, PartitionResponse)> {
    let mut asked = JoinSet::new();
    for (partition, call) in calls {
        let frontend = frontend.clone();
        asked.spawn(async move {
            let answer = send_to_owner(&frontend, partition, call).await;
            (partition, PartitionResponse::of(answer.unwrap_or_else(|problem| error_response(&problem))).await)
        });
    }
    asked
}

/// Asks each partition its own, and waits for every answer.
pub(super) async fn request_all(
    frontend: &Frontend,
    calls: impl IntoIterator<Item = (Partition, RoutedRequest)>,
) -> Responses {
    let calls: Vec<_> = calls.into_iter().collect();
    // One that does not come back is none that has nothing to say.
    let mut answers: Responses =
        calls.iter().map(|(partition, _)| (*partition, PartitionResponse::nothing())).collect();
    let mut asked = spawn_requests(frontend, calls);
    while let Some(answer) = asked.join_next().await {
        answers.extend(answer.ok());
    }
    answers
}

/// The answers that have come by a moment, which each of them may bring closer.
pub(super) async fn collect_until(
    mut asked: JoinSet<(Partition, PartitionResponse)>,
    mut end: Instant,
    sooner: impl Fn(&PartitionResponse) -> Option<Instant>,
) -> Responses {
    let mut answers = Responses::new();
    while let Ok(Some(answer)) = timeout_at(end, asked.join_next()).await {
        let Ok((partition, told)) = answer else { continue };
        end = sooner(&told).map_or(end, |sooner| sooner.min(end));
        answers.insert(partition, told);
    }
    answers
}

/// What all of them say.
///
/// # Errors
/// The answer of one that says nothing of use: there is none of all then.
pub(super) fn parse_all<T: DeserializeOwned>(mut answers: Responses) -> Result<BTreeMap<Partition, T>, Response> {
    let silent = answers.iter().find(|(_, told)| !told.status.is_success()).map(|(partition, _)| *partition);
    if let Some(told) = silent.and_then(|partition| answers.remove(&partition)) {
        return Err(told.again());
    }
    let parsed = answers.iter().map(|(partition, told)| Some((*partition, told.parse()?))).collect::<Option<_>>();
    let unread = "cannot parse another coordinator's response; check that their versions are compatible";
    parsed.ok_or_else(|| error_response(&Problem::new(Code::StorageUnavailable, unread)))
}

/// What those say that say anything.
///
/// # Errors
/// The answer of one of them, if none does.
pub(super) fn parse_available<T: DeserializeOwned>(mut answers: Responses) -> Result<BTreeMap<Partition, T>, Response> {
    let said: BTreeMap<_, _> =
        answers.iter().filter_map(|(partition, told)| Some((*partition, told.parse()?))).collect();
    if said.is_empty() {
        return Err(answers.pop_first().map_or_else(|| routing_error(RoutingError::Loading), |(_, told)| told.again()));
    }
    Ok(said)
}

/// Which loads of which partitions have answered.
pub(super) fn merged_store_id(answers: &Responses) -> Option<StoreId> {
    let of = |told: &PartitionResponse| told.headers.get(STORE_HEADER)?.to_str().ok()?.parse().ok();
    StoreId::merged(answers.values().filter_map(of))
}

/// An answer of several partitions.
pub(super) fn merged_response<T: Serialize>(answer: &T, store: Option<StoreId>) -> Result<Response, Problem> {
    let mut response = json_response(StatusCode::OK, answer)?;
    if let Some(value) = store.and_then(|store| HeaderValue::try_from(store.to_string()).ok()) {
        response.headers_mut().insert(HeaderName::from_static(STORE_HEADER), value);
    }
    Ok(response)
}

/// The first so many items of all pages; `part` asks a partition once more, for as many as have room. One that is left out stays
/// where it was.
pub(super) async fn fit_to_page_size<T: Paged + DeserializeOwned>(
    frontend: &Frontend,
    pages: BTreeMap<Partition, T>,
    size: usize,
    part: impl Fn(Partition, usize) -> RoutedRequest,
) -> Result<BTreeMap<Partition, T>, Response> {
    let PageAllocation { whole: mut pages, again } = allocate_page(pages, size);
    let again: Vec<_> = again.into_iter().map(|(partition, size)| (partition, part(partition, size))).collect();
    pages.extend(parse_all::<T>(request_all(frontend, again).await)?);
    Ok(pages)
}

/// A target with other parameters; one without a value is left out.
pub(super) fn with_query(target: &str, parameters: &[(&str, Option<String>)]) -> String {
    // Only path and query are of interest.
    let Ok(mut url) = reqwest::Url::parse(&format!("http://localhost{target}")) else { return target.to_owned() };
    let is_kept = |name: &str| parameters.iter().all(|(other, _)| *other != name);
    let kept: Vec<_> = url.query_pairs().into_owned().filter(|(name, _)| is_kept(name)).collect();
    let given = parameters.iter().filter_map(|(name, value)| Some((*name, value.as_deref()?)));
    url.query_pairs_mut().clear().extend_pairs(kept).extend_pairs(given);
    format!("{}?{}", url.path(), url.query().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_is_asked_with_other_parameters() {
        let target = "/v1/participants/a:b~c/decisions?after=0%3A1.2&waitMs=30000";
        let changed = with_query(target, &[("after", None), ("waitMs", Some("1000".to_owned()))]);
        assert_eq!(changed, "/v1/participants/a:b~c/decisions?waitMs=1000");
        let changed = with_query("/v1/stuck?clientPrefix=a%26b", &[("pageToken", Some("17,a.0;x".to_owned()))]);
        assert_eq!(changed, "/v1/stuck?clientPrefix=a%26b&pageToken=17%2Ca.0%3Bx");
    }
}
