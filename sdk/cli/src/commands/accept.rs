//! `ratify accept`.

use ratified_runtime::{ClientName, CoordinatorApi, protocol::AcceptRequest};

use crate::{args::Consent, failure::Failure, output::Out};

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
