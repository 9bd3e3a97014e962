//! Calls of operators: what is stuck, what was done, and acts, which can be tried without effect.

use std::time::Duration;

use http::Method;
use ratified_protocol::{
    AcceptRequest, AuditItem, ClientItem, ClientName, ConfigAnswer, EventItem, Feed, ForgetRequest, List,
    OverviewAnswer, ParticipantAnswer, ParticipantItem, ParticipantName, ReinstateRequest, ResolveRequest,
    RetireRequest, StuckItem, Txn, TxnId,
};
use serde::{Serialize, de::DeserializeOwned};

use super::{
    listings::push,
    transactions::{encode, wait_query},
};
use crate::{
    api::{CoordinatorApi, retry::Question},
    error::ApiError,
};

/// Filters for [`CoordinatorApi::stuck`].
#[derive(Debug, Clone, Default)]
pub struct StuckQuery {
    /// Only those that have been in their state for at least this long.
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
    /// Commits or aborts a transaction as an operator, when its job cannot be restarted.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn resolve(&self, client: &ClientName, id: TxnId, request: &ResolveRequest) -> Result<Txn, ApiError> {
        let outcome = request.outcome.outcome();
        // A state of a later version is judged by the status that came with it.
        let is_answer = |txn: &Txn| {
            let is_decided = txn.state.known().is_none_or(|state| state.outcome() == Some(outcome));
            is_about(txn, client, id) && is_decided && txn.dry_run.is_none()
        };
        self.act("resolve", &txn_path(client, id), false, request, &is_answer).await
    }

    /// Permanently deletes the outcomes and last commit of a decommissioned client.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn forget(&self, client: &ClientName, request: &ForgetRequest) -> Result<ClientItem, ApiError> {
        let is_answer = |item: &ClientItem| item.client_name == *client && item.forgotten && item.dry_run.is_none();
        self.act("forget", &client_path(client), false, request, &is_answer).await
    }

    /// Lets a client resume from the state in a restored backup. The coordinator has no record of later commits, so
    /// compare the sink with the backup first.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn accept(&self, client: &ClientName, request: &AcceptRequest) -> Result<ClientItem, ApiError> {
        let is_answer = |item: &ClientItem| item.client_name == *client && !item.unaccepted && item.dry_run.is_none();
        self.act("accept", &client_path(client), false, request, &is_answer).await
    }

    /// Retires a participant, so that transactions stop waiting for its acknowledgements.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn retire(
        &self,
        participant: &ParticipantName,
        request: &RetireRequest,
    ) -> Result<ParticipantAnswer, ApiError> {
        let is_answer = |answer: &ParticipantAnswer| answer.name == *participant && answer.retired;
        self.act("retire", &participant_path(participant), false, request, &is_answer).await
    }

    /// Allows a retired participant to join transactions again.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn reinstate(
        &self,
        participant: &ParticipantName,
        request: &ReinstateRequest,
    ) -> Result<ParticipantAnswer, ApiError> {
        let is_answer = |answer: &ParticipantAnswer| answer.name == *participant && !answer.retired;
        self.act("reinstate", &participant_path(participant), false, request, &is_answer).await
    }

    /// Previews operator actions. Each is validated as usual and returns the unchanged state, with its effect described
    /// in the `dry_run` field.
    pub const fn dry_run(&self) -> DryRun<'_> {
        DryRun(self)
    }

    async fn act<T: DeserializeOwned + Send + 'static>(
        &self,
        call: &'static str,
        subject: &str,
        is_dry_run: bool,
        request: &impl Serialize,
        is_answer: &(dyn Fn(&T) -> bool + Send + Sync),
    ) -> Result<T, ApiError> {
        let question = Question {
            call,
            method: Method::POST,
            path: format!("{subject}/{call}").into(),
            client: None,
            query: if is_dry_run { vec![("dryRun", "true".to_owned())] } else { Vec::new() },
            body: Some(encode(request)?),
            wait: Duration::ZERO,
            limit: self.within_deadline(),
            must_end: false,
            names_store: true,
            operation: None,
            is_answer,
            is_subject: &|_| true,
        };
        self.ask(question).await
    }
}

