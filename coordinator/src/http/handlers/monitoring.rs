//! The monitoring endpoints: `GET /v1/config`, `/v1/events` and `/v1/overview`.
//!
//! They need a loaded store, but do not pass through the state machine's request queue. `submit.rs` calls them. In a
//! cluster, the functions here cover one coordinator or one partition of the data, and `forwarding/` merges the
//! results.

use std::time::Duration;

use axum::{http::StatusCode, response::Response};
use ratified_protocol::{Code, NameSet, OverviewResponse, Problem};

use crate::{
    http::{frontend::Frontend, request::RequestParams, response::json_response},
    partitions::ServingPartition,
    writer::EventFilter,
};

const MAX_PAGE_SIZE: u64 = 1000;
const DEFAULT_PAGE_SIZE: u64 = 50;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MonitoringView {
    Config,
    Events,
    Overview,
}

/// The parameters of `GET /v1/events`, a feed of transaction state changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct EventsQuery {
    /// The cursor from an earlier response; `None` selects the newest events.
    pub(crate) after: Option<String>,
    pub(crate) client_prefix: String,
    /// The clients that the caller may read.
    pub(crate) visible: NameSet,
    pub(crate) size: usize,
    /// How long to wait for the first event.
    pub(crate) wait: Duration,
}

impl From<RequestParams> for EventsQuery {
    fn from(params: RequestParams) -> Self {
        let size = params.page.size.unwrap_or(DEFAULT_PAGE_SIZE).clamp(1, MAX_PAGE_SIZE);
        Self {
            after: params.after,
            client_prefix: params.filter.client_prefix.unwrap_or_default(),
            visible: params.visible,
            size: usize::try_from(size).unwrap_or(1),
            wait: Duration::from_millis(params.wait_ms),
        }
    }
}

pub(crate) async fn overview(frontend: &Frontend) -> OverviewResponse {
    let is_available = frontend.partition_table().outage().is_none();
    let stats = frontend.writer_stats().await;
    let mut overview = frontend.overview().to_response(stats, frontend.metrics().is_low_on_space());
    overview.ready &= is_available;
    // Put the store's warnings first, because its problems cause the others.
    overview.warnings.splice(..0, frontend.partition_table().warnings());
    overview
}

/// Returns one partition's events, and waits for the first one if the query allows that.
pub(crate) async fn events(
    frontend: &Frontend,
    partition: &ServingPartition,
    query: EventsQuery,
) -> Result<Response, Problem> {
    // The load count is the owner epoch: it grows each time a coordinator opens the partition's store.
    let load_count = partition.history.store_id().max_load_count();
    let EventsQuery { after, client_prefix, visible, size, wait } = query;
    let filter = EventFilter { after: after.as_deref().map(parse_cursor).transpose()?, client_prefix, visible, size };
    tokio::select! {
        // The inbox holds the partition's recent events as well as its queue. Reading them queues nothing.
        feed = partition.inbox.events().watch(load_count, &filter, wait) => json_response(StatusCode::OK, &feed),
        closed = frontend.wait_closed() => Err(closed),
    }
}

/// Parses a cursor, `<load count>.<event number>`. Event numbers restart each time the store is loaded.
fn parse_cursor(text: &str) -> Result<(u64, u64), Problem> {
    let cursor =
        text.split_once('.').and_then(|(load_count, number)| Some((load_count.parse().ok()?, number.parse().ok()?)));
    cursor.ok_or_else(|| Problem::new(Code::InvalidArgument, "after: must be the cursor of an earlier response"))
}
