//! `ratify top`.

use std::{
    io::{self, IsTerminal},
    time::Duration,
};

use ratified_runtime::CoordinatorApi;
use tokio::time::sleep;

use super::{status, stuck};
use crate::{
    failure::{Exit, Failure},
    listing::{hidden, more},
    output::Out,
    polling::{call, patiently},
};

/// How much of what is stuck fits below the overview.
const MAX_STUCK: u32 = 10;

/// What has been unfinished for less is no news.
const STUCK_AFTER: Duration = Duration::from_secs(60);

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
        out.print(&format!("\u{1b}[H\u{1b}[2J{}\n{below}", status::overview(&overview, url)))?;
        sleep(every).await;
    }
}

async fn stuck_text(api: &CoordinatorApi) -> Result<String, Failure> {
    match stuck::find(api, MAX_STUCK, STUCK_AFTER, None, |_| true).await {
        Ok(stuck) if stuck.items.is_empty() => Ok(format!("no transactions stuck for 1m or longer\n{}", more(&stuck))),
        Ok(stuck) => Ok(format!("{}{}", stuck::table(&stuck.items), hidden(stuck.visible.as_deref()))),
        Err(failure) if failure.exit() == Exit::Unanswered => Ok(format!("{}\n", failure.message())),
        Err(failure) => Err(failure),
    }
}
