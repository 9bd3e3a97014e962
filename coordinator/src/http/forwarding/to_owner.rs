//! Executes a request on the coordinator that owns its partition.
//!
//! A cluster's data is divided into *partitions*, and one coordinator, or *node*, owns each at a time. Every node polls
//! etcd for the owners, and its latest result is its *observation*.
//!
//! 1. Look up the partition in the table of local partitions, and then in the observation.
//! 2. [`RequestRouter`] picks the next step: execute locally, forward to the owner, wait for an owner, or reject.
//! 3. If the request certainly was not applied, start again, until [`OWNER_WAIT_TIMEOUT`]. If it may have been applied,
//!    return an error and leave the retry to the caller.

use std::time::Duration;

use axum::{
    body::Body,
    http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header},
    response::Response,
};
use ratified_cluster::{
    partition::Partition,
    routing::{ForwardFailure, Owner, PartitionLocation, RequestRouter, RoutingError, RoutingStep, forwarding_target},
};
use ratified_protocol::{Code, LOAD_HEADER, NOT_OWNER_HEADER, OWNER_HEADER, Problem, STORE_HEADER};
use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};

use super::routed_request::RoutedRequest;
use crate::{
    cluster::{ForwardedRequest, PeerResponse},
    http::{
        frontend::Frontend,
        handlers::submit::execute,
        middleware::forwarded::HOPS,
        request::UNCOUNTED_BODY_BYTES,
        response::{closed_problem, error_response},
    },
    partitions::{ClusterObservation, PartitionRoute, ServingPartition},
};

/// How long a request waits for its partition to get an owner. It is below the SDK's request timeout of ten seconds.
const OWNER_WAIT_TIMEOUT: Duration = Duration::from_secs(8);
/// The headers of the owner's response that are passed back to the caller.
const RELAYED_HEADERS: [HeaderName; 5] = [
    header::CONTENT_TYPE,
    header::RETRY_AFTER,
    header::WWW_AUTHENTICATE,
    HeaderName::from_static(STORE_HEADER),
    HeaderName::from_static(LOAD_HEADER),
];

/// Rejects a forwarded request, for a coordinator that is not in a cluster. Returns `None` for other requests.
pub(crate) fn reject_if_forwarded(headers: &HeaderMap) -> Option<Response> {
    headers.contains_key(&HOPS).then(|| routing_error(RoutingError::NotOwner))
}

/// Executes a request on the owner of `partition`. Routing failures are returned as error responses. `Err` means that
/// this coordinator is stopping.
pub(super) async fn send_to_owner(
    frontend: &Frontend,
    partition: Partition,
    mut routed: RoutedRequest,
) -> Result<Response, Problem> {
    let deadline = Instant::now() + OWNER_WAIT_TIMEOUT;
    let mut router = RequestRouter::new(routed.forwarded_for.is_some());
    let mut changes = frontend.partition_table().subscribe();
    let metrics = frontend.metrics().cluster();
    let mut has_waited = false;
    loop {
        let observation = changes.borrow_and_update().clone();
        let route = frontend.partition_table().route(partition);
        let location = match &route {
            PartitionRoute::Serving(_) => PartitionLocation::Local,
            PartitionRoute::Loading => PartitionLocation::Loading,
            PartitionRoute::NotLocal => observed_location(observation.as_ref(), partition),
            PartitionRoute::Closed(code, _) => return Err(closed_problem(*code)),
        };
        // The number of polls of etcd so far. It lets the router see whether `location` is newer than its last attempt.
        let poll_count = observation.as_ref().map_or(0, |observation| observation.poll_count);
        let is_late = Instant::now() >= deadline;
        match (router.next(&location, poll_count, is_late), route, observation) {
            (RoutingStep::Serve, PartitionRoute::Serving(serving), _) => {
                let retry = routed.clone_for_retry();
                if let Some(response) = execute_locally(frontend, &serving, routed).await {
                    return Ok(response);
                }
                // This node released the partition before it applied the request, so the next owner may apply it.
                match retry.filter(|_| Instant::now() < deadline) {
                    Some(retry) => routed = retry,
                    None => return Ok(routing_error(RoutingError::Loading)),
                }
                if let Err(outage) = wait_for_change(frontend, deadline, &mut changes).await {
                    return Ok(error_response(&outage));
                }
            }
            (RoutingStep::Forward(owner), _, Some(observation)) => {
                let result =
                    forward(frontend, &routed.forwarded, partition, &owner, &observation, changes.clone()).await;
                let failure = match result {
                    Ok(response) => return Ok(response),
                    Err(failure) => failure,
                };
                // The router returns an error to give up. Otherwise the loop tries again.
                if let Some(error) = router.on_forward_failure(failure) {
                    return Ok(routing_error_with_cause(frontend, error, &location));
                }
            }
            (RoutingStep::Reject(error), ..) => return Ok(routing_error_with_cause(frontend, error, &location)),
            // `RoutingStep::Wait`. The metric counts each request once.
            _ => {
                if !has_waited && let Some(metrics) = metrics {
                    metrics.record_wait_for_owner();
                }
                has_waited = true;
                if let Err(outage) = wait_for_change(frontend, deadline, &mut changes).await {
                    return Ok(error_response(&outage));
                }
            }
        }
    }
}

/// Returns which other node owns `partition` according to an observation of the cluster, if there is one yet.
pub(super) fn observed_location(observation: Option<&ClusterObservation>, partition: Partition) -> PartitionLocation {
    observation.map_or(PartitionLocation::Unserved, |observation| observation.view.locate(partition, observation.node))
}

