//! The two long polls through which the coordinator hands out work.
//!
//! * `decisions` is for a participant.
//! * `checks` is for a service that sends *half messages*. As in RocketMQ, such a message stays invisible until its
//!   sender's local database transaction has committed. If the sender dies before it reports that, the coordinator
//!   issues a *check*: a request to the service's processes (the *group*) to look up the outcome.

use std::time::Duration;

use ratified_protocol::{ChecksResponse, DecisionsResponse, ParticipantName};

use crate::{
    api::{
        CoordinatorApi,
        request::{Request, push_query_param, wait_query},
    },
    error::ApiError,
};

impl CoordinatorApi {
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
    ) -> Result<DecisionsResponse, ApiError> {
        let mut query = wait_query(wait);
        push_query_param(&mut query, "after", after.as_ref());
        let path = format!("/v1/participants/{participant}/decisions");
        let wait = wait.unwrap_or_default();
        self.send(Request { query, wait, ..self.get_request("decisions", path, &|_| true) }).await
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
    ) -> Result<ChecksResponse, ApiError> {
        let mut query = wait_query(wait);
        push_query_param(&mut query, "max", max.as_ref());
        let path = format!("/v1/groups/{group}/checks");
        let wait = wait.unwrap_or_default();
        self.send(Request { query, wait, ..self.get_request("checks", path, &|_| true) }).await
    }
}
