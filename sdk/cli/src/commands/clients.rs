//! `ratify clients`: lists clients with their counts of unfinished transactions and their last commit.
//!
//! A client is the stable name under which a job runs its transactions, like Kafka's `transactional.id`. Its owner is
//! the process that opened it last. Each open raises the client's epoch, which fences earlier owners.

use ratified_protocol::ClientItem;
use ratified_runtime::{ClientQuery, CoordinatorApi, TxnState};

use crate::{
    failure::Failure,
    listing::{fetch_pages, format_list},
    output::Printer,
    text::{Table, format_time, or_dash},
};

/// Lists all clients, or those whose names start with `prefix`, or those of one `sink`. A sink with parallel workers
/// has a client for each worker: `orders.0`, `orders.1` and so on for the sink `orders`.
pub(crate) async fn run(
    api: &CoordinatorApi,
    printer: Printer,
    prefix: Option<String>,
    sink: Option<String>,
    limit: u32,
) -> Result<(), Failure> {
    let list = fetch_pages(limit, async |page_size, page_token| {
        let query = ClientQuery { prefix: prefix.clone(), sink: sink.clone(), page_size: Some(page_size), page_token };
        api.clients(&query).await
    })
    .await?;
    printer.print(&list, |list| format_list(list, "no clients", table))
}

pub(super) fn table(clients: &[ClientItem]) -> Table {
    let mut table =
        Table::new(["CLIENT", "EPOCH", "OPEN", "PREPARED", "ENDING", "LAST COMMIT", "CHECKPOINT", "OWNER", "POSITION"]);
    for client in clients {
        // These transactions are decided, but a participant has not acknowledged the decision.
        let ending = client.count(TxnState::Committing) + client.count(TxnState::Aborting);
        let last_commit = client.last_committed.as_ref();
        // A client is `forgotten` after `ratify forget` has deleted its history.
        let owner = if client.forgotten { "forgotten".to_owned() } else { or_dash(client.owner.as_ref()) };
        table.push([
            client.client_name.to_string(),
            client.epoch.to_string(),
            client.count(TxnState::Open).to_string(),
            client.count(TxnState::Prepared).to_string(),
            ending.to_string(),
            or_dash(last_commit.map(|commit| format_time(commit.end_time))),
            or_dash(last_commit.and_then(|commit| commit.checkpoint_id)),
            owner,
            or_dash(last_commit.and_then(|commit| commit.position.as_ref())),
        ]);
    }
    table
}
