//! `ratify outcome`: prints `COMMITTED` or `ABORTED` for a transaction.
//!
//! The outcome comes from the preserver, the part of the coordinator that retains outcomes after transactions finish.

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
