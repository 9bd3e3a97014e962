//! Only in a cluster: routes a request to the owner of its partition, or to all owners.
//!
//! A cluster divides its clients (named producers, like Kafka transactional ids) into *partitions*. One coordinator
//! owns each partition at a time, but any coordinator accepts requests for it.
//!
//! 1. The dispatcher wraps the validated request in a [`RoutedRequest`] (`routed_request.rs`).
//! 2. A request for one partition runs locally, is forwarded, or waits for the partition to get an owner
//!    (`to_owner.rs`).
//! 3. A request for several partitions is sent to each of them in that way (`fan_out.rs`).
//! 4. Their responses are merged (`batch.rs`, `lists.rs`, `feeds.rs`, `audit.rs`).

mod audit;
mod audit_rows;
mod batch;
mod fan_out;
mod feeds;
mod lists;
mod routed_request;
mod to_owner;

use std::{pin::Pin, time::Duration};

use axum::response::Response;
use ratified_cluster::routing::{RoutingError, page_size, target_partition};
use ratified_core::Request;
use ratified_protocol::{ClientItem, ParticipantItem, Problem, Txn};

use self::to_owner::{routing_error, send_to_owner};
pub(super) use self::{routed_request::RoutedRequest, to_owner::reject_if_forwarded};
use super::{frontend::Frontend, handlers::submit::PartitionRequest};

type ResponseFuture<'a> = Pin<Box<dyn Future<Output = Result<Response, Problem>> + Send + 'a>>;

/// The entry to this module: a function pointer to `route_request`. The indirection shortens builds. Only the code that
/// starts a cluster member refers to `TO_OWNERS`, so other programs do not compile this module's futures.
#[derive(Clone, Copy)]
pub(crate) struct Forwarder(pub(super) fn(&Frontend, RoutedRequest) -> ResponseFuture<'_>);

impl Forwarder {
    pub(crate) const TO_OWNERS: Self = Self(|frontend, routed| Box::pin(route_request(frontend, routed)));
}

/// Executes a request on the owner of its partition, or on the owners of all partitions that it spans.
async fn route_request(frontend: &Frontend, routed: RoutedRequest) -> Result<Response, Problem> {
    let table = frontend.partition_table();
    let partitions = table.partitions();
    // A request from another coordinator never fans out again. `target` names the cluster and the partition that it is
    // meant for. It is rejected unless the cluster is ours, according to our last read of etcd, and the request belongs
    // to that partition.
    if let Some(target) = &routed.forwarded_for {
        let cluster_id = table.observation().map(|observation| observation.view.meta.record.cluster_id);
        let partition = cluster_id.and_then(|cluster_id| target_partition(cluster_id, partitions, target).ok());
        return match partition {
            Some(partition) if routed.request.belongs_to(partition, partitions) => {
                send_to_owner(frontend, partition, routed).await
            }
            _ => Ok(routing_error(RoutingError::NotOwner)),
        };
    }
    match routed.request.single_partition(partitions) {
        Some(partition) => send_to_owner(frontend, partition, routed).await,
        None => route_to_many(frontend, routed).await,
    }
}

/// Sends a request to all partitions that it spans, and merges their responses.
async fn route_to_many(frontend: &Frontend, routed: RoutedRequest) -> Result<Response, Problem> {
    let request = match &routed.request {
        // Each coordinator reports its own configuration.
        PartitionRequest::Config => {
            return fan_out::merged_response(frontend.config(), routed.local_store_id(frontend));
        }
        PartitionRequest::Overview => return lists::overview(frontend, &routed).await,
        PartitionRequest::Events(query) => return feeds::events(frontend, &routed, query).await,
        PartitionRequest::StateMachine(request) => request,
    };
    match request {
        Request::Clients { page, .. } => {
            lists::list_by_name::<ClientItem>(frontend, &routed, page_size(page.size)).await
        }
        Request::Txns { page, .. } => lists::list_by_name::<Txn>(frontend, &routed, page_size(page.size)).await,
        Request::Participants { page, .. } => {
            lists::list_by_name::<ParticipantItem>(frontend, &routed, page_size(page.size)).await
        }
        Request::Stuck { filter, visible, page } => lists::stuck(frontend, &routed, filter, visible, page).await,
        Request::Audit { from, visible, size } => audit::page(frontend, &routed, from, visible, page_size(*size)).await,
        Request::Decisions { participant, after, wait_ms } => {
            let wait = Duration::from_millis(*wait_ms);
            feeds::decisions(frontend, &routed, participant, after.as_deref(), wait).await
        }
        // A producer group's poll for up to `max_checks` prepared transactions whose outcome it must report.
        Request::Checks { group, max_checks, wait_ms } => {
            feeds::checks(frontend, &routed, group, *max_checks, Duration::from_millis(*wait_ms)).await
        }
        // A batch with the operations of several clients.
        Request::Many { items } => batch::split_by_partition(frontend, &routed, items).await,
        // A request about one client has a single partition, so only operator actions on participants remain.
        _ => lists::participant_action(frontend, &routed).await,
    }
}
