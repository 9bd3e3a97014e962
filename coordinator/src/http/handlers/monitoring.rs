//! What the coordinator shows of itself beside the state machine, once it is loaded.

use std::time::Duration;

use axum::{http::StatusCode, response::Response};
use ratified_protocol::{Code, NameSet, OverviewAnswer, Problem};

use crate::{
    http::{frontend::Frontend, request::RequestParams, response::json_response},
    partitions::ServingPartition,
    writer::EventFilter,
};

/// Most items of an answer, and how many there are when the caller does not say.
const MAX_PAGE_SIZE: u64 = 1000;
const DEFAULT_PAGE_SIZE: u64 = 50;

/// What there is to see.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MonitoringView {
    Config,
    Events,
    Overview,
}

/// Which changes of transactions somebody wants to see.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct EventsQuery {
    /// The cursor of an earlier answer.
    pub(crate) after: Option<String>,
    pub(crate) client_prefix: String,
    /// Of clients whose transactions the caller may be shown.
    pub(crate) visible: NameSet,
    pub(crate) size: usize,
    /// How long the first of them is waited for.
    pub(crate) wait: Duration,
}

impl From<RequestParams> for EventsQuery {
    fn from(target: RequestParams) -> Self {
        let size = target.page.size.unwrap_or(DEFAULT_PAGE_SIZE).clamp(1, MAX_PAGE_SIZE);
        Self {
            after: target.after,
            client_prefix: target.filter.client_prefix.unwrap_or_default(),
            visible: target.visible,
            size: usize::try_from(size).unwrap_or(1),
            wait: Duration::from_millis(target.wait_ms),
        }
    }
}

/// How this process is.
pub(crate) async fn overview(frontend: &Frontend) -> OverviewAnswer {
    let is_available = frontend.partition_table().outage().is_none();
    let numbers = frontend.writer_stats().await;
    let mut answer = frontend.overview().to_response(numbers, frontend.metrics().is_low_on_space());
    answer.ready &= is_available;
    // The store comes first, because its problems cause the others.
    answer.warnings.splice(..0, frontend.partition_table().warnings());
    answer
}

/// What has happened in a partition.
pub(crate) async fn events(
    frontend: &Frontend,
    open: &ServingPartition,
    watch: EventsQuery,
) -> Result<Response, Problem> {
    let loads = open.history.store_id().max_load_count();
    let EventsQuery { after, client_prefix, visible, size, wait } = watch;
    let watched = EventFilter { after: after.as_deref().map(cursor).transpose()?, client_prefix, visible, size };
    tokio::select! {
        feed = open.inbox.events().watch(loads, &watched, wait) => json_response(StatusCode::OK, &feed),
        closed = frontend.wait_closed() => Err(closed),
    }
}

/// The load and the number that an answer ended with.
fn cursor(text: &str) -> Result<(u64, u64), Problem> {
    let parts = text.split_once('.').and_then(|(loads, number)| Some((loads.parse().ok()?, number.parse().ok()?)));
    parts.ok_or_else(|| Problem::new(Code::InvalidArgument, "after: must be the cursor of an earlier response"))
}
