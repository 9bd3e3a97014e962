//! `ratify reinstate`.

use ratified_runtime::{CoordinatorApi, ParticipantName, protocol::ReinstateRequest};

use crate::{args::Consent, failure::Failure, output::Out};

pub(crate) async fn reinstate(
    api: &CoordinatorApi,
    out: &Out,
    participant: &ParticipantName,
    consent: &Consent,
) -> Result<(), Failure> {
    let request = ReinstateRequest { reason: Some(consent.reason.clone()), actor: consent.actor() };
    let tried = api.dry_run().reinstate(participant, &request).await?;
    if consent.given(*out, &tried, tried.dry_run.as_deref(), participant.as_str(), "REINSTATE")? {
        let done = api.reinstate(participant, &request).await?;
        out.show(&done, |_| format!("{participant} is active again\n"))?;
    }
    Ok(())
}
