//! Calls that need no state machine: version, health, numbers, the description of the interface.

use axum::{http::StatusCode, response::Response};
use ratified_cluster::ownership::owner_of;
use ratified_protocol::{ClusterAnswer, Member, PartitionOwner, PartitionState, Problem, StoreId, VersionAnswer};
use uuid::Uuid;

use crate::{
    access::Caller,
    http::{
        frontend::Frontend,
        response::{json_response, typed_response},
    },
    partitions::{ClusterObservation, PartitionRoute},
};

/// The OpenAPI document of the protocol.
pub const OPENAPI: &str = include_str!("../../../openapi.json");

/// A call that needs no state machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum InfoEndpoint {
    Version,
    Cluster,
    WhoAmI,
    Health,
    Ready,
    Metrics,
    OpenApi,
}

/// Answers it.
pub(crate) async fn respond(
    frontend: &Frontend,
    operation: InfoEndpoint,
    caller: &Caller,
) -> Result<Response, Problem> {
    match operation {
        InfoEndpoint::Version => json_response(StatusCode::OK, &version()),
        InfoEndpoint::Cluster => json_response(StatusCode::OK, &cluster(frontend)),
        InfoEndpoint::WhoAmI => json_response(StatusCode::OK, &caller.who_am_i()),
        InfoEndpoint::Health => json_response(StatusCode::OK, &serde_json::json!({"status": "alive"})),
        InfoEndpoint::Ready => {
            frontend.check_ready().await?;
            json_response(StatusCode::OK, &serde_json::json!({"status": "ready"}))
        }
        InfoEndpoint::Metrics => {
            let text = frontend.render_metrics(&states(frontend)).await;
            Ok(typed_response(StatusCode::OK, "text/plain; version=0.0.4; charset=utf-8", text))
        }
        InfoEndpoint::OpenApi => Ok(typed_response(StatusCode::OK, "application/json", OPENAPI)),
    }
}

/// A store that this coordinator has alone is one partition.
fn cluster(frontend: &Frontend) -> ClusterAnswer {
    if let Some(seen) = frontend.partition_table().observation() {
        return shared(frontend, &seen);
    }
    let store = frontend.store_id();
    let state = if store.is_some() { PartitionState::Serving } else { PartitionState::Loading };
    let loads = store.as_ref().map_or(0, StoreId::max_load_count);
    let cluster_id = store.map(|store| store.cluster_id());
    let partitions = frontend.partition_table().partitions();
    let owners = partitions.all().map(|partition| PartitionOwner::new(partition.number(), state, loads));
    ClusterAnswer::new(cluster_id, partitions.count(), Vec::new(), owners.collect())
}

/// How far each partition is, as this coordinator sees it.
fn states(frontend: &Frontend) -> Vec<PartitionState> {
    cluster(frontend).owners.iter().filter_map(|owner| owner.state.known()).collect()
}

/// A store that several coordinators share, as this one has seen it last.
fn shared(frontend: &Frontend, seen: &ClusterObservation) -> ClusterAnswer {
    let members = seen.view.members.iter().map(|(node, member)| {
        let node = Uuid::from_bytes(*node.as_bytes());
        let mut told = Member::new(node, member.url.clone(), member.version.clone());
        told.leaving = member.is_leaving;
        told
    });
    let owners = frontend.partition_table().routes().map(|(partition, door)| {
        let claim = seen.view.claims.get(&partition).map(|claim| &claim.record);
        let is_held = owner_of(&seen.view, partition).is_some();
        let state = match door {
            PartitionRoute::Serving(_) => PartitionState::Serving,
            PartitionRoute::Loading => PartitionState::Loading,
            PartitionRoute::NotLocal | PartitionRoute::Closed(..) if is_held => PartitionState::Held,
            PartitionRoute::NotLocal | PartitionRoute::Closed(..) => PartitionState::Free,
        };
        let mut owner = PartitionOwner::new(partition.number(), state, claim.map_or(0, |claim| claim.loads));
        owner.url = claim.filter(|_| is_held).map(|claim| claim.url.clone());
        owner
    });
    let meta = seen.view.meta.record;
    ClusterAnswer::new(Some(meta.cluster_id), meta.partitions.count(), members.collect(), owners.collect())
}

fn version() -> VersionAnswer {
    let features = ["batch", "checkBack", "participants", "waitMs"].map(str::to_owned).to_vec();
    VersionAnswer::new("ratifyd".to_owned(), env!("CARGO_PKG_VERSION").to_owned(), "v1".to_owned(), features)
}
