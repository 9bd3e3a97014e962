//! Read-only calls that list clients and transactions. The last two read the *preserver*, the table in which the
//! coordinator retains the outcomes of finished transactions.

use std::time::Duration;

use ratified_protocol::{ClientItem, ClientName, List, PreservedOutcome, PreserverResponse, Txn, TxnId, TxnState};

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
    /// Only the clients of this sink, which are named `<sink>.<digits>`. Cannot be combined with `prefix`.
    pub sink: Option<String>,
    /// The page size: 50 by default, at most 1000.
    pub page_size: Option<u32>,
    /// The previous page's `next_page_token`.
    pub page_token: Option<String>,
}

/// Filters for [`CoordinatorApi::txns`]. Only unfinished transactions match unless `state` is a terminal state.
#[derive(Debug, Clone, Default)]
pub struct TxnQuery {
    /// Only transactions in this state.
    pub state: Option<TxnState>,
    /// Only this client's transactions.
    pub client: Option<ClientName>,
    /// Only clients whose name has this prefix.
    pub client_prefix: Option<String>,
    /// Only transactions that began at least this long ago.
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
        let mut params = Vec::new();
        push_query_param(&mut params, "prefix", query.prefix.as_ref());
        push_query_param(&mut params, "sink", query.sink.as_ref());
        push_query_param(&mut params, "pageSize", query.page_size.as_ref());
        push_query_param(&mut params, "pageToken", query.page_token.as_ref());
        let prefix = query.prefix.as_deref().or(query.sink.as_deref()).unwrap_or("");
        let is_matching =
            |list: &List<ClientItem>| list.items.iter().all(|item| item.client_name.as_str().starts_with(prefix));
        let request = self.get_request("clients", "/v1/clients".to_owned(), &is_matching);
        self.send(Request { query: params, ..request }).await
    }

    /// Lists one page of transactions, ordered by client and id. Continue until `next_page_token` is `None`.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn txns(&self, query: &TxnQuery) -> Result<List<Txn>, ApiError> {
        let mut params = Vec::new();
        push_query_param(&mut params, "state", query.state.as_ref());
        push_query_param(&mut params, "client", query.client.as_ref());
        push_query_param(&mut params, "clientPrefix", query.client_prefix.as_ref());
        push_query_param(&mut params, "olderThanMs", query.older_than.map(|age| age.as_millis()).as_ref());
        push_query_param(&mut params, "pageSize", query.page_size.as_ref());
        push_query_param(&mut params, "pageToken", query.page_token.as_ref());
        let has_requested_client = |txn: &Txn| query.client.as_ref().is_none_or(|client| txn.client_name == *client);
        let is_matching = |list: &List<Txn>| list.items.iter().all(has_requested_client);
        let request = self.get_request("txns", "/v1/txns".to_owned(), &is_matching);
        self.send(Request { query: params, client: query.client.as_ref(), ..request }).await
    }

    /// Returns the outcomes retained for a client.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn preserver(&self, client: &ClientName) -> Result<PreserverResponse, ApiError> {
        let is_matching = |response: &PreserverResponse| response.client_name == *client;
        let request = self.get_request("preserver", format!("/v1/preserver/{client}"), &is_matching);
        self.send(Request { client: Some(client), ..request }).await
    }

    /// Returns the retained outcome of one transaction.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn preserved(&self, client: &ClientName, id: TxnId) -> Result<PreservedOutcome, ApiError> {
        let is_matching = |response: &PreservedOutcome| response.txn_id == id;
        let request = self.get_request("preserved", format!("/v1/preserver/{client}/{id}"), &is_matching);
        self.send(Request { client: Some(client), ..request }).await
    }
}
