//! `ratify forget`: permanently deletes the retained outcomes and the last source position of a client, which is the
//! name under which a job runs its transactions. The coordinator rejects this while the client has an unfinished
//! transaction.

use ratified_protocol::ForgetRequest;
use ratified_runtime::{ClientName, CoordinatorApi};

use crate::{args::ActionArgs, failure::Failure, output::Printer};

pub(crate) async fn run(
    api: &CoordinatorApi,
    printer: Printer,
    client: &ClientName,
    action: &ActionArgs,
) -> Result<(), Failure> {
    let mut request = ForgetRequest::new(action.reason.clone());
    request.actor = action.actor();
    let dry_run_response = api.dry_run().forget(client, &request).await?;
    let preview = dry_run_response.dry_run.as_deref();
    // `confirm` prompts the operator. It returns `false` with `--dry-run`, or if the action would change nothing.
    if !action.confirm(printer, &dry_run_response, preview, client.as_str(), "FORGET")? {
        return Ok(());
    }
    let response = api.forget(client, &request).await?;
    printer.print(&response, |_| format!("{client} is forgotten\n"))
}
