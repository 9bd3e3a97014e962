//! `ratify watch`.

use std::time::Duration;

use ratified_runtime::{CoordinatorApi, EventQuery, protocol::EventItem};

use crate::{
    failure::Failure,
    output::Out,
    polling::{call, patiently, tell_hidden},
    text::instant,
};

/// How long the coordinator is asked to wait for something new.
const WAIT: Duration = Duration::from_secs(20);

pub(crate) async fn events(api: &CoordinatorApi, out: &Out, client_prefix: Option<String>) -> Result<(), Failure> {
    let mut query = EventQuery { client_prefix, wait: Some(WAIT), ..EventQuery::default() };
    let mut shown = None;
    loop {
        let feed = patiently(async || call(api.events(&query)).await).await?;
        tell_hidden(&mut shown, feed.visible);
        if feed.gap {
            eprintln!("ratify: skipped events that the coordinator no longer retains");
        }
        for event in &feed.items {
            out.line(event, event_text)?;
        }
        query.after = Some(feed.cursor);
    }
}

fn event_text(event: &EventItem) -> String {
    let EventItem { client_name, txn_id, to, .. } = event;
    let from = event.from.as_ref().map_or_else(String::new, |from| format!("{from} -> "));
    let by = event.end_reason.as_ref().map_or_else(String::new, |reason| format!(" ({reason})"));
    format!("{}  {client_name} {txn_id}  {from}{to}{by}", instant(event.time))
}
