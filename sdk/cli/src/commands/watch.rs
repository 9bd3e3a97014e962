//! `ratify watch`: prints each state change of a transaction as it happens, until the command is interrupted.

use std::time::Duration;

use ratified_protocol::EventItem;
use ratified_runtime::{CoordinatorApi, spi::EventQuery};

use crate::{
    failure::Failure,
    output::Printer,
    polling::{HiddenRowsWarning, retry_until_response},
    text::format_time,
};

/// How long the coordinator holds a poll open while it has no new event.
const LONG_POLL_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) async fn run(api: &CoordinatorApi, printer: Printer, client_prefix: Option<String>) -> Result<(), Failure> {
    let mut query = EventQuery { client_prefix, wait: Some(LONG_POLL_TIMEOUT), ..EventQuery::default() };
    let mut hidden_rows_warning = HiddenRowsWarning::default();
    loop {
        let page = retry_until_response(async || api.events(&query).await).await?;
        // `visible` is set if the credential's permissions may hide events. `gap` means that events were missed.
        hidden_rows_warning.print_if_changed(page.visible);
        if page.gap {
            eprintln!("ratify: skipped events that the coordinator no longer retains");
        }
        for event in &page.items {
            printer.print_line(event, format_event)?;
        }
        query.after = Some(page.cursor);
    }
}

fn format_event(event: &EventItem) -> String {
    let EventItem { client_name, txn_id, to: new_state, .. } = event;
    let old_state = event.from.as_ref().map_or_else(String::new, |state| format!("{state} -> "));
    let end_reason = event.end_reason.as_ref().map_or_else(String::new, |reason| format!(" ({reason})"));
    format!("{}  {client_name} {txn_id}  {old_state}{new_state}{end_reason}", format_time(event.time))
}
