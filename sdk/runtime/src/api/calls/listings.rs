//! Listings and the preserver.

use std::time::Duration;

use ratified_protocol::{ClientItem, ClientName, List, PreservedOutcome, PreserverAnswer, Txn, TxnId, TxnState};

use crate::{
    api::{
        CoordinatorApi,
        request::{Request, push_query_param},
    },
    error::ApiError,
};

/// Filters for [`CoordinatorApi::clients`].
#[derive(Debug, Clone, Default)]
pub struct ClientQuery {
    /// Only clients whose name has this prefix.
    pub prefix: Option<String>,
    /// Only the clients of this sink, `<name>.<digits>`; not together with a prefix.
    pub sink: Option<String>,
    /// The page size: 50 by default, at most 1000.
    pub page_size: Option<u32>,
    /// The previous page's `next_page_token`.
    pub page_token: Option<String>,
}

/// Filters for [`CoordinatorApi::txns`]. Only unfinished transactions match unless `state` is a terminal state.
#[derive(Debug, Clone, Default)]
pub struct TxnQuery {
    /// Only those in this state.
    pub state: Option<TxnState>,
    /// Only this client's.
    pub client: Option<ClientName>,
    /// Only clients whose name has this prefix.
    pub client_prefix: Option<String>,
    /// Only those begun at least this long ago.
    pub older_than: Option<Duration>,
    /// The page size: 50 by default, at most 1000.
    pub page_size: Option<u32>,
    /// The previous page's `next_page_token`.
    pub page_token: Option<String>,
}

impl CoordinatorApi {
    /// Lists one page of clients, ordered by name. Continue until `next_page_token` is `None`.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn clients(&self, query: &ClientQuery) -> Result<List<ClientItem>, ApiError> {
        let mut pairs = Vec::new();
        push_query_param(&mut pairs, "prefix", query.prefix.as_ref());
        push_query_param(&mut pairs, "sink", query.sink.as_ref());
        push_query_param(&mut pairs, "pageSize", query.page_size.as_ref());
        push_query_param(&mut pairs, "pageToken", query.page_token.as_ref());
        let prefix = query.prefix.as_deref().or(query.sink.as_deref()).unwrap_or("");
        let is_answer = |list: &List<ClientItem>| list.items.iter().all(|i| i.client_name.as_str().starts_with(prefix));
        let question = self.get_request("clients", "/v1/clients".to_owned(), &is_answer);
        self.send(Request { query: pairs, ..question }).await
    }

    /// Lists one page of transactions, ordered by client and id. Continue until `next_page_token` is `None`.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn txns(&self, query: &TxnQuery) -> Result<List<Txn>, ApiError> {
        let mut pairs = Vec::new();
        push_query_param(&mut pairs, "state", query.state.as_ref());
        push_query_param(&mut pairs, "client", query.client.as_ref());
        push_query_param(&mut pairs, "clientPrefix", query.client_prefix.as_ref());
        push_query_param(&mut pairs, "olderThanMs", query.older_than.map(|age| age.as_millis()).as_ref());
        push_query_param(&mut pairs, "pageSize", query.page_size.as_ref());
        push_query_param(&mut pairs, "pageToken", query.page_token.as_ref());
        let is_ours = |txn: &Txn| query.client.as_ref().is_none_or(|client| txn.client_name == *client);
        let is_answer = |list: &List<Txn>| list.items.iter().all(is_ours);
        let question = self.get_request("txns", "/v1/txns".to_owned(), &is_answer);
        self.send(Request { query: pairs, client: query.client.as_ref(), ..question }).await
    }

    /// Returns the outcomes retained for a client.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn preserver(&self, client: &ClientName) -> Result<PreserverAnswer, ApiError> {
        let is_answer = |answer: &PreserverAnswer| answer.client_name == *client;
        let question = self.get_request("preserver", format!("/v1/preserver/{client}"), &is_answer);
        self.send(Request { client: Some(client), ..question }).await
    }

    /// The preserved outcome of one transaction.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn preserved(&self, client: &ClientName, id: TxnId) -> Result<PreservedOutcome, ApiError> {
        let is_answer = |answer: &PreservedOutcome| answer.txn_id == id;
        let question = self.get_request("preserved", format!("/v1/preserver/{client}/{id}"), &is_answer);
        self.send(Request { client: Some(client), ..question }).await
    }
}
