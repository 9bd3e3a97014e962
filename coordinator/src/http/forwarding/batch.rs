//! `POST /v1/batch` in a cluster, for a batch whose operations belong to several partitions.
//!
//! Each operation, or *item*, names a client, which is like a Kafka transactional id. The client determines the
//! partition, and thus the coordinator that must execute the item. The batch is split into one batch per partition.
//! These run concurrently and fail independently, and their results are returned in the order of the original items.
//!
//! In type names, `Many` means a batch that may have items of several clients.

use std::collections::BTreeMap;

use axum::response::Response;
use ratified_cluster::routing::{RoutingError, SplitBatch};
use ratified_core::Request;
use ratified_protocol::{BatchResult, Code, ManyItem, ManyResponse, Problem};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::{
    fan_out::{merged_response, merged_store_id, request_all},
    routed_request::RoutedRequest,
};
use crate::http::{frontend::Frontend, handlers::submit::PartitionRequest};

/// A batch body with each operation as unparsed JSON, so that it is forwarded unchanged.
#[derive(Deserialize, Serialize)]
struct Operations<'a> {
    #[serde(borrow)]
    operations: Vec<&'a RawValue>,
}

/// Sends each item to its partition, and joins the results. An item that failed validation keeps its error.
pub(super) async fn split_by_partition(
    frontend: &Frontend,
    routed: &RoutedRequest,
    items: &[Result<ManyItem, Problem>],
) -> Result<Response, Problem> {
    let partitions = frontend.partition_table().partitions();
    let partition_of =
        |item: &Result<ManyItem, Problem>| item.as_ref().ok().map(|item| partitions.of(&item.client_name));
    let split = SplitBatch::new(items.iter().map(partition_of));
    let mut rejected = BTreeMap::new();
    for (index, item) in items.iter().enumerate() {
        if let Err(problem) = item {
            rejected.insert(index, BatchResult::rejected(problem.clone()));
        }
    }

    // Build each partition's batch in two forms: parsed for a local partition, and as JSON for a remote one.
    let raw: Operations<'_> = serde_json::from_slice(routed.body())
        .map_err(|error| Problem::new(Code::InvalidArgument, format!("operations: {error}")))?;
    let mut requests = Vec::new();
    for (partition, indexes) in split.iter() {
        let operations = indexes.iter().filter_map(|index| raw.operations.get(*index).copied()).collect();
        let body = serde_json::to_vec(&Operations { operations }).unwrap_or_default();
        let partition_items = indexes.iter().filter_map(|index| items.get(*index).cloned()).collect();
        let request = PartitionRequest::StateMachine(Request::Many { items: partition_items });
        requests.push((partition, routed.with_request(request, routed.path_and_query().to_owned(), body.into())));
    }

    // `store` is for the response header by which the caller detects a replaced or rolled-back store.
    let responses = request_all(frontend, requests).await;
    let store = merged_store_id(&responses);
    let mut results = BTreeMap::new();
    for (partition, response) in responses {
        // A response that is not a batch result should be an error, which then applies to all of that partition's
        // items. If it is neither, report `Unknown`: the items may or may not have been applied.
        let problem = || serde_json::from_slice(&response.body).unwrap_or_else(|_| RoutingError::Unknown.problem());
        results.insert(partition, response.parse::<ManyResponse>().ok_or_else(problem));
    }
    merged_response(&split.join(rejected, results), store)
}
