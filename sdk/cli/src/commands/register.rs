//! `ratify register`: creates the client of a new job, which is the name under which the job runs its transactions.
//!
//! If the coordinator does not know a job's name, either the job is new or the coordinator has lost its data. In the
//! second case, starting over would duplicate output. The job therefore starts only if it can prove that it is new, or
//! if an operator has declared that with this command.

use ratified_runtime::{ClientName, CoordinatorApi};
use serde_json::json;

use crate::{failure::Failure, output::Printer};

/// Registers the client. This needs no confirmation, because it never changes an existing client.
pub(crate) async fn run(api: &CoordinatorApi, printer: Printer, client: &ClientName) -> Result<(), Failure> {
    let is_new = api.register_client(client).await?;
    let result = json!({ "clientName": client, "created": is_new });
    let message = if is_new { "is registered: start its job" } else { "is already registered" };
    printer.print(&result, |_| format!("{client} {message}\n"))
}
