//! `ratify outcome`.

use ratified_runtime::{ClientName, CoordinatorApi, TxnId};

use crate::{failure::Failure, output::Out};

pub(crate) async fn outcome(api: &CoordinatorApi, out: &Out, client: &ClientName, id: TxnId) -> Result<(), Failure> {
    out.show(&api.preserved(client, id).await?, |kept| format!("{}\n", kept.outcome))
}
