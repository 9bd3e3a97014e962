//! Routes a request to the owner of its partition, or to all owners and merges their responses.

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
use ratified_cluster::route::{Refusal, page_size, whom};
use ratified_core::Request;
use ratified_protocol::{ClientItem, ParticipantItem, Problem, Txn};

use self::to_owner::{at_owner, refused};
pub(super) use self::{routed_request::Call, to_owner::refuse_if_sent_on};
use super::{frontend::Frontend, handlers::submit::Ask};

type Forwarded<'a> = Pin<Box<dyn Future<Output = Result<Response, Problem>> + Send + 'a>>;

/// The entry to this module. Only a member of a cluster has one, so other programs do not compile the module's futures.
#[derive(Clone, Copy)]
pub(crate) struct Forwarder(pub(super) fn(&Frontend, Call) -> Forwarded<'_>);

impl Forwarder {
    pub(crate) const TO_OWNERS: Self = Self(|frontend, call| Box::pin(answer(frontend, call)));
}

/// Has a call carried out: by the owner of its partition, or by those of all.
///
/// # Errors
/// What it asks for is malformed, or this coordinator is stopping.
async fn answer(frontend: &Frontend, call: Call) -> Result<Response, Problem> {
    let doors = frontend.doors();
    let partitions = doors.partitions();
    if let Some(named) = &call.sent_for {
        let cluster = doors.seen().map(|seen| seen.view.meta.record.cluster_id);
        let meant = cluster.ok_or(Refusal::NotOwner).and_then(|cluster| whom(cluster, partitions, named));
        return match meant {
            Ok(partition) if call.ask.is_for(partition, partitions) => at_owner(frontend, partition, call).await,
            _ => Ok(refused(Refusal::NotOwner)),
        };
    }
    match call.ask.only(partitions) {
        Some(partition) => at_owner(frontend, partition, call).await,
        None => spread(frontend, call).await,
    }
}

/// Asks all partitions that a call is about.
///
/// # Errors
/// What it asks for is malformed, or this coordinator is stopping.
async fn spread(frontend: &Frontend, call: Call) -> Result<Response, Problem> {
    let request = match &call.ask {
        Ask::Config => return fan_out::together(frontend.config(), call.local_store(frontend)),
        Ask::Overview => return lists::overview(frontend, &call).await,
        Ask::Events(watch) => return feeds::events(frontend, &call, watch).await,
        Ask::Step(request) => request,
    };
    match request {
        Request::Clients { page, .. } => lists::by_name::<ClientItem>(frontend, &call, page_size(page.size)).await,
        Request::Txns { page, .. } => lists::by_name::<Txn>(frontend, &call, page_size(page.size)).await,
        Request::Participants { page, .. } => {
            lists::by_name::<ParticipantItem>(frontend, &call, page_size(page.size)).await
        }
        Request::Stuck { filter, visible, page } => lists::stuck(frontend, &call, (filter, visible), page).await,
        Request::Audit { from, visible, size } => {
            audit::answer(frontend, &call, (from, visible), page_size(*size)).await
        }
        Request::Decisions { participant, after, wait_ms } => {
            let wait = Duration::from_millis(*wait_ms);
            feeds::decisions(frontend, &call, participant, after.as_deref(), wait).await
        }
        Request::Checks { group, most, wait_ms } => {
            feeds::checks(frontend, &call, group, *most, Duration::from_millis(*wait_ms)).await
        }
        Request::Many { items } => batch::many(frontend, &call, items).await,
        // What is about one client has one partition: only acts upon participants are left.
        _ => lists::act(frontend, &call).await,
    }
}
