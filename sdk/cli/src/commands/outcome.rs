//! `ratify outcome`: prints `COMMITTED` or `ABORTED` for a transaction.
//!
//! The coordinator keeps a table of finished transactions' outcomes, called the *preserver*. `api.preserved` looks up a
//! transaction there by its id and its *client*, the name under which its job runs.

use ratified_runtime::{ClientName, CoordinatorApi, TxnId};

use crate::{failure::Failure, output::Printer};

pub(crate) async fn run(
    api: &CoordinatorApi,
    printer: Printer,
    client: &ClientName,
    txn_id: TxnId,
) -> Result<(), Failure> {
    let preserved = api.preserved(client, txn_id).await?;
    printer.print(&preserved, |preserved| format!("{}\n", preserved.outcome))
}
