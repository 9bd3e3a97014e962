//! What goes on until it is stopped: `ratify watch`, `ratify audit --follow` and `ratify top`.

use std::{
    io::{self, IsTerminal},
    time::Duration,
};

use ratified_runtime::{
    ApiError, AuditStart, CoordinatorApi, EventQuery,
    protocol::{AuditItem, EventItem},
};
use tokio::time::sleep;

use crate::{
    failure::{Exit, Failure},
    look,
    output::Out,
    text::{instant, or_dash},
};

/// How long the coordinator is asked to wait for something new.
const WAIT: Duration = Duration::from_secs(20);
/// How often it is asked where it does not wait.
const PAUSE: Duration = Duration::from_secs(1);
/// How much of what is stuck fits below the overview.
const MAX_STUCK: u32 = 10;
/// What has been unfinished for less is no news.
const STUCK_AFTER: Duration = Duration::from_secs(60);

/// Asks until there is an answer: a coordinator that is started anew is waited for.
async fn patiently<T>(ask: impl AsyncFn() -> Result<T, Failure>) -> Result<T, Failure> {
    let mut is_told = false;
    loop {
        match ask().await {
            Err(failure) if failure.exit() == Exit::Unanswered => {
                if !is_told {
                    eprintln!("ratify: {}\nratify: retrying until the coordinator responds", failure.message());
                }
                is_told = true;
                sleep(PAUSE).await;
            }
            answer => return answer,
        }
    }
}

async fn call<T>(answer: impl Future<Output = Result<T, ApiError>>) -> Result<T, Failure> {
    answer.await.map_err(Failure::from)
}

/// Says once, and when it changes, that something may be hidden from this caller.
fn tell_hidden(shown: &mut Option<Vec<String>>, visible: Option<Vec<String>>) {
    if *shown != visible {
        eprint!("{}", look::hidden(visible.as_deref()));
        *shown = visible;
    }
}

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

pub(crate) async fn audit(api: &CoordinatorApi, out: &Out, after: Option<String>, limit: u32) -> Result<(), Failure> {
    let mut start = look::audit_start(after);
    let mut shown = None;
    loop {
        let feed = patiently(async || call(api.audit(&start, Some(limit))).await).await?;
        tell_hidden(&mut shown, feed.visible);
        if feed.gap {
            eprintln!("ratify: skipped audit records that the coordinator no longer retains");
        }
        for act in &feed.items {
            out.line(act, act_text)?;
        }
        start = AuditStart::After(feed.cursor);
        if feed.items.is_empty() {
            sleep(PAUSE).await;
        }
    }
}

fn act_text(act: &AuditItem) -> String {
    let AuditItem { before, after, .. } = act;
    let (number, subject, who) = (look::act_number(act), look::subject(&act.subject), look::who(&act.by));
    let line = format!("{number}  {}  {} {subject}  {before} -> {after}", instant(act.time), act.act);
    let why = or_dash(act.reason.as_ref());
    ratified_runtime::protocol::Escaped(&format!("{line}  {who}: {why}")).to_string()
}

pub(crate) async fn top(api: &CoordinatorApi, out: &Out, url: &str, every: Duration) -> Result<(), Failure> {
    if out.is_json() || !io::stdout().is_terminal() {
        return Err(Failure::new(
            Exit::Usage,
            "top requires a terminal and table output; use `ratify status` and `ratify stuck` in scripts",
        ));
    }
    loop {
        let overview = patiently(async || call(api.overview()).await).await?;
        // The list needs every partition. Waiting for it during an outage would hide the status.
        let below = if overview.ready { stuck_text(api).await? } else { String::new() };
        // Home, and nothing of what was there.
        out.print(&format!("\u{1b}[H\u{1b}[2J{}\n{below}", look::overview(&overview, url)))?;
        sleep(every).await;
    }
}

async fn stuck_text(api: &CoordinatorApi) -> Result<String, Failure> {
    match look::find_stuck(api, MAX_STUCK, STUCK_AFTER, None, |_| true).await {
        Ok(stuck) if stuck.items.is_empty() => {
            Ok(format!("no transactions stuck for 1m or longer\n{}", look::more(&stuck)))
        }
        Ok(stuck) => Ok(format!("{}{}", look::stuck_table(&stuck.items), look::hidden(stuck.visible.as_deref()))),
        Err(failure) if failure.exit() == Exit::Unanswered => Ok(format!("{}\n", failure.message())),
        Err(failure) => Err(failure),
    }
}