/// Waits for a new observation, a change of a local partition, or the deadline. Fails if this node has lost contact
/// with etcd. The caller should then try another coordinator, which may know the owner.
async fn wait_for_change(
    frontend: &Frontend,
    deadline: Instant,
    changes: &mut watch::Receiver<Option<ClusterObservation>>,
) -> Result<(), Problem> {
    tokio::select! {
        biased;
        _ = timeout_at(deadline, changes.changed()) => Ok(()),
        () = frontend.partition_table().wait_for_lost_contact() => Err(outage_problem(frontend)),
    }
}

fn outage_problem(frontend: &Frontend) -> Problem {
    Problem::new(Code::StorageUnavailable, frontend.partition_table().outage_detail())
}

/// Executes a request on a local partition. Returns `None` if this node released the partition without applying it.
async fn execute_locally(frontend: &Frontend, partition: &ServingPartition, routed: RoutedRequest) -> Option<Response> {
    let RoutedRequest { request, sender, known_store, buffered_body, forwarded, .. } = routed;
    let queue_bytes = forwarded.body.len().saturating_sub(UNCOUNTED_BODY_BYTES);
    // Dropping the body returns its share of the memory limit for bodies that are being received. From here on,
    // `queue_bytes` counts against the limit of the partition's queue instead.
    drop(buffered_body);
    drop(forwarded);
    let result = tokio::select! {
        biased;
        result = execute(frontend, partition, known_store, sender, request, queue_bytes) => result,
        () = frontend.partition_table().wait_for_lost_contact() => Err(outage_problem(frontend)),
    };
    // `SHUTTING_DOWN` while the frontend is open means that only this partition was stopped.
    let is_released = |problem: &Problem| problem.code.known() == Some(Code::ShuttingDown) && !frontend.is_closed();
    if result.as_ref().is_err_and(is_released) {
        return None;
    }
    let mut response = result.unwrap_or_else(|problem| error_response(&problem));
    if let Some(store_headers) = &partition.store_headers {
        store_headers.add_to(response.headers_mut());
    }
    Some(response)
}

/// Forwards a request to `owner`, and waits for the response as long as that node owns the partition and is alive.
/// After the failure `NoResponse`, the request may have been applied.
async fn forward(
    frontend: &Frontend,
    request: &ForwardedRequest,
    partition: Partition,
    owner: &Owner,
    observation: &ClusterObservation,
    mut changes: watch::Receiver<Option<ClusterObservation>>,
) -> Result<Response, ForwardFailure> {
    // `target` names the cluster and the partition, so that the receiver can check that it is the intended owner.
    let target = forwarding_target(observation.view.meta.record.cluster_id, partition, owner);
    let Some((peer_client, target)) = frontend.peer_client().zip(target) else { return Err(ForwardFailure::NotSent) };
    let has_owner_changed = |latest: &Option<ClusterObservation>| {
        observed_location(latest.as_ref(), partition) != PartitionLocation::Remote(owner.clone())
    };
    let result = tokio::select! {
        result = peer_client.send(request, owner, &target) => result,
        // A node that has lost the partition will not respond, or only with an error.
        Ok(_) = changes.wait_for(has_owner_changed) => Err(ForwardFailure::NoResponse),
        // An owner that is unreachable from here may still keep its lease and serve others.
        () = peer_client.wait_until_unresponsive(&owner.url) => Err(ForwardFailure::NoResponse),
    };
    if let Some(metrics) = frontend.metrics().cluster() {
        metrics.record_forward(result.as_ref().err().copied());
    }
    result.map(|peer_response| relay_response(peer_response, owner))
}

/// Converts the owner's response, and adds the owner's URL so that the caller can send its next request there directly.
fn relay_response(peer_response: PeerResponse, owner: &Owner) -> Response {
    let mut response = Response::new(Body::from(peer_response.body));
    *response.status_mut() = StatusCode::from_u16(peer_response.status).unwrap_or(StatusCode::BAD_GATEWAY);
    for name in RELAYED_HEADERS {
        if let Some(value) = peer_response.headers.get(&name) {
            response.headers_mut().insert(name, value.clone());
        }
    }
    if let Ok(url) = HeaderValue::try_from(&owner.url) {
        response.headers_mut().insert(OWNER_HEADER, url);
    }
    response
}

/// Like [`routing_error`], with the reason why etcd or the owner is unreachable, if one is known.
fn routing_error_with_cause(frontend: &Frontend, error: RoutingError, location: &PartitionLocation) -> Response {
    let owner_failure = match location {
        PartitionLocation::Remote(owner) => frontend.peer_client().and_then(|client| client.last_failure(&owner.url)),
        _ => None,
    };
    let Some(cause) = frontend.partition_table().outage().or(owner_failure) else { return routing_error(error) };
    // `NotOwner` goes to the forwarding coordinator, which needs the header from `routing_error` and no cause.
    if error == RoutingError::NotOwner {
        return routing_error(error);
    }
    let mut problem = error.problem();
    problem.detail = format!("{}. Cause: {cause}", problem.detail);
    error_response(&problem)
}

/// Builds the response for a request that could not be routed. `NotOwner` sets a header, by which the forwarding
/// coordinator knows that the request was not applied.
pub(super) fn routing_error(error: RoutingError) -> Response {
    let mut response = error_response(&error.problem());
    if error == RoutingError::NotOwner {
        response.headers_mut().insert(NOT_OWNER_HEADER, HeaderValue::from_static("true"));
    }
    response
}
