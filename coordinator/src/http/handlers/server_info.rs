//! The endpoints that describe this coordinator: version, cluster layout, the caller's identity, health, metrics and
//! the OpenAPI document. They respond while the store is still loading, and are never forwarded.

use axum::{http::StatusCode, response::Response};
use ratified_cluster::ownership::owner_of;
use ratified_protocol::{ClusterResponse, Member, PartitionOwner, PartitionState, Problem, StoreId, VersionResponse};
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
pub(crate) const OPENAPI: &str = include_str!("../../../openapi.json");

/// An endpoint that needs no state machine request.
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

pub(crate) async fn respond(frontend: &Frontend, endpoint: InfoEndpoint, caller: &Caller) -> Result<Response, Problem> {
    match endpoint {
        InfoEndpoint::Version => json_response(StatusCode::OK, &version()),
        InfoEndpoint::Cluster => json_response(StatusCode::OK, &describe_cluster(frontend)),
        InfoEndpoint::WhoAmI => json_response(StatusCode::OK, &caller.who_am_i()),
        InfoEndpoint::Health => json_response(StatusCode::OK, &serde_json::json!({"status": "alive"})),
        InfoEndpoint::Ready => {
            frontend.check_ready().await?;
            json_response(StatusCode::OK, &serde_json::json!({"status": "ready"}))
        }
        InfoEndpoint::Metrics => {
            let text = frontend.render_metrics(&partition_states(frontend)).await;
            Ok(typed_response(StatusCode::OK, "text/plain; version=0.0.4; charset=utf-8", text))
        }
        InfoEndpoint::OpenApi => Ok(typed_response(StatusCode::OK, "application/json", OPENAPI)),
    }
}

/// Describes the partitions of the data, and the coordinators that own them. Outside a cluster, that is one partition
/// and no members.
///
/// `cluster_id` is the store's UUID, which a single coordinator has too. `load_count` is a partition's owner epoch,
/// which grows each time a coordinator loads the partition.
fn describe_cluster(frontend: &Frontend) -> ClusterResponse {
    if let Some(observation) = frontend.partition_table().observation() {
        return describe_observed_cluster(frontend, &observation);
    }
    let store = frontend.store_id();
    let state = if store.is_some() { PartitionState::Serving } else { PartitionState::Loading };
    let load_count = store.as_ref().map_or(0, StoreId::max_load_count);
    let cluster_id = store.map(|store| store.cluster_id());
    let partitions = frontend.partition_table().partitions();
    let owners = partitions.all().map(|partition| PartitionOwner::new(partition.number(), state, load_count));
    ClusterResponse::new(cluster_id, partitions.count(), Vec::new(), owners.collect())
}

/// Returns the state of each partition, as this coordinator sees it.
fn partition_states(frontend: &Frontend) -> Vec<PartitionState> {
    describe_cluster(frontend).owners.iter().filter_map(|owner| owner.state.known()).collect()
}

/// Describes the cluster from this coordinator's last read of etcd, which may be stale.
fn describe_observed_cluster(frontend: &Frontend, observation: &ClusterObservation) -> ClusterResponse {
    let members = observation.view.members.iter().map(|(node, member)| {
        let node = Uuid::from_bytes(*node.as_bytes());
        let mut entry = Member::new(node, member.url.clone(), member.version.clone());
        entry.leaving = member.is_leaving;
        entry
    });
    let owners = frontend.partition_table().routes().map(|(partition, route)| {
        // A claim is the record in etcd that names the partition's current or last owner.
        let claim = observation.view.claims.get(&partition).map(|claim| &claim.record);
        let has_owner = owner_of(&observation.view, partition).is_some();
        // `Held` means that the partition has an owner but is not served here, and `Free` that it has no owner.
        let state = match route {
            PartitionRoute::Serving(_) => PartitionState::Serving,
            PartitionRoute::Loading => PartitionState::Loading,
            PartitionRoute::NotLocal | PartitionRoute::Closed(..) if has_owner => PartitionState::Held,
            PartitionRoute::NotLocal | PartitionRoute::Closed(..) => PartitionState::Free,
        };
        let mut owner = PartitionOwner::new(partition.number(), state, claim.map_or(0, |claim| claim.load_count));
        owner.url = claim.filter(|_| has_owner).map(|claim| claim.url.clone());
        owner
    });
    let meta = observation.view.meta.record;
    ClusterResponse::new(Some(meta.cluster_id), meta.partitions.count(), members.collect(), owners.collect())
}

fn version() -> VersionResponse {
    let features = ["batch", "checkBack", "participants", "waitMs"].map(str::to_owned).to_vec();
    VersionResponse::new("ratifyd".to_owned(), env!("CARGO_PKG_VERSION").to_owned(), "v1".to_owned(), features)
}
