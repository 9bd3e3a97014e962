//! Executes a validated request on a *partition*, a share of the coordinator's data, that this process serves.
//!
//! 1. Check that the store was not replaced or rolled back since the caller last used it. Each start of a coordinator
//!    on a store is a *load*, and the store keeps a history of its loads. The `Ratified-Known` header names the last
//!    load that the caller saw. If the history lacks it, the request fails with `STORE_CHANGED`.
//! 2. Put the request in the queue (`inbox`) of the partition's *writer*, the thread that runs its state machine.
//! 3. Wait for the result, which the writer releases once it is durable, and encode it as JSON.

use axum::{http::StatusCode, response::Response};
use ratified_cluster::partition::{Partition, Partitions};
use ratified_core::{ClientNames, MachineResponse, Page, Request, TxnFilter};
use ratified_protocol::{Code, KnownStore, ManyItem, NameSet, Problem};

use super::{
    monitoring,
    monitoring::{EventsQuery, MonitoringView},
};
use crate::{
    http::{
        frontend::Frontend,
        request::RequestParams,
        response::{closed_problem, json_response},
    },
    partitions::ServingPartition,
    writer::{Sender, SubmitError},
};

#[derive(Debug, Clone)]
pub(crate) enum PartitionRequest {
    StateMachine(Request),
    /// Its recent transaction state changes.
    Events(EventsQuery),
    /// The health and totals of the coordinator that serves it.
    Overview,
    /// The configuration of the coordinator that serves it.
    Config,
}

impl PartitionRequest {
    pub(crate) fn for_view(view: MonitoringView, params: RequestParams) -> Self {
        match view {
            MonitoringView::Config => Self::Config,
            MonitoringView::Overview => Self::Overview,
            MonitoringView::Events => Self::Events(params.into()),
        }
    }

    /// Returns the only partition that the request concerns; `None` if it spans several or all.
    pub(crate) fn single_partition(&self, partitions: Partitions) -> Option<Partition> {
        let Self::StateMachine(request) = self else { return None };
        match request {
            // All clients of one sink, named `<sink>.<number>`, are in the same partition.
            Request::Clients { names: ClientNames::OfSink(sink), .. } => Some(partitions.of_sink(sink)),
            // A batch with the operations of several clients.
            Request::Many { items } => {
                // `flatten` skips the items that were already rejected.
                let mut item_partitions = items.iter().flatten().map(|item| partitions.of(&item.client_name));
                let first = item_partitions.next().unwrap_or(Partition::FIRST);
                item_partitions.all(|other| other == first).then_some(first)
            }
            request => request.client().map(|client| partitions.of(client)),
        }
    }

    /// Returns whether `partition` may execute the request. Each partition may execute one that spans all of them,
    /// but a batch must first be split by partition.
    pub(crate) fn belongs_to(&self, partition: Partition, partitions: Partitions) -> bool {
        let is_in_partition = |item: &ManyItem| partitions.of(&item.client_name) == partition;
        match self {
            Self::StateMachine(Request::Many { items }) => items.iter().flatten().all(is_in_partition),
            request => request.single_partition(partitions).is_none_or(|only| only == partition),
        }
    }
}

/// Executes a request and returns its response. Once queued, the request is applied even if this future is dropped.
/// `queue_bytes` is the size that counts against `max_queue_bytes`.
pub(crate) async fn execute(
    frontend: &Frontend,
    partition: &ServingPartition,
    known_store: Option<KnownStore>,
    sender: Sender,
    request: PartitionRequest,
    queue_bytes: usize,
) -> Result<Response, Problem> {
    // Step 1. Both `history.check` and `history.admit` fail if this is not the store that the caller knows. `admit`
    // makes one exception: if this store was restored from a backup of the caller's store, a request to open a client
    // passes. The client can then resume once an operator allows it.
    let request = match (request, known_store) {
        (request, None) => request,
        (PartitionRequest::StateMachine(request), Some(known)) => {
            let store_check = partition.history.admit(&known, request);
            PartitionRequest::StateMachine(confirm_mismatch(partition, store_check).await?)
        }
        (monitoring_request, Some(known)) => {
            let store_check = partition.history.check(&known);
            confirm_mismatch(partition, store_check).await?;
            monitoring_request
        }
    };
    match request {
        PartitionRequest::StateMachine(request) => to_response(submit(partition, sender, request, queue_bytes).await?),
        PartitionRequest::Events(query) => Box::pin(monitoring::events(frontend, partition, query)).await,
        PartitionRequest::Overview => json_response(StatusCode::OK, &Box::pin(monitoring::overview(frontend)).await),
        PartitionRequest::Config => json_response(StatusCode::OK, frontend.config()),
    }
}

/// Returns the result of the store check, but reports a mismatch only after confirming that we still own the store.
///
/// Another coordinator may have taken over the store without our noticing, and the caller may have used it since. Our
/// history then lacks the caller's load although nothing was lost, and `STORE_CHANGED` would be wrong.
pub(super) async fn confirm_mismatch<T>(
    partition: &ServingPartition,
    store_check: Result<T, Problem>,
) -> Result<T, Problem> {
    if store_check.is_err() && partition.is_shared {
        Box::pin(confirm_ownership(partition)).await?;
    }
    store_check
}

