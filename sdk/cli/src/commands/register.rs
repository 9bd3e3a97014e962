//! `ratify register`: creates the client of a new job, which is the name under which the job runs its transactions.
//!
//! A job does not start under a name that the coordinator does not know, unless it can prove that this is its first
//! start: the coordinator might have lost its store, and starting over would duplicate output. Registering the client
//! declares that the job is new.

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
