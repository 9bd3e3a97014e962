//! Compares change capture with a native subscription, on pgbench's tables.

use anyhow::Result;
use ratified_compare::{Mirrors, Options, Ratio, Report, by_round, interleave, release_bin};

fn main() -> Result<()> {
    let options = Options::with_parts(&["backlog"]);
    let program = release_bin("pg-mirror", "pg-mirror", &[])?;
    let mirrors = Mirrors::start(options.rows.unwrap_or(1_000_000))?;
    for round in 0..options.rounds {
        mirrors.prepare_mirror(&program, &format!("ours{round}"))?;
        mirrors.prepare_subscription(&format!("peer{round}"));
    }
    mirrors.write_backlog()?;
    let mut ours = by_round(|round| mirrors.catch_up_mirror(&program, &format!("ours{round}")));
    let mut peer = by_round(|round| mirrors.catch_up_subscription(&format!("peer{round}")));
    let [ours, peer] = interleave(options.rounds, [("pg-mirror", &mut ours), ("subscription", &mut peer)])?;
    let mut report = Report::default();
    report.ratio("backlog, speed relative to a subscription", Ratio::of_speeds(&ours, &peer), 1.5);
    report.finish()
}
