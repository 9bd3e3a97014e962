//! Calls that open a client, which fences its previous owner, or create one.

use ratified_protocol::{ClientName, Code, Epoch, Incarnation, OpenAnswer, OpenRequest};

use crate::{
    api::{
        CoordinatorApi,
        request::{Request, encode_body},
    },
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
        let question =
            self.post_request("open", format!("/v1/clients/{client}/open"), encode_body(request)?, &is_answer);
        let query = request.incarnation.required_epoch().iter().map(|epoch| ("ifEpoch", epoch.to_string())).collect();
        self.send(Request { client: Some(client), query, ..question }).await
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
}
