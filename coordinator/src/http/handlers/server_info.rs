//! Calls that need no state machine: version, health, numbers, the description of the interface.

use axum::{http::StatusCode, response::Response};
use ratified_cluster::assign::holder;
use ratified_protocol::{ClusterAnswer, Member, PartitionOwner, PartitionState, Problem, StoreId, VersionAnswer};
use uuid::Uuid;

use crate::{
    access::Caller,
    http::{
        frontend::Frontend,
        response::{json, with_type},
    },
    partitions::{Door, Seen},
};

/// The OpenAPI document of the protocol.
pub const OPENAPI: &str = include_str!("../../../openapi.json");

/// A call that needs no state machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    Version,
    Cluster,
    WhoAmI,
    Health,
    Ready,
    Metrics,
    OpenApi,
}

/// Answers it.
pub(crate) async fn answer(frontend: &Frontend, operation: Operation, caller: &Caller) -> Result<Response, Problem> {
    match operation {
        Operation::Version => json(StatusCode::OK, &version()),
        Operation::Cluster => json(StatusCode::OK, &cluster(frontend)),
        Operation::WhoAmI => json(StatusCode::OK, &caller.describe()),
        Operation::Health => json(StatusCode::OK, &serde_json::json!({"status": "alive"})),
        Operation::Ready => {
            frontend.ready().await?;
            json(StatusCode::OK, &serde_json::json!({"status": "ready"}))
        }
        Operation::Metrics => {
            let text = frontend.render_metrics(&states(frontend)).await;
            Ok(with_type(StatusCode::OK, "text/plain; version=0.0.4; charset=utf-8", text))
        }
        Operation::OpenApi => Ok(with_type(StatusCode::OK, "application/json", OPENAPI)),
    }
}

/// A store that this coordinator has alone is one partition.
fn cluster(frontend: &Frontend) -> ClusterAnswer {
    if let Some(seen) = frontend.doors().seen() {
        return shared(frontend, &seen);
    }
    let store = frontend.store_id();
    let state = if store.is_some() { PartitionState::Serving } else { PartitionState::Loading };
    let loads = store.as_ref().map_or(0, StoreId::newest_loads);
    let cluster_id = store.map(|store| store.cluster_id());
    let partitions = frontend.doors().partitions();
    let owners = partitions.all().map(|partition| PartitionOwner::new(partition.number(), state, loads));
    ClusterAnswer::new(cluster_id, partitions.count(), Vec::new(), owners.collect())
}

/// How far each partition is, as this coordinator sees it.
fn states(frontend: &Frontend) -> Vec<PartitionState> {
    cluster(frontend).owners.iter().filter_map(|owner| owner.state.known()).collect()
}

/// A store that several coordinators share, as this one has seen it last.
fn shared(frontend: &Frontend, seen: &Seen) -> ClusterAnswer {
    let members = seen.view.members.iter().map(|(node, member)| {
        let node = Uuid::from_bytes(*node.as_bytes());
        let mut told = Member::new(node, member.url.clone(), member.version.clone());
        told.leaving = member.is_leaving;
        told
    });
    let owners = frontend.doors().all().map(|(partition, door)| {
        let claim = seen.view.claims.get(&partition).map(|claim| &claim.record);
        let is_held = holder(&seen.view, partition).is_some();
        let state = match door {
            Door::Open(_) => PartitionState::Serving,
            Door::Loading => PartitionState::Loading,
            Door::Away | Door::Ended(..) if is_held => PartitionState::Held,
            Door::Away | Door::Ended(..) => PartitionState::Free,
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
