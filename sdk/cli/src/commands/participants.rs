//! `ratify participants`: lists participants with their backlog and the time since their last poll.
//!
//! A participant stages data for a transaction. It polls the coordinator for the decision, applies it and acknowledges
//! it. The transaction stays unfinished until that acknowledgement arrives.

use ratified_protocol::ParticipantItem;
use ratified_runtime::{CoordinatorApi, spi::ParticipantQuery};

use crate::{
    failure::Failure,
    listing::{fetch_pages, format_list},
    output::Printer,
    text::{Table, format_duration, or_dash},
};

pub(crate) async fn run(
    api: &CoordinatorApi,
    printer: Printer,
    prefix: Option<String>,
    limit: u32,
) -> Result<(), Failure> {
    let list = fetch_pages(limit, async |page_size, page_token| {
        api.participants(&ParticipantQuery { prefix: prefix.clone(), page_size: Some(page_size), page_token }).await
    })
    .await?;
    printer.print(&list, |list| format_list(list, "no participants", table))
}

fn table(participants: &[ParticipantItem]) -> Table {
    let mut table = Table::new(["PARTICIPANT", "", "TRANSACTIONS", "PENDING ACKS", "OLDEST", "LAST POLL", "REASON"]);
    for participant in participants {
        let status = if participant.retired { "retired" } else { "active" };
        table.push([
            participant.name.to_string(),
            status.to_owned(),
            // The unfinished transactions in which it takes part.
            participant.transactions.to_string(),
            // The decisions that it has not acknowledged, and then the age of the oldest one.
            participant.pending_acks.to_string(),
            or_dash(participant.oldest_pending_ms.map(format_duration)),
            or_dash(participant.last_poll_ms.map(|ms| format!("{} ago", format_duration(ms)))),
            // The reason that an operator gave for retiring or reinstating it.
            or_dash(participant.reason.as_ref()),
        ]);
    }
    table
}
