//! `ratify clients`.

use ratified_runtime::{
    ClientQuery, CoordinatorApi, TxnState,
    protocol::{ClientItem, List},
};

use crate::{
    failure::Failure,
    listing::{gather, more},
    output::Out,
    text::{Table, instant, or_dash},
};

/// `names`: a prefix, or a sink.
pub(crate) async fn clients(
    api: &CoordinatorApi,
    out: &Out,
    names: (Option<String>, Option<String>),
    limit: u32,
) -> Result<(), Failure> {
    let list = gather(limit, async |size, page_token| {
        let (prefix, sink) = names.clone();
        api.clients(&ClientQuery { prefix, sink, page_size: Some(size), page_token }).await
    })
    .await?;
    out.show(&list, |list: &List<ClientItem>| match list.items.as_slice() {
        [] => format!("no clients\n{}", more(list)),
        items => format!("{}{}", table(items), more(list)),
    })
}

pub(super) fn table(items: &[ClientItem]) -> Table {
    let mut table =
        Table::new(["CLIENT", "EPOCH", "OPEN", "PREPARED", "ENDING", "LAST COMMIT", "CHECKPOINT", "OWNER", "POSITION"]);
    for item in items {
        let last = item.last_committed.as_ref();
        let owner = if item.forgotten { "forgotten".to_owned() } else { or_dash(item.owner.as_ref()) };
        table.push([
            item.client_name.to_string(),
            item.epoch.to_string(),
            item.count(TxnState::Open).to_string(),
            item.count(TxnState::Prepared).to_string(),
            (item.count(TxnState::Committing) + item.count(TxnState::Aborting)).to_string(),
            or_dash(last.map(|last| instant(last.end_time))),
            or_dash(last.and_then(|last| last.checkpoint_id)),
            owner,
            or_dash(last.and_then(|last| last.position.as_ref())),
        ]);
    }
    table
}
