//! `ratify register`.

use ratified_runtime::{ClientName, CoordinatorApi};

use crate::{failure::Failure, output::Out};

/// Needs no confirmation, since it never changes an existing client.
pub(crate) async fn register(api: &CoordinatorApi, out: &Out, client: &ClientName) -> Result<(), Failure> {
    let created = api.register_client(client).await?;
    let result = if created { "is registered: start its job" } else { "is already registered" };
    out.show(&serde_json::json!({ "clientName": client, "created": created }), |_| format!("{client} {result}\n"))
}
