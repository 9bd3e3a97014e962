//! Calls to a store that several coordinators share: whoever is asked, the owner carries out.

use std::time::Duration;

use axum::{
    body::Body,
    http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header},
    response::Response,
};
use ratified_cluster::{
    Partition,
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

/// How long a call waits for an owner. The SDK waits ten seconds for an answer.
const HOLD: Duration = Duration::from_secs(8);
/// What of an answer's head concerns the caller.
const SENT_BACK: [HeaderName; 5] = [
    header::CONTENT_TYPE,
    header::RETRY_AFTER,
    header::WWW_AUTHENTICATE,
    HeaderName::from_static(STORE_HEADER),
    HeaderName::from_static(LOAD_HEADER),
];

/// What a coordinator with a store of its own says to a call that was sent on to it.
pub(crate) fn reject_if_forwarded(headers: &HeaderMap) -> Option<Response> {
    headers.contains_key(&HOPS).then(|| routing_error(RoutingError::NotOwner))
}

/// Has the owner of this partition carry a call out.
///
/// # Errors
/// This coordinator is stopping.
pub(super) async fn send_to_owner(
    frontend: &Frontend,
    partition: Partition,
    mut call: RoutedRequest,
) -> Result<Response, Problem> {
    let end = Instant::now() + HOLD;
    let mut way = RequestRouter::new(call.forwarded_for.is_some());
    let mut changes = frontend.partition_table().subscribe();
    let (metrics, mut is_held) = (frontend.metrics().cluster(), false);
    loop {
        let seen = changes.borrow_and_update().clone();
        let door = frontend.partition_table().route(partition);
        let place = match &door {
            PartitionRoute::Serving(_) => PartitionLocation::Here,
            PartitionRoute::Loading => PartitionLocation::Loading,
            PartitionRoute::NotLocal => {
                seen.as_ref().map_or(PartitionLocation::Nowhere, |seen| seen.view.locate(partition, seen.node))
            }
            PartitionRoute::Closed(code, _) => return Err(closed_problem(*code)),
        };
        let looks = seen.as_ref().map_or(0, |seen| seen.poll_count);
        let refusal = match (way.next(&place, looks, Instant::now() >= end), door, seen) {
            (RoutingStep::Serve, PartitionRoute::Serving(open), _) => {
                let spare = call.clone_for_retry();
                if let Some(response) = here(frontend, &open, call).await {
                    return Ok(response);
                }
                // It was given up before the call was carried out: whoever has it next may.
                match spare.filter(|_| Instant::now() < end) {
                    Some(spare) => call = spare,
                    None => return Ok(routing_error(RoutingError::Loading)),
                }
                hold(frontend, end, &mut changes).await
            }
            (RoutingStep::Forward(owner), _, Some(seen)) => {
                match send(frontend, &call.forwarded, partition, &owner, &seen, changes.clone()).await {
                    Ok(response) => return Ok(response),
                    Err(heard) => way.on_forward_failure(heard).map(|refusal| explained(frontend, refusal, &place)),
                }
            }
            (RoutingStep::Refuse(refusal), ..) => Some(explained(frontend, refusal, &place)),
            _ => {
                if !std::mem::replace(&mut is_held, true) {
                    metrics.iter().for_each(|metrics| metrics.record_wait_for_owner());
                }
                hold(frontend, end, &mut changes).await
            }
        };
        if let Some(refusal) = refusal {
            return Ok(refusal);
        }
    }
}

/// Waits until this node has seen something new, or it is time. Where it hears nothing of its cluster any more the caller is told so:
/// others may know who has the partition.
async fn hold(
    frontend: &Frontend,
    end: Instant,
    changes: &mut watch::Receiver<Option<ClusterObservation>>,
) -> Option<Response> {
    tokio::select! {
        biased;
        _ = timeout_at(end, changes.changed()) => None,
        () = frontend.partition_table().wait_for_lost_contact() => Some(error_response(&Problem::new(Code::StorageUnavailable, frontend.partition_table().outage_detail()))),
    }
}

/// Carries a call out; nothing if the partition is given up, and it was not.
async fn here(frontend: &Frontend, open: &ServingPartition, call: RoutedRequest) -> Option<Response> {
    let RoutedRequest { request: ask, sender, known_store: known, buffered_body: received, forwarded: errand, .. } =
        call;
    let bytes = errand.body.len().saturating_sub(UNCOUNTED_BODY_BYTES);
    // From here on the request counts as queued.
    drop((received, errand));
    let answer = tokio::select! {
        biased;
        answer = execute(frontend, open, known, (sender, ask), bytes) => answer,
        () = frontend.partition_table().wait_for_lost_contact() => Err(Problem::new(Code::StorageUnavailable, frontend.partition_table().outage_detail())),
    };
    let is_released = |problem: &Problem| problem.code.known() == Some(Code::ShuttingDown) && !frontend.is_closed();
    if answer.as_ref().is_err_and(is_released) {
        return None;
    }
    let mut response = answer.unwrap_or_else(|problem| error_response(&problem));
    if let Some(signature) = &open.store_headers {
        signature.add_to(response.headers_mut());
    }
    Some(response)
}

/// Sends a call on, as long as the partition has this owner.
async fn send(
    frontend: &Frontend,
    errand: &ForwardedRequest,
    partition: Partition,
    owner: &Owner,
    seen: &ClusterObservation,
    mut changes: watch::Receiver<Option<ClusterObservation>>,
) -> Result<Response, ForwardFailure> {
    let named = forwarding_target(seen.view.meta.record.cluster_id, partition, owner);
    let Some((relay, named)) = frontend.peer_client().zip(named) else { return Err(ForwardFailure::Unreached) };
    let is_overtaken = |seen: &Option<ClusterObservation>| {
        seen.as_ref()
            .is_none_or(|seen| seen.view.locate(partition, seen.node) != PartitionLocation::There(owner.clone()))
    };
    let heard = tokio::select! {
        brought = relay.send(errand, owner, &named) => brought,
        // Who holds it does not answer any more, or only what is of no use.
        Ok(_) = changes.wait_for(is_overtaken) => Err(ForwardFailure::Cut),
        // It may have its lease all the same, and answer those who reach it.
        () = relay.wait_until_unresponsive(&owner.url) => Err(ForwardFailure::Cut),
    };
    frontend.metrics().cluster().iter().for_each(|metrics| metrics.record_forward(heard.as_ref().err().copied()));
    heard.map(|brought| passed_on(brought, owner))
}

/// The answer of another coordinator, with its name: the caller may go there at once the next time.
fn passed_on(brought: PeerResponse, owner: &Owner) -> Response {
    let mut response = Response::new(Body::from(brought.body));
    *response.status_mut() = StatusCode::from_u16(brought.status).unwrap_or(StatusCode::BAD_GATEWAY);
    for name in SENT_BACK {
        if let Some(value) = brought.headers.get(&name) {
            response.headers_mut().insert(name, value.clone());
        }
    }
    if let Ok(url) = HeaderValue::try_from(&owner.url) {
        response.headers_mut().insert(OWNER_HEADER, url);
    }
    response
}

/// Like [`routing_error`], with the reason why etcd or the owner is unreachable, if one is known.
fn explained(frontend: &Frontend, refusal: RoutingError, place: &PartitionLocation) -> Response {
    let of_owner = match place {
        PartitionLocation::There(owner) => frontend.peer_client().and_then(|relay| relay.last_failure(&owner.url)),
        _ => None,
    };
    let cause = frontend.partition_table().outage().or(of_owner).filter(|_| refusal != RoutingError::NotOwner);
    let Some(cause) = cause else { return routing_error(refusal) };
    let mut problem = refusal.problem();
    problem.detail = format!("{}. Cause: {cause}", problem.detail);
    error_response(&problem)
}

/// A call that found no owner.
pub(super) fn routing_error(refusal: RoutingError) -> Response {
    let mut response = error_response(&refusal.problem());
    if refusal == RoutingError::NotOwner {
        response.headers_mut().insert(NOT_OWNER_HEADER, HeaderValue::from_static("true"));
    }
    response
}
