//! `ratify txns`: lists unfinished transactions. With `--state committed` or `--state aborted`, it lists the finished
//! transactions whose outcomes the coordinator still retains.

use ratified_protocol::Txn;
use ratified_runtime::{CoordinatorApi, TxnQuery};

use crate::{
    args::TxnsArgs,
    failure::Failure,
    listing::{fetch_pages, format_list},
    output::Printer,
    text::{Table, format_time, or_dash},
};

pub(crate) async fn run(api: &CoordinatorApi, printer: Printer, args: &TxnsArgs) -> Result<(), Failure> {
    let list = fetch_pages(args.limit, async |page_size, page_token| {
        let query = TxnQuery {
            state: args.state,
            client: args.client.clone(),
            client_prefix: args.prefix.clone(),
            older_than: args.older_than,
            page_size: Some(page_size),
            page_token,
        };
        api.txns(&query).await
    })
    .await?;
    printer.print(&list, |list| format_list(list, "no transactions", table))
}

pub(super) fn table(txns: &[Txn]) -> Table {
    let mut table = Table::new(["CLIENT", "TRANSACTION", "STATE", "CHECKPOINT", "BEGAN", "ENDED", "DECIDED BY"]);
    for txn in txns {
        table.push([
            txn.client_name.to_string(),
            txn.txn_id.to_string(),
            txn.state.to_string(),
            or_dash(txn.checkpoint_id),
            or_dash(txn.begin_time.map(format_time)),
            or_dash(txn.end_time.map(format_time)),
            or_dash(txn.end_reason.as_ref()),
        ]);
    }
    table
}
