//! What changes something: each act is tried first, shown, asked for, and done only if nothing has changed meanwhile.

mod consent;
mod resolve;

use ratified_runtime::{
    ClientName, CoordinatorApi, ParticipantName,
    protocol::{AcceptRequest, ForgetRequest, ReinstateRequest, RetireRequest},
};

pub(crate) use self::resolve::resolve;
use crate::{args::Consent, failure::Failure, output::Out};

/// Needs no confirmation, since it never changes an existing client.
pub(crate) async fn register(api: &CoordinatorApi, out: &Out, client: &ClientName) -> Result<(), Failure> {
    let created = api.register_client(client).await?;
    let result = if created { "is registered: start its job" } else { "is already registered" };
    out.show(&serde_json::json!({ "clientName": client, "created": created }), |_| format!("{client} {result}\n"))
}

pub(crate) async fn forget(
    api: &CoordinatorApi,
    out: &Out,
    client: &ClientName,
    consent: &Consent,
) -> Result<(), Failure> {
    let mut request = ForgetRequest::new(consent.reason.clone());
    request.actor = consent.actor();
    let tried = api.dry_run().forget(client, &request).await?;
    if consent.given(*out, &tried, tried.dry_run.as_deref(), client.as_str(), "FORGET")? {
        let done = api.forget(client, &request).await?;
        out.show(&done, |_| format!("{client} is forgotten\n"))?;
    }
    Ok(())
}

pub(crate) async fn accept(
    api: &CoordinatorApi,
    out: &Out,
    client: &ClientName,
    consent: &Consent,
) -> Result<(), Failure> {
    let mut request = AcceptRequest::new(consent.reason.clone());
    request.actor = consent.actor();
    let tried = api.dry_run().accept(client, &request).await?;
    if consent.given(*out, &tried, tried.dry_run.as_deref(), client.as_str(), "ACCEPT")? {
        let done = api.accept(client, &request).await?;
        out.show(&done, |_| format!("{client} is accepted: start its job\n"))?;
    }
    Ok(())
}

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