/// Succeeds if this process still owned the store at some time after the call began.
///
/// It submits a minimal list request and discards the list. The writer checks that it still owns the store before it
/// responds to such a request, so any response is proof. (Only a transaction's final outcome is returned unchecked.)
async fn confirm_ownership(partition: &ServingPartition) -> Result<(), Problem> {
    let page = Page { size: Some(1), ..Page::default() };
    let request = Request::Txns { filter: TxnFilter::default(), visible: NameSet::all(), page };
    submit(partition, Sender::default(), request, /* queue_bytes */ 0).await.map(drop)
}

/// Queues a request for the partition's writer, and waits for the result.
pub(crate) async fn submit(
    partition: &ServingPartition,
    sender: Sender,
    request: Request,
    queue_bytes: usize,
) -> Result<MachineResponse, Problem> {
    let reply = partition.inbox.submit_as(sender, request, queue_bytes).map_err(|error| match error {
        SubmitError::Full => {
            Problem::new(Code::Overloaded, "the request queue is full (max_queue, max_queue_bytes); retry later")
        }
        SubmitError::TooMany => {
            Problem::new(Code::Overloaded, "this caller has too many queued requests; reduce its concurrency")
        }
        SubmitError::Closed(code) => closed_problem(code),
    })?;
    // A writer drops the reply channel only if it has lost the store.
    reply.await.unwrap_or(Err(Code::StorageUnavailable)).map_err(closed_problem)
}

fn to_response(result: MachineResponse) -> Result<Response, Problem> {
    match result {
        MachineResponse::Txn(success, txn) => {
            json_response(StatusCode::from_u16(success.status()).unwrap_or(StatusCode::OK), txn.as_ref())
        }
        MachineResponse::Open(open) => json_response(StatusCode::OK, open.as_ref()),
        MachineResponse::Batch(batch) => json_response(StatusCode::OK, &batch),
        MachineResponse::Many(batch) => json_response(StatusCode::OK, &batch),
        MachineResponse::Decisions(decisions) => json_response(StatusCode::OK, &decisions),
        MachineResponse::Checks(checks) => json_response(StatusCode::OK, &checks),
        MachineResponse::Participant(participant) => json_response(StatusCode::OK, &participant),
        MachineResponse::Preserver(preserver) => json_response(StatusCode::OK, preserver.as_ref()),
        MachineResponse::Preserved(outcome) => json_response(StatusCode::OK, &outcome),
        MachineResponse::Clients(clients) => json_response(StatusCode::OK, &clients),
        MachineResponse::Txns(txns) => json_response(StatusCode::OK, &txns),
        MachineResponse::Client(client) => json_response(StatusCode::OK, client.as_ref()),
        MachineResponse::Audit(feed) => json_response(StatusCode::OK, &feed),
        MachineResponse::Stuck(list) => json_response(StatusCode::OK, &list),
        MachineResponse::Participants(list) => json_response(StatusCode::OK, &list),
        MachineResponse::Problem(problem) => Err(*problem),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a request that lists clients.
    fn list(names: ClientNames) -> PartitionRequest {
        PartitionRequest::StateMachine(Request::Clients { names, visible: NameSet::all(), page: Page::default() })
    }

    /// Builds a batch with one operation for each of these clients.
    fn batch(clients: &[&str]) -> PartitionRequest {
        let item = |client: &&str| {
            let text =
                format!(r#"{{"clientName":"{client}","op":"get","txnId":"0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f"}}"#);
            ManyItem::parse(serde_json::from_str(&text).unwrap())
        };
        PartitionRequest::StateMachine(Request::Many { items: clients.iter().map(item).collect() })
    }

    #[test]
    fn request_maps_to_one_partition_or_several() {
        // With four partitions, the clients `a` and `e` hash to partition 0, and `b` to partition 1.
        let partitions = Partitions::new(4).unwrap();
        let partition_of = |request: PartitionRequest| request.single_partition(partitions).map(Partition::number);
        assert_eq!(
            [batch(&["a", "e"]), batch(&["b"]), batch(&["a", "b"]), batch(&[])].map(partition_of),
            [Some(0), Some(1), None, Some(0)]
        );
        // The list of a sink's clients goes to the partition of those clients, such as `orders.7.3`. This sink's name
        // ends in a number, which must not be mistaken for the number of a client.
        let sink: ratified_protocol::ClientName = "orders.7".parse().unwrap();
        assert_eq!(
            partition_of(list(ClientNames::OfSink(sink.clone()))),
            Some(partitions.of(&"orders.7.3".parse().unwrap()).number())
        );
        // A list by prefix spans all partitions.
        assert_eq!(partition_of(list(ClientNames::WithPrefix("a".to_owned()))), None);
        // `belongs_to_each` returns whether partition 0, and whether partition 1, may execute the request.
        let first_two = [Partition::FIRST, partitions.get(1).unwrap()];
        let belongs_to_each =
            |request: PartitionRequest| first_two.map(|partition| request.belongs_to(partition, partitions));
        assert_eq!(belongs_to_each(batch(&["b"])), [false, true]);
        assert_eq!(
            belongs_to_each(batch(&["a", "b"])),
            [false, false],
            "a batch across partitions must be split first"
        );
        assert_eq!(belongs_to_each(list(ClientNames::All)), [true, true]);
    }
}
