//! Requests to a coordinator that take more than one call of its client.

use std::time::Duration;

use ratified_protocol::{
    BatchItem, BatchOp, BatchRequest, BeginRequest, ClientItem, ClientName, CommitRequest, List, OpenResponse, Txn,
    TxnId,
};
use tokio::time::Instant;

use crate::{
    api::{ClientQuery, CoordinatorApi, TxnQuery},
    commit::error::{Result, RuntimeError},
    error::ApiError,
};

/// How long a process that has failed waits to learn whether it was fenced.
pub(crate) const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// The response to `open` lists at most this many unfinished transactions.
const MAX_UNFINISHED_IN_RESPONSE: usize = 1000;
const PAGE_SIZE: u32 = 1000;

pub(crate) async fn client_item(api: &CoordinatorApi, client: &ClientName) -> Result<Option<ClientItem>, ApiError> {
    // The listing is sorted by name, so the client itself comes before any longer name with this prefix.
    let query = ClientQuery { prefix: Some(client.to_string()), page_size: Some(1), ..ClientQuery::default() };
    Ok(api.clients(&query).await?.items.into_iter().find(|item| item.client_name == *client))
}

pub(crate) async fn find_owner(api: &CoordinatorApi, client: &ClientName) -> Result<Option<ClientItem>, ApiError> {
    client_item(&api.with_deadline(Instant::now() + LOOKUP_TIMEOUT), client).await
}

/// Rejects a page from which the credential hides items, because they would be taken for absent.
pub(crate) fn whole<T>(call: &'static str, page: List<T>) -> Result<List<T>, ApiError> {
    match page.visible {
        Some(visible) => Err(ApiError::PartlyHidden { call, visible }),
        None => Ok(page),
    }
}

pub(crate) async fn list_transactions(api: &CoordinatorApi, mut query: TxnQuery) -> Result<Vec<Txn>, ApiError> {
    query.page_size = Some(PAGE_SIZE);
    let mut txns = Vec::new();
    loop {
        let page = whole("txns", api.txns(&query).await?)?;
        txns.extend(page.items);
        query.page_token = page.next_page_token;
        if query.page_token.is_none() {
            return Ok(txns);
        }
    }
}

/// Adds the unfinished transactions that did not fit into the response.
pub(crate) async fn complete_unfinished(
    api: &CoordinatorApi,
    client: &ClientName,
    opened: &mut OpenResponse,
) -> Result<(), ApiError> {
    if opened.unfinished.len() >= MAX_UNFINISHED_IN_RESPONSE {
        opened.unfinished =
            list_transactions(api, TxnQuery { client: Some(client.clone()), ..TxnQuery::default() }).await?;
    }
    Ok(())
}

/// Begins and commits a transaction in one request.
pub(crate) async fn commit_without_output(
    api: &CoordinatorApi,
    client: &ClientName,
    txn_id: TxnId,
    commit: CommitRequest,
) -> Result<()> {
    let begin = BeginRequest { epoch: commit.epoch, ..BeginRequest::default() };
    let item = |op| BatchItem { txn_id, op };
    let batch = BatchRequest::new(&[item(BatchOp::Begin(begin)), item(BatchOp::Commit(commit))], true);
    let results = api.batch(client, &batch).await?.results;
    match results.into_iter().find_map(|result| result.problem) {
        Some(problem) => Err(RuntimeError::about_txn(client, txn_id, ApiError::Rejected(Box::new(problem)))),
        None => Ok(()),
    }
}
