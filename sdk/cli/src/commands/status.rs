//! `ratify status`.

use std::fmt::Write as _;

use ratified_runtime::{
    CoordinatorApi, TxnState,
    protocol::{Escaped, OverviewAnswer, Point},
};

use crate::{
    failure::{Exit, Failure},
    output::Out,
    text::{Table, age, bars},
};

/// Columns of a line of bars.
const BARS: usize = 60;

pub(crate) async fn status(api: &CoordinatorApi, out: &Out, url: &str) -> Result<(), Failure> {
    let answer = api.overview().await?;
    out.show(&answer, |answer| overview(answer, url))?;
    if answer.ready { Ok(()) } else { Err(Failure::silent(Exit::Failed)) }
}

/// What there is, how old the oldest is, and how it was in the last hour.
pub(crate) fn overview(answer: &OverviewAnswer, url: &str) -> String {
    let ready = if answer.ready { "ready" } else { "NOT READY" };
    let mut text =
        format!("{url}: {ready}, version {}, up for {}\n", Escaped(&answer.version), age(answer.serving_for_ms));
    for warning in &answer.warnings {
        // Writing to a string does not fail.
        let _ = writeln!(text, "warning: {}", Escaped(warning));
    }
    let count = |state: TxnState| answer.totals.transactions.get(&state.into()).copied().unwrap_or_default();
    let hour = |number: fn(&Point) -> u64| answer.points.iter().map(number).collect::<Vec<_>>();
    let happened = |number| hour(number).iter().sum::<u64>();
    let since = |count: u64, ms| if count == 0 { "-".to_owned() } else { age(ms) };
    let (open, prepared) = (count(TxnState::Open), count(TxnState::Prepared));
    let ending = count(TxnState::Committing) + count(TxnState::Aborting);
    let mut table = Table::new(["", "NOW", "OLDEST", "LAST HOUR"]);
    let mut line = |name: &str, now: u64, oldest: String, points: Vec<u64>| {
        table.push([name.to_owned(), now.to_string(), oldest, bars(&points, BARS)]);
    };
    line("open", open, since(open, answer.oldest.open_ms), hour(|point| point.open));
    line("prepared", prepared, since(prepared, answer.oldest.prepared_ms), hour(|point| point.prepared));
    line("decided, not applied", ending, since(ending, answer.oldest.ending_ms), hour(|point| point.ending));
    let _ = writeln!(text, "\n{table}");
    let mut table = Table::new(["", "LAST HOUR", ""]);
    table.push([
        "committed".to_owned(),
        happened(|point| point.committed).to_string(),
        bars(&hour(|point| point.committed), BARS),
    ]);
    table.push([
        "aborted".to_owned(),
        happened(|point| point.aborted).to_string(),
        bars(&hour(|point| point.aborted), BARS),
    ]);
    let _ = write!(text, "{table}\n{} clients, {} forgotten\n", answer.totals.clients, answer.totals.tombstones);
    text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_overview_fits_on_a_screen() {
        let answer = serde_json::from_value(json!({
            "ready": true, "warnings": ["the disk\nis full"], "version": "0.1.0", "servingForMs": 3_723_000, "pointMs": 10_000,
            "totals": {"clients": 12, "tombstones": 3, "transactions": {"OPEN": 4, "PREPARED": 1}},
            "oldest": {"openMs": 12_000, "preparedMs": 603_000},
            "points": [
                {"time": "2026-01-01T00:00:00Z", "committed": 7, "open": 4},
                {"time": "2026-01-01T00:00:10Z", "committed": 1, "open": 2, "prepared": 1},
            ],
        }));
        assert_eq!(
            overview(&answer.unwrap(), "http://127.0.0.1:7117"),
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
