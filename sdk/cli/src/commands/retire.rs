//! `ratify retire`: makes the coordinator stop waiting for a participant that is gone for good.
//!
//! A decided transaction stays unfinished until each of its participants has applied and acknowledged the decision.
//! Retiring a participant lets such transactions finish, but the data that it staged is never published.

use ratified_protocol::{ParticipantName, RetireRequest};
use ratified_runtime::CoordinatorApi;

use crate::{args::ActionArgs, failure::Failure, output::Printer};

pub(crate) async fn run(
    api: &CoordinatorApi,
    printer: Printer,
    participant: &ParticipantName,
    action: &ActionArgs,
) -> Result<(), Failure> {
    let mut request = RetireRequest::new(action.reason.clone());
    request.actor = action.actor();
    let dry_run_response = api.dry_run().retire(participant, &request).await?;
    let preview = dry_run_response.dry_run.as_deref();
    // `confirm` prompts the operator. It returns `false` with `--dry-run`, or if the action would change nothing.
    if !action.confirm(printer, &dry_run_response, preview, participant.as_str(), "RETIRE")? {
        return Ok(());
    }
    let response = api.retire(participant, &request).await?;
    printer.print(&response, |_| format!("{participant} is retired; `ratify reinstate {participant}` reactivates it\n"))
}
