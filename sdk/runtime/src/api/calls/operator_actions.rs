//! The calls by which an operator changes the coordinator's state, and their dry runs. A matching response shows the
//! action's effect, or is marked as a dry run.

use ratified_protocol::{
    AcceptRequest, ClientItem, ClientName, ForgetRequest, ParticipantName, ParticipantResponse, ReinstateRequest,
    ResolveRequest, RetireRequest, Txn, TxnId,
};
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    api::{
        CoordinatorApi,
        request::{Request, encode_body},
    },
    error::ApiError,
};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Apply,
    DryRun,
}

impl CoordinatorApi {
    /// Commits or aborts a transaction as an operator, when its job cannot be restarted.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn resolve(&self, client: &ClientName, id: TxnId, request: &ResolveRequest) -> Result<Txn, ApiError> {
        let outcome = request.outcome.outcome();
        let is_matching = |txn: &Txn| {
            // A state that only a newer coordinator knows is accepted, since it came with a 2xx status.
            let is_decided = txn.state.known().is_none_or(|state| state.outcome() == Some(outcome));
            is_same_txn(txn, client, id) && is_decided && txn.dry_run.is_none()
        };
        self.send_action("resolve", &txn_path(client, id), Mode::Apply, request, &is_matching).await
    }

    /// Permanently deletes the outcomes and last commit of a decommissioned client.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn forget(&self, client: &ClientName, request: &ForgetRequest) -> Result<ClientItem, ApiError> {
        let is_matching = |item: &ClientItem| item.client_name == *client && item.forgotten && item.dry_run.is_none();
        self.send_action("forget", &client_path(client), Mode::Apply, request, &is_matching).await
    }

    /// Lets a client resume from the state in a restored backup. The coordinator has no record of later commits, so
    /// compare the sink with the backup first.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn accept(&self, client: &ClientName, request: &AcceptRequest) -> Result<ClientItem, ApiError> {
        // After a restore, a client is frozen (`unaccepted`) until this call succeeds.
        let is_matching = |item: &ClientItem| item.client_name == *client && !item.unaccepted && item.dry_run.is_none();
        self.send_action("accept", &client_path(client), Mode::Apply, request, &is_matching).await
    }

    /// Retires a participant, so that transactions stop waiting for its acknowledgements.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn retire(
        &self,
        participant: &ParticipantName,
        request: &RetireRequest,
    ) -> Result<ParticipantResponse, ApiError> {
        let is_matching = |response: &ParticipantResponse| response.name == *participant && response.retired;
        self.send_action("retire", &participant_path(participant), Mode::Apply, request, &is_matching).await
    }

    /// Allows a retired participant to join transactions again.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn reinstate(
        &self,
        participant: &ParticipantName,
        request: &ReinstateRequest,
    ) -> Result<ParticipantResponse, ApiError> {
        let is_matching = |response: &ParticipantResponse| response.name == *participant && !response.retired;
        self.send_action("reinstate", &participant_path(participant), Mode::Apply, request, &is_matching).await
    }

    /// Previews operator actions. Each is validated as usual and returns the unchanged state, with its effect described
    /// in the `dry_run` field.
    pub const fn dry_run(&self) -> DryRun<'_> {
        DryRun(self)
    }

    async fn send_action<T: DeserializeOwned + Send + 'static>(
        &self,
        call: &'static str,
        resource_path: &str,
        mode: Mode,
        request: &impl Serialize,
        is_matching: &(dyn Fn(&T) -> bool + Send + Sync),
    ) -> Result<T, ApiError> {
        let post = self.post_request(call, format!("{resource_path}/{call}"), encode_body(request)?, is_matching);
        let query = if mode == Mode::DryRun { vec![("dryRun", "true".to_owned())] } else { Vec::new() };
        self.send(Request { query, ..post }).await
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
        let is_matching = |txn: &Txn| is_same_txn(txn, client, id) && txn.dry_run.is_some();
        self.0.send_action("resolve", &txn_path(client, id), Mode::DryRun, request, &is_matching).await
    }

    /// Previews `forget`.
    ///
    /// # Errors
    /// The same errors as the real action.
    pub async fn forget(&self, client: &ClientName, request: &ForgetRequest) -> Result<ClientItem, ApiError> {
        let is_matching = |item: &ClientItem| item.client_name == *client && item.dry_run.is_some();
        self.0.send_action("forget", &client_path(client), Mode::DryRun, request, &is_matching).await
    }

    /// Previews `accept`.
    ///
    /// # Errors
    /// The same errors as the real action.
    pub async fn accept(&self, client: &ClientName, request: &AcceptRequest) -> Result<ClientItem, ApiError> {
        let is_matching = |item: &ClientItem| item.client_name == *client && item.dry_run.is_some();
        self.0.send_action("accept", &client_path(client), Mode::DryRun, request, &is_matching).await
    }

    /// Previews `retire`.
    ///
    /// # Errors
    /// The same errors as the real action.
    pub async fn retire(
        &self,
        participant: &ParticipantName,
        request: &RetireRequest,
    ) -> Result<ParticipantResponse, ApiError> {
        let is_matching = |response: &ParticipantResponse| response.name == *participant && response.dry_run.is_some();
        self.0.send_action("retire", &participant_path(participant), Mode::DryRun, request, &is_matching).await
    }

    /// Previews `reinstate`.
    ///
    /// # Errors
    /// The same errors as the real action.
    pub async fn reinstate(
        &self,
        participant: &ParticipantName,
        request: &ReinstateRequest,
    ) -> Result<ParticipantResponse, ApiError> {
        let is_matching = |response: &ParticipantResponse| response.name == *participant && response.dry_run.is_some();
        self.0.send_action("reinstate", &participant_path(participant), Mode::DryRun, request, &is_matching).await
    }
}

fn is_same_txn(txn: &Txn, client: &ClientName, id: TxnId) -> bool {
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
