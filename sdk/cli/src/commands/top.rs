//! `ratify top`: redraws the output of `ratify status` and the oldest stuck transactions, until it is interrupted.

use std::{
    io::{self, IsTerminal},
    time::Duration,
};

use ratified_runtime::CoordinatorApi;
use tokio::time::sleep;

use super::{status, stuck};
use crate::{
    failure::{Exit, Failure},
    listing::{footer, hidden_rows_note},
    output::Printer,
    polling::retry_until_response,
};

/// The number of stuck transactions that fit on a screen below the status.
const MAX_STUCK_SHOWN: u32 = 10;
/// A transaction that has been unfinished for less than this is normal, and is not listed.
const STUCK_AFTER: Duration = Duration::from_secs(60);

pub(crate) async fn run(
    api: &CoordinatorApi,
    printer: Printer,
    url: &str,
    refresh_interval: Duration,
) -> Result<(), Failure> {
    if printer.is_json() || !io::stdout().is_terminal() {
        return Err(Failure::new(
            Exit::Usage,
            "top requires a terminal and table output; use `ratify status` and `ratify stuck` in scripts",
        ));
    }
    loop {
        let overview = retry_until_response(async || api.overview().await).await?;
        // In a cluster, the stuck list needs a response from every partition of the coordinators' state. Skip it while
        // the cluster is not ready, because waiting for it would hold up the status during an outage.
        let stuck_text = if overview.ready { fetch_stuck_text(api).await? } else { String::new() };
        // The two escape sequences move the cursor to the top left and clear the screen.
        printer.print_raw(&format!("\u{1b}[H\u{1b}[2J{}\n{stuck_text}", status::format_overview(&overview, url)))?;
        sleep(refresh_interval).await;
    }
}

/// Returns the lower part of the screen. If the coordinator does not respond, that is the error message, and the next
/// refresh tries again.
async fn fetch_stuck_text(api: &CoordinatorApi) -> Result<String, Failure> {
    match stuck::fetch(api, MAX_STUCK_SHOWN, STUCK_AFTER, None, |_| true).await {
        Ok(list) if list.items.is_empty() => Ok(format!("no transactions stuck for 1m or longer\n{}", footer(&list))),
        Ok(list) => Ok(format!("{}{}", stuck::table(&list.items), hidden_rows_note(list.visible.as_deref()))),
        Err(failure) if failure.exit == Exit::NoResponse => Ok(format!("{}\n", failure.message)),
        Err(failure) => Err(failure),
    }
}
