//! `ratify reinstate`: reactivates a participant after `ratify retire`, so that it can take part in transactions again.

use ratified_runtime::{CoordinatorApi, ParticipantName, protocol::ReinstateRequest};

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
    if !action.confirm(printer, &dry_run_response, preview, participant.as_str(), "REINSTATE")? {
        return Ok(());
    }
    let response = api.reinstate(participant, &request).await?;
    printer.print(&response, |_| format!("{participant} is active again\n"))
}
