//! Long polls: the decisions that a participant must apply, and the checks that are due for a check-back group.

use std::time::Duration;

use ratified_protocol::{ChecksAnswer, DecisionsAnswer, ParticipantName};

use crate::{
    api::{
        CoordinatorApi,
        request::{Request, wait_query},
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
    ) -> Result<DecisionsAnswer, ApiError> {
        let mut query = wait_query(wait);
        query.extend(after.map(|cursor| ("after", cursor.to_owned())));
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
    ) -> Result<ChecksAnswer, ApiError> {
        let mut query = wait_query(wait);
        query.extend(max.map(|max| ("max", max.to_string())));
        let path = format!("/v1/groups/{group}/checks");
        let wait = wait.unwrap_or_default();
        self.send(Request { query, wait, ..self.get_request("checks", path, &|_| true) }).await
    }
}
