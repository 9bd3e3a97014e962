//! `ratify reinstate`: reactivates a retired participant, so that it can take part in transactions again.
//!
//! A *participant*, such as a sink, stages data for a transaction, and then applies and acknowledges its commit or
//! abort. After `ratify retire`, the coordinator does not wait for its acknowledgements. This command ends that state.

use ratified_protocol::{ParticipantName, ReinstateRequest};
use ratified_runtime::CoordinatorApi;

use crate::{args::ActionArgs, failure::Failure, output::Printer};

pub(crate) async fn run(
    api: &CoordinatorApi,
    printer: Printer,
    participant: &ParticipantName,
    action: &ActionArgs,
) -> Result<(), Failure> {
    let request = ReinstateRequest { reason: Some(action.reason.clone()), actor: action.actor() };
    let dry_run_response = api.dry_run().reinstate(participant, &request).await?;
    let preview = dry_run_response.dry_run.as_deref();
    // `confirm` prompts the operator. It returns `false` with `--dry-run`, or if the action would change nothing.
    if !action.confirm(printer, &dry_run_response, preview, participant.as_str(), "REINSTATE")? {
        return Ok(());
    }
    let response = api.reinstate(participant, &request).await?;
    printer.print(&response, |_| format!("{participant} is active again\n"))
}
