//! `ratify retire`.

use ratified_runtime::{CoordinatorApi, ParticipantName, protocol::RetireRequest};

use crate::{args::Consent, failure::Failure, output::Out};

pub(crate) async fn retire(
    api: &CoordinatorApi,
    out: &Out,
    participant: &ParticipantName,
    consent: &Consent,
) -> Result<(), Failure> {
    let mut request = RetireRequest::new(consent.reason.clone());
    request.actor = consent.actor();
    let tried = api.dry_run().retire(participant, &request).await?;
    if consent.given(*out, &tried, tried.dry_run.as_deref(), participant.as_str(), "RETIRE")? {
        let done = api.retire(participant, &request).await?;
        out.show(&done, |_| format!("{participant} is retired; `ratify reinstate {participant}` reactivates it\n"))?;
    }
    Ok(())
}
