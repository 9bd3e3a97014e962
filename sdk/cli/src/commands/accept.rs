//! `ratify accept`: unblocks a client after the coordinator was restored from a backup. A *client* is the name under
//! which a job runs its transactions, like Kafka's `transactional.id`.
//!
//! The backup may lack the latest commits. Each restored client is therefore read-only until an operator has checked
//! the contents of the job's sink and accepts the client.

use ratified_protocol::AcceptRequest;
use ratified_runtime::{ClientName, CoordinatorApi};

use crate::{args::ActionArgs, failure::Failure, output::Printer};

pub(crate) async fn run(
    api: &CoordinatorApi,
    printer: Printer,
    client: &ClientName,
    action: &ActionArgs,
) -> Result<(), Failure> {
    let mut request = AcceptRequest::new(action.reason.clone());
    request.actor = action.actor();
    let dry_run_response = api.dry_run().accept(client, &request).await?;
    let preview = dry_run_response.dry_run.as_deref();
    // `confirm` prompts the operator. It returns `false` with `--dry-run`, or if the action would change nothing.
    if !action.confirm(printer, &dry_run_response, preview, client.as_str(), "ACCEPT")? {
        return Ok(());
    }
    let response = api.accept(client, &request).await?;
    printer.print(&response, |_| format!("{client} is accepted: start its job\n"))
}
