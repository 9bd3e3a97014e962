//! Calls about clients, participants and the coordinator itself.

use std::time::Duration;

use http::Method;
use ratified_protocol::{
    ChecksAnswer, ClientName, ClusterAnswer, Code, DecisionsAnswer, Epoch, Incarnation, OpenAnswer, OpenRequest,
    ParticipantName, VersionAnswer,
};
use serde::de::DeserializeOwned;

use super::transactions::{encode, wait_query};
use crate::{
    api::{CoordinatorApi, retry::Question},
    error::ApiError,
};

impl CoordinatorApi {
    /// Increments the client's epoch and returns its unfinished transactions. Use a new incarnation unless you are
    /// retrying the same `open`.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn open(&self, client: &ClientName, request: &OpenRequest) -> Result<OpenAnswer, ApiError> {
        let is_answer = |answer: &OpenAnswer| answer.unfinished.iter().all(|txn| txn.client_name == *client);
        let question = self.post_to("open", format!("/v1/clients/{client}/open"), encode(request)?, &is_answer);
        let query = request.incarnation.required_epoch().iter().map(|epoch| ("ifEpoch", epoch.to_string())).collect();
        self.ask(Question { client: Some(client), query, ..question }).await
    }

    /// Creates a client, and returns `false` if it exists. The owner of an existing client is not fenced.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn register_client(&self, client: &ClientName) -> Result<bool, ApiError> {
        let incarnation = Incarnation::new(uuid::Uuid::new_v4()).if_epoch(Some(Epoch::new(0)));
        match self.open(client, &OpenRequest { create: true, ..OpenRequest::new(incarnation) }).await {
            Err(error) if error.code() == Some(Code::Fenced) => Ok(false),
            opened => opened.map(|_| true),
        }
    }

    /// Returns the outcomes that a participant must apply, oldest first. To long-poll, pass `wait` and the previous
    /// cursor as `after`. Omit `after` to fetch a decision again after failing to apply it.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn decisions(
        &self,
        participant: &ParticipantName,
        wait: Option<Duration>,
        after: Option<&str>,
    ) -> Result<DecisionsAnswer, ApiError> {
        let mut query = wait_query(wait);
        query.extend(after.map(|cursor| ("after", cursor.to_owned())));
        let path = format!("/v1/participants/{participant}/decisions");
        let wait = wait.unwrap_or_default();
        self.ask(Question { query, wait, ..self.get_from("decisions", path, &|_| true) }).await
    }

    /// Returns up to `max` (default 100) due checks for a group, most overdue first. Long-polls if `wait` is set.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn checks(
        &self,
        group: &ParticipantName,
        wait: Option<Duration>,
        max: Option<u32>,
    ) -> Result<ChecksAnswer, ApiError> {
        let mut query = wait_query(wait);
        query.extend(max.map(|max| ("max", max.to_string())));
        let path = format!("/v1/groups/{group}/checks");
        let wait = wait.unwrap_or_default();
        self.ask(Question { query, wait, ..self.get_from("checks", path, &|_| true) }).await
    }

    /// Returns the coordinator's version and capabilities.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn version(&self) -> Result<VersionAnswer, ApiError> {
        let question = self.get_from("version", "/v1".to_owned(), &|_| true);
        self.ask(Question { names_store: false, ..question }).await
    }

    /// Returns one coordinator's view of cluster members and partition owners. It may be stale.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn cluster(&self) -> Result<ClusterAnswer, ApiError> {
        let question = self.get_from("cluster", "/v1/cluster".to_owned(), &|_| true);
        self.ask(Question { names_store: false, ..question }).await
    }

    /// A call with a body that is about no transaction, repeated within the deadline.
    fn post_to<'a, T>(
        &self,
        call: &'static str,
        path: String,
        body: Vec<u8>,
        is_answer: &'a (dyn Fn(&T) -> bool + Send + Sync),
    ) -> Question<'a, T> {
        Question { method: Method::POST, body: Some(body), ..self.get_from(call, path, is_answer) }
    }

    /// Asks a call that only looks.
    pub(super) async fn fetch_plain<T: DeserializeOwned + Send + 'static>(
        &self,
        call: &'static str,
        path: String,
        query: Vec<(&'static str, String)>,
        wait: Duration,
        is_answer: &(dyn Fn(&T) -> bool + Send + Sync),
    ) -> Result<T, ApiError> {
        self.ask(Question { query, wait, ..self.get_from(call, path, is_answer) }).await
    }

    /// A call that only looks, repeated within the deadline.
    pub(super) fn get_from<'a, T>(
        &self,
        call: &'static str,
        path: String,
        is_answer: &'a (dyn Fn(&T) -> bool + Send + Sync),
    ) -> Question<'a, T> {
        Question {
            call,
            method: Method::GET,
            path: path.into(),
            client: None,
            query: Vec::new(),
            body: None,
            wait: Duration::ZERO,
            limit: self.within_deadline(),
            must_end: false,
            names_store: true,
            operation: None,
            is_answer,
            is_subject: &|_| true,
        }
    }
}
