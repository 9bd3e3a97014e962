//! `ratify status`: shows the coordinator's readiness, warnings and transaction counts, with sparklines of the last
//! hour. It exits with 1 if the coordinator is not ready.

use std::fmt::Write as _;

use ratified_protocol::{Escaped, OverviewResponse, Point};
use ratified_runtime::{CoordinatorApi, TxnState};

use crate::{
    failure::{Exit, Failure},
    output::Printer,
    text::{Table, format_duration, sparkline},
};

/// The most characters in a sparkline.
const SPARKLINE_WIDTH: usize = 60;

pub(crate) async fn run(api: &CoordinatorApi, printer: Printer, url: &str) -> Result<(), Failure> {
    let overview = api.overview().await?;
    printer.print(&overview, |overview| format_overview(overview, url))?;
    if overview.ready { Ok(()) } else { Err(Failure::silent(Exit::Failed)) }
}

pub(super) fn format_overview(overview: &OverviewResponse, url: &str) -> String {
    let readiness = if overview.ready { "ready" } else { "NOT READY" };
    let uptime = format_duration(overview.serving_for_ms);
    // `Escaped` escapes control characters in text from the coordinator.
    let mut text = format!("{url}: {readiness}, version {}, up for {}\n", Escaped(&overview.version), uptime);
    for warning in &overview.warnings {
        let _ = writeln!(text, "warning: {}", Escaped(warning));
    }
    let unfinished = unfinished_table(overview);
    let _ = writeln!(text, "\n{unfinished}");
    let outcomes = outcome_table(overview);
    let totals = &overview.totals;
    // A tombstone is the record that remains of a client after `ratify forget`.
    let _ = write!(text, "{outcomes}\n{} clients, {} forgotten\n", totals.clients, totals.tombstones);
    text
}

/// Returns a row for each phase of unfinished transactions: their number, the age of the oldest, and the last hour.
fn unfinished_table(overview: &OverviewResponse) -> Table {
    let mut table = Table::new(["", "NOW", "OLDEST", "LAST HOUR"]);
    // `metric` selects the row's value from a `Point`, which is one sample of the coordinator's time series.
    let mut add_row = |name: &str, count: u64, oldest_ms: u64, metric: fn(&Point) -> u64| {
        let oldest = if count == 0 { "-".to_owned() } else { format_duration(oldest_ms) };
        let history = sparkline(&last_hour(overview, metric), SPARKLINE_WIDTH);
        table.push([name.to_owned(), count.to_string(), oldest, history]);
    };
    let count_in = |state: TxnState| overview.totals.transactions.get(&state.into()).copied().unwrap_or_default();
    // An ending transaction is decided, but a participant, such as a sink, has not yet applied the decision.
    let ending = count_in(TxnState::Committing) + count_in(TxnState::Aborting);
    add_row("open", count_in(TxnState::Open), overview.oldest.open_ms, |point| point.open);
    add_row("prepared", count_in(TxnState::Prepared), overview.oldest.prepared_ms, |point| point.prepared);
    add_row("decided, not applied", ending, overview.oldest.ending_ms, |point| point.ending);
    table
}

/// Returns the commits and the aborts of the last hour, each as a total and a sparkline.
fn outcome_table(overview: &OverviewResponse) -> Table {
    let mut table = Table::new(["", "LAST HOUR", ""]);
    let mut add_row = |name: &str, metric: fn(&Point) -> u64| {
        let counts = last_hour(overview, metric);
        let total: u64 = counts.iter().sum();
        table.push([name.to_owned(), total.to_string(), sparkline(&counts, SPARKLINE_WIDTH)]);
    };
    add_row("committed", |point| point.committed);
    add_row("aborted", |point| point.aborted);
    table
}

/// Returns one metric's value for each sampling interval of the last hour.
fn last_hour(overview: &OverviewResponse, metric: fn(&Point) -> u64) -> Vec<u64> {
    overview.points.iter().map(metric).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn overview_shows_warnings_counts_and_the_last_hour() {
        // `points` is the time series, here two samples that are 10 s (`pointMs`) apart. A missing count is 0. Each
        // sparkline below therefore has two bars, scaled to the larger value: 4 and 2 open transactions give `█▅`.
        let overview = serde_json::from_value(json!({
            "ready": true, "warnings": ["the disk\nis full"], "version": "0.1.0",
            "servingForMs": 3_723_000, "pointMs": 10_000,
            "totals": {"clients": 12, "tombstones": 3, "transactions": {"OPEN": 4, "PREPARED": 1}},
            "oldest": {"openMs": 12_000, "preparedMs": 603_000},
            "points": [
                {"time": "2026-01-01T00:00:00Z", "committed": 7, "open": 4},
                {"time": "2026-01-01T00:00:10Z", "committed": 1, "open": 2, "prepared": 1},
            ],
        }));
        assert_eq!(
            format_overview(&overview.unwrap(), "http://127.0.0.1:7117"),
            "\
http://127.0.0.1:7117: ready, version 0.1.0, up for 1h 2m
warning: the disk\\nis full

                      NOW  OLDEST  LAST HOUR
open                  4    12s     █▅
prepared              1    10m 3s  ▁█
decided, not applied  0    -       ▁▁

           LAST HOUR
committed  8          █▂
aborted    0          ▁▁

12 clients, 3 forgotten
"
        );
    }
}
