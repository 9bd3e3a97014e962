//! `ratify txns`.

use ratified_runtime::{
    CoordinatorApi, TxnQuery,
    protocol::{List, Txn},
};

use crate::{
    args::Txns,
    failure::Failure,
    listing::{gather, more},
    output::Out,
    text::{Table, instant, or_dash},
};

pub(crate) async fn txns(api: &CoordinatorApi, out: &Out, which: Txns) -> Result<(), Failure> {
    let list = gather(which.limit, async |size, page_token| {
        let query = TxnQuery {
            state: which.state,
            client: which.client.clone(),
            client_prefix: which.prefix.clone(),
            older_than: which.older_than,
            page_size: Some(size),
            page_token,
        };
        api.txns(&query).await
    })
    .await?;
    out.show(&list, |list: &List<Txn>| match list.items.as_slice() {
        [] => format!("no transactions\n{}", more(list)),
        items => format!("{}{}", table(items), more(list)),
    })
}

pub(super) fn table(items: &[Txn]) -> Table {
    let mut table = Table::new(["CLIENT", "TRANSACTION", "STATE", "CHECKPOINT", "BEGAN", "ENDED", "DECIDED BY"]);
    for txn in items {
        table.push([
            txn.client_name.to_string(),
            txn.txn_id.to_string(),
            txn.state.to_string(),
            or_dash(txn.checkpoint_id),
            or_dash(txn.begin_time.map(instant)),
            or_dash(txn.end_time.map(instant)),
            or_dash(txn.end_reason.as_ref()),
        ]);
    }
    table
}
