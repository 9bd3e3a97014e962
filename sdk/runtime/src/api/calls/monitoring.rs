//! Read-only calls for operators: stuck transactions, participants, events, the audit log and the coordinator's status.

use std::time::Duration;

use ratified_protocol::{
    AuditItem, ClusterResponse, ConfigResponse, EventItem, Feed, List, OverviewResponse, ParticipantItem, StuckItem,
    VersionResponse,
};
use serde::de::DeserializeOwned;

use crate::{
    api::{
        CoordinatorApi,
        request::{Request, push_query_param, wait_query},
    },
    error::ApiError,
};

/// Filters for [`CoordinatorApi::stuck`].
#[derive(Debug, Clone, Default)]
pub struct StuckQuery {
    /// Only transactions that have been in their state for at least this long.
    pub older_than: Option<Duration>,
    /// Only clients whose name has this prefix.
    pub client_prefix: Option<String>,
    /// The page size: 50 by default, at most 1000.
    pub page_size: Option<u32>,
    /// The previous page's `next_page_token`.
    pub page_token: Option<String>,
}

/// Filters for [`CoordinatorApi::participants`].
#[derive(Debug, Clone, Default)]
pub struct ParticipantQuery {
    /// Only names with this prefix.
    pub prefix: Option<String>,
    /// The page size: 50 by default, at most 1000.
    pub page_size: Option<u32>,
    /// The previous page's `next_page_token`.
    pub page_token: Option<String>,
}

/// Filters for [`CoordinatorApi::events`].
#[derive(Debug, Clone, Default)]
pub struct EventQuery {
    /// The previous response's cursor. Without one, the newest events are returned.
    pub after: Option<String>,
    /// How long to wait for an event.
    pub wait: Option<Duration>,
    /// Only clients whose name has this prefix.
    pub client_prefix: Option<String>,
    /// The page size: 50 by default, at most 1000.
    pub page_size: Option<u32>,
}

/// Where to start reading the audit log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AuditStart {
    /// At the oldest retained record.
    Oldest,
    /// At the newest page.
    Newest,
    /// At the page before the one that returned this `next_page_token`.
    Before(String),
    /// After the cursor of an earlier response.
    After(String),
}

impl CoordinatorApi {
    /// Lists one page of unfinished transactions, longest in their state first, with each one's owner, blocker and
    /// resolution options.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn stuck(&self, query: &StuckQuery) -> Result<List<StuckItem>, ApiError> {
        let mut params = Vec::new();
        push_query_param(&mut params, "olderThanMs", query.older_than.map(|age| age.as_millis()).as_ref());
        push_query_param(&mut params, "clientPrefix", query.client_prefix.as_ref());
        push_query_param(&mut params, "pageSize", query.page_size.as_ref());
        push_query_param(&mut params, "pageToken", query.page_token.as_ref());
        self.send_get("stuck", "/v1/stuck".to_owned(), params, Duration::ZERO, &|_| true).await
    }

    /// Lists one page of participants, ordered by name.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn participants(&self, query: &ParticipantQuery) -> Result<List<ParticipantItem>, ApiError> {
        let mut params = Vec::new();
        push_query_param(&mut params, "prefix", query.prefix.as_ref());
        push_query_param(&mut params, "pageSize", query.page_size.as_ref());
        push_query_param(&mut params, "pageToken", query.page_token.as_ref());
        self.send_get("participants", "/v1/participants".to_owned(), params, Duration::ZERO, &|_| true).await
    }

    /// Returns durable transaction state changes, oldest first.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn events(&self, query: &EventQuery) -> Result<Feed<EventItem>, ApiError> {
        let mut params = wait_query(query.wait);
        push_query_param(&mut params, "after", query.after.as_ref());
        push_query_param(&mut params, "clientPrefix", query.client_prefix.as_ref());
        push_query_param(&mut params, "pageSize", query.page_size.as_ref());
        let wait = query.wait.unwrap_or_default();
        self.send_get("events", "/v1/events".to_owned(), params, wait, &|_| true).await
    }

    /// Returns a page of the audit log of operator actions, oldest first.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn audit(&self, from: &AuditStart, page_size: Option<u32>) -> Result<Feed<AuditItem>, ApiError> {
        let mut params = Vec::new();
        match from {
            AuditStart::Oldest => {}
            AuditStart::Newest => params.push(("newest", "true".to_owned())),
            AuditStart::Before(token) => params.extend([("newest", "true".to_owned()), ("pageToken", token.clone())]),
            AuditStart::After(cursor) => params.push(("after", cursor.clone())),
        }
        push_query_param(&mut params, "pageSize", page_size.as_ref());
        self.send_get("audit", "/v1/audit".to_owned(), params, Duration::ZERO, &|_| true).await
    }

    /// Returns the coordinator's status and the last hour of statistics.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn overview(&self) -> Result<OverviewResponse, ApiError> {
        // Most responses must identify the coordinator's database in the `Ratified-Store` header. A coordinator that is
        // cut off from etcd cannot send it, but must still report its status. `config`, `version` and `cluster` waive
        // the header too.
        let request = self.get_request("overview", "/v1/overview".to_owned(), &|_| true);
        self.send(Request { requires_store_header: false, ..request }).await
    }

    /// Returns the coordinator's effective configuration.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn config(&self) -> Result<ConfigResponse, ApiError> {
        let request = self.get_request("config", "/v1/config".to_owned(), &|_| true);
        self.send(Request { requires_store_header: false, ..request }).await
    }

    /// Returns the coordinator's version and capabilities.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn version(&self) -> Result<VersionResponse, ApiError> {
        let request = self.get_request("version", "/v1".to_owned(), &|_| true);
        self.send(Request { requires_store_header: false, ..request }).await
    }

    /// Returns one coordinator's view of cluster members and partition owners. It may be stale.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn cluster(&self) -> Result<ClusterResponse, ApiError> {
        let request = self.get_request("cluster", "/v1/cluster".to_owned(), &|_| true);
        self.send(Request { requires_store_header: false, ..request }).await
    }

    /// Sends a GET with a query. `wait` is how long the coordinator may hold it as a long poll. `is_matching` checks
    /// that a response belongs to its request. These calls accept any.
    async fn send_get<T: DeserializeOwned + Send + 'static>(
        &self,
        call: &'static str,
        path: String,
        query: Vec<(&'static str, String)>,
        wait: Duration,
        is_matching: &(dyn Fn(&T) -> bool + Send + Sync),
    ) -> Result<T, ApiError> {
        self.send(Request { query, wait, ..self.get_request(call, path, is_matching) }).await
    }
}