/// Read-only operator queries.
impl CoordinatorApi {
    /// Lists one page of unfinished transactions, longest in their state first, with each one's owner, blocker and
    /// resolution options.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn stuck(&self, query: &StuckQuery) -> Result<List<StuckItem>, ApiError> {
        let mut pairs = Vec::new();
        push(&mut pairs, "olderThanMs", query.older_than.map(|age| age.as_millis()).as_ref());
        push(&mut pairs, "clientPrefix", query.client_prefix.as_ref());
        push(&mut pairs, "pageSize", query.page_size.as_ref());
        push(&mut pairs, "pageToken", query.page_token.as_ref());
        self.fetch_plain("stuck", "/v1/stuck".to_owned(), pairs, Duration::ZERO, &|_| true).await
    }

    /// One page of participants, by name.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn participants(&self, query: &ParticipantQuery) -> Result<List<ParticipantItem>, ApiError> {
        let mut pairs = Vec::new();
        push(&mut pairs, "prefix", query.prefix.as_ref());
        push(&mut pairs, "pageSize", query.page_size.as_ref());
        push(&mut pairs, "pageToken", query.page_token.as_ref());
        self.fetch_plain("participants", "/v1/participants".to_owned(), pairs, Duration::ZERO, &|_| true).await
    }

    /// Returns durable transaction state changes, oldest first.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn events(&self, query: &EventQuery) -> Result<Feed<EventItem>, ApiError> {
        let mut pairs = wait_query(query.wait);
        push(&mut pairs, "after", query.after.as_ref());
        push(&mut pairs, "clientPrefix", query.client_prefix.as_ref());
        push(&mut pairs, "pageSize", query.page_size.as_ref());
        let wait = query.wait.unwrap_or_default();
        self.fetch_plain("events", "/v1/events".to_owned(), pairs, wait, &|_| true).await
    }

    /// Returns a page of the audit log of operator actions, oldest first.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn audit(&self, from: &AuditStart, page_size: Option<u32>) -> Result<Feed<AuditItem>, ApiError> {
        let mut pairs = Vec::new();
        match from {
            AuditStart::Oldest => {}
            AuditStart::Newest => pairs.push(("newest", "true".to_owned())),
            AuditStart::Before(token) => pairs.extend([("newest", "true".to_owned()), ("pageToken", token.clone())]),
            AuditStart::After(cursor) => pairs.push(("after", cursor.clone())),
        }
        push(&mut pairs, "pageSize", page_size.as_ref());
        self.fetch_plain("audit", "/v1/audit".to_owned(), pairs, Duration::ZERO, &|_| true).await
    }

    /// Returns the coordinator's status and the last hour of statistics.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn overview(&self) -> Result<OverviewAnswer, ApiError> {
        // A coordinator that is cut off from etcd cannot name its store, and must still be able to report that.
        let question = self.get_from("overview", "/v1/overview".to_owned(), &|_| true);
        self.ask(Question { names_store: false, ..question }).await
    }

    /// The coordinator's effective configuration.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn config(&self) -> Result<ConfigAnswer, ApiError> {
        let question = self.get_from("config", "/v1/config".to_owned(), &|_| true);
        self.ask(Question { names_store: false, ..question }).await
    }
}

/// Previews of operator actions. See [`CoordinatorApi::dry_run`].
#[derive(Debug, Clone, Copy)]
pub struct DryRun<'a>(&'a CoordinatorApi);

impl DryRun<'_> {
    /// Previews `resolve`.
    ///
    /// # Errors
    /// The same errors as the real action.
    pub async fn resolve(&self, client: &ClientName, id: TxnId, request: &ResolveRequest) -> Result<Txn, ApiError> {
        let is_answer = |txn: &Txn| is_about(txn, client, id) && txn.dry_run.is_some();
        self.0.act("resolve", &txn_path(client, id), true, request, &is_answer).await
    }

    /// Previews `forget`.
    ///
    /// # Errors
    /// The same errors as the real action.
    pub async fn forget(&self, client: &ClientName, request: &ForgetRequest) -> Result<ClientItem, ApiError> {
        let is_answer = |item: &ClientItem| item.client_name == *client && item.dry_run.is_some();
        self.0.act("forget", &client_path(client), true, request, &is_answer).await
    }

    /// Previews `accept`.
    ///
    /// # Errors
    /// The same errors as the real action.
    pub async fn accept(&self, client: &ClientName, request: &AcceptRequest) -> Result<ClientItem, ApiError> {
        let is_answer = |item: &ClientItem| item.client_name == *client && item.dry_run.is_some();
        self.0.act("accept", &client_path(client), true, request, &is_answer).await
    }

    /// Previews `retire`.
    ///
    /// # Errors
    /// The same errors as the real action.
    pub async fn retire(
        &self,
        participant: &ParticipantName,
        request: &RetireRequest,
    ) -> Result<ParticipantAnswer, ApiError> {
        let is_answer = |told: &ParticipantAnswer| told.name == *participant && told.dry_run.is_some();
        self.0.act("retire", &participant_path(participant), true, request, &is_answer).await
    }

    /// Previews `reinstate`.
    ///
    /// # Errors
    /// The same errors as the real action.
    pub async fn reinstate(
        &self,
        participant: &ParticipantName,
        request: &ReinstateRequest,
    ) -> Result<ParticipantAnswer, ApiError> {
        let is_answer = |told: &ParticipantAnswer| told.name == *participant && told.dry_run.is_some();
        self.0.act("reinstate", &participant_path(participant), true, request, &is_answer).await
    }
}

fn is_about(txn: &Txn, client: &ClientName, id: TxnId) -> bool {
    txn.client_name == *client && txn.txn_id == id
}

fn client_path(client: &ClientName) -> String {
    format!("/v1/clients/{client}")
}

fn txn_path(client: &ClientName, id: TxnId) -> String {
    format!("/v1/clients/{client}/txns/{id}")
}

fn participant_path(participant: &ParticipantName) -> String {
    format!("/v1/participants/{participant}")
}
