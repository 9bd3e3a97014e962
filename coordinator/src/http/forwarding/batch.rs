//! `POST /v1/batch` over clients of several partitions.

use std::collections::BTreeMap;

use axum::response::Response;
use ratified_cluster::{
    Partition,
    routing::{RoutingError, SplitBatch},
};
use ratified_core::Request;
use ratified_protocol::{BatchResult, Code, ManyAnswer, ManyItem, Problem};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::{
    fan_out::{PartitionResponse, merged_response, merged_store_id, request_all},
    routed_request::RoutedRequest,
};
use crate::http::{frontend::Frontend, handlers::submit::PartitionRequest};

/// The operations as they came.
#[derive(Deserialize, Serialize)]
struct Operations<'a> {
    #[serde(borrow)]
    operations: Vec<&'a RawValue>,
}

/// Gives each owner what is for its partitions. An item that no partition was asked for is answered here.
pub(super) async fn split_by_partition(
    frontend: &Frontend,
    call: &RoutedRequest,
    items: &[Result<ManyItem, Problem>],
) -> Result<Response, Problem> {
    let partitions = frontend.partition_table().partitions();
    let of = |item: &Result<ManyItem, Problem>| item.as_ref().ok().map(|item| partitions.of(&item.client_name));
    let parts = SplitBatch::new(items.iter().map(of));
    let refused = |(place, item): (usize, &Result<ManyItem, Problem>)| {
        item.as_ref().err().map(|problem| (place, BatchResult::rejected(problem.clone())))
    };
    let known = items.iter().enumerate().filter_map(refused).collect();
    let whole: Operations<'_> = serde_json::from_slice(call.body())
        .map_err(|error| Problem::new(Code::InvalidArgument, format!("operations: {error}")))?;
    let mut calls = Vec::new();
    for (partition, places) in parts.iter() {
        let operations = places.iter().filter_map(|place| whole.operations.get(*place).copied()).collect();
        let body = serde_json::to_vec(&Operations { operations }).unwrap_or_default();
        let its = Request::Many { items: places.iter().filter_map(|place| items.get(*place).cloned()).collect() };
        calls.push((
            partition,
            call.with_request(PartitionRequest::StateMachine(its), call.path_and_query().to_owned(), body.into()),
        ));
    }
    let answers = request_all(frontend, calls).await;
    let store = merged_store_id(&answers);
    let said = |(partition, told): (Partition, PartitionResponse)| {
        let problem = || serde_json::from_slice(&told.body).unwrap_or_else(|_| RoutingError::Unknown.problem());
        (partition, told.parse::<ManyAnswer>().ok_or_else(problem))
    };
    let said: BTreeMap<_, _> = answers.into_iter().map(said).collect();
    merged_response(&parts.join(known, said), store)
}
