//! Only in a cluster: routes a request to the owner of its partition, or to all owners.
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

type Forwarded<'a> = Pin<Box<dyn Future<Output = Result<Response, Problem>> + Send + 'a>>;

/// The entry to this module. Only a member of a cluster has one, so other programs do not compile the module's futures.
#[derive(Clone, Copy)]
pub(crate) struct Forwarder(pub(super) fn(&Frontend, RoutedRequest) -> Forwarded<'_>);

impl Forwarder {
    pub(crate) const TO_OWNERS: Self = Self(|frontend, call| Box::pin(route_request(frontend, call)));
}

/// Has a call carried out: by the owner of its partition, or by those of all.
///
/// # Errors
/// What it asks for is malformed, or this coordinator is stopping.
async fn route_request(frontend: &Frontend, call: RoutedRequest) -> Result<Response, Problem> {
    let doors = frontend.partition_table();
    let partitions = doors.partitions();
    if let Some(named) = &call.forwarded_for {
        let cluster = doors.observation().map(|seen| seen.view.meta.record.cluster_id);
        let meant =
            cluster.ok_or(RoutingError::NotOwner).and_then(|cluster| target_partition(cluster, partitions, named));
        return match meant {
            Ok(partition) if call.request.belongs_to(partition, partitions) => {
                send_to_owner(frontend, partition, call).await
            }
            _ => Ok(routing_error(RoutingError::NotOwner)),
        };
    }
    match call.request.single_partition(partitions) {
        Some(partition) => send_to_owner(frontend, partition, call).await,
        None => spread(frontend, call).await,
    }
}

/// Asks all partitions that a call is about.
///
/// # Errors
/// What it asks for is malformed, or this coordinator is stopping.
async fn spread(frontend: &Frontend, call: RoutedRequest) -> Result<Response, Problem> {
    let request = match &call.request {
        PartitionRequest::Config => return fan_out::merged_response(frontend.config(), call.local_store_id(frontend)),
        PartitionRequest::Overview => return lists::overview(frontend, &call).await,
        PartitionRequest::Events(watch) => return feeds::events(frontend, &call, watch).await,
        PartitionRequest::StateMachine(request) => request,
    };
    match request {
        Request::Clients { page, .. } => lists::list_by_name::<ClientItem>(frontend, &call, page_size(page.size)).await,
        Request::Txns { page, .. } => lists::list_by_name::<Txn>(frontend, &call, page_size(page.size)).await,
        Request::Participants { page, .. } => {
            lists::list_by_name::<ParticipantItem>(frontend, &call, page_size(page.size)).await
        }
        Request::Stuck { filter, visible, page } => lists::stuck(frontend, &call, (filter, visible), page).await,
        Request::Audit { from, visible, size } => audit::page(frontend, &call, (from, visible), page_size(*size)).await,
        Request::Decisions { participant, after, wait_ms } => {
            let wait = Duration::from_millis(*wait_ms);
            feeds::decisions(frontend, &call, participant, after.as_deref(), wait).await
        }
        Request::Checks { group, most, wait_ms } => {
            feeds::checks(frontend, &call, group, *most, Duration::from_millis(*wait_ms)).await
        }
        Request::Many { items } => batch::split_by_partition(frontend, &call, items).await,
        // What is about one client has one partition: only acts upon participants are left.
        _ => lists::participant_action(frontend, &call).await,
    }
}
