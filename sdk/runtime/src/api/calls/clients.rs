//! Calls that open or create a client.

use ratified_protocol::{ClientName, Code, Epoch, Incarnation, OpenRequest, OpenResponse};

use crate::{
    api::{
        CoordinatorApi,
        request::{Request, encode_body, push_query_param},
    },
    error::ApiError,
};

impl CoordinatorApi {
    /// Increments the client's epoch and returns its unfinished transactions. The request's incarnation is an
    /// idempotency key: use a new one unless you are retrying the same `open`.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn open(&self, client: &ClientName, request: &OpenRequest) -> Result<OpenResponse, ApiError> {
        let is_matching = |response: &OpenResponse| response.unfinished.iter().all(|txn| txn.client_name == *client);
        let post = self.post_request("open", format!("/v1/clients/{client}/open"), encode_body(request)?, &is_matching);
        let mut query = Vec::new();
        push_query_param(&mut query, "ifEpoch", request.if_epoch.as_ref());
        self.send(Request { client: Some(client), query, ..post }).await
    }

    /// Creates a client, and returns `false` if it exists. The owner of an existing client is not fenced.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn register_client(&self, client: &ClientName) -> Result<bool, ApiError> {
        // Only an unknown client has epoch 0, so this conditional `open` is rejected for any existing one.
        let incarnation = Incarnation::new(uuid::Uuid::new_v4());
        let request = OpenRequest { create: true, if_epoch: Some(Epoch::new(0)), ..OpenRequest::new(incarnation) };
        match self.open(client, &request).await {
            Err(error) if error.code() == Some(Code::Fenced) => Ok(false),
            opened => opened.map(|_| true),
        }
    }
}
