//! `ratify forget`.

use ratified_runtime::{ClientName, CoordinatorApi, protocol::ForgetRequest};

use crate::{args::Consent, failure::Failure, output::Out};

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
