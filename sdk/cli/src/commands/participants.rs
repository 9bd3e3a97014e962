//! `ratify participants`.

use ratified_runtime::{
    CoordinatorApi, ParticipantQuery,
    protocol::{List, ParticipantItem},
};

use crate::{
    failure::Failure,
    listing::{gather, more},
    output::Out,
    text::{Table, age, or_dash},
};

pub(crate) async fn participants(
    api: &CoordinatorApi,
    out: &Out,
    prefix: Option<String>,
    limit: u32,
) -> Result<(), Failure> {
    let list = gather(limit, async |size, page_token| {
        api.participants(&ParticipantQuery { prefix: prefix.clone(), page_size: Some(size), page_token }).await
    })
    .await?;
    out.show(&list, |list: &List<ParticipantItem>| match list.items.as_slice() {
        [] => format!("no participants\n{}", more(list)),
        items => format!("{}{}", table(items), more(list)),
    })
}

fn table(items: &[ParticipantItem]) -> Table {
    let mut table = Table::new(["PARTICIPANT", "", "TRANSACTIONS", "PENDING ACKS", "OLDEST", "LAST POLL", "REASON"]);
    for item in items {
        table.push([
            item.name.to_string(),
            if item.retired { "retired" } else { "active" }.to_owned(),
            item.transactions.to_string(),
            item.pending_acks.to_string(),
            or_dash(item.oldest_pending_ms.map(age)),
            or_dash(item.last_poll_ms.map(|ms| format!("{} ago", age(ms)))),
            or_dash(item.reason.as_ref()),
        ]);
    }
    table
}
