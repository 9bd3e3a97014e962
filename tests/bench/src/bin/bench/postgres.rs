//! The same decision in a database: a row is inserted, prepared and committed, by as many connections as there are callers.

use std::{
    process::{Command, Stdio},
    time::Duration,
};

use ratified_servers::Postgres;
use ratified_tests::process::Ratifyd;

use super::{
    client, median,
    single::{CALLERS, callers, decide_for},
    table::{Aim, Figure},
};

const SCRIPT: &str = include_str!("postgres.sql");

/// Decisions per second of callers of one process that share requests, and of PostgreSQL, one after the other in every
/// round; nothing where PostgreSQL is not installed.
pub(crate) async fn measure(ratifyd: &Ratifyd, round: Duration, rounds: u64) -> Vec<Figure> {
    if !Postgres::is_installed() {
        println!("PostgreSQL is not installed: not compared with it");
        return Vec::new();
    }
    let postgres = Postgres::start_with(&[("max_prepared_transactions", "100")]);
    postgres.sql("CREATE TABLE decided (caller int, handle text)");
    let script = postgres.dir().join("decide.sql");
    std::fs::write(&script, SCRIPT).expect("the script");
    let gathered = callers(&client(&ratifyd.url(), true), "beside-postgres").await;
    let (mut ours, mut theirs, mut ratios) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..rounds {
        let our_rate = decide_for(&gathered, round).await;
        let their_rate = pgbench(&postgres, &script, round);
        ours.push(our_rate);
        theirs.push(their_rate);
        ratios.push(our_rate / their_rate);
    }
    println!("callers of one process that share requests, next to {}, {CALLERS} each, medians:", postgres.version());
    println!("  coordinator, durable   {:>9.0} decisions/s", median(ours));
    println!("  INSERT, PREPARE, COMMIT{:>9.0} decisions/s", median(theirs));
    let ratio = median(ratios);
    println!("  ratio                  {ratio:>9.2}");
    vec![Figure::new("the same against INSERT, PREPARE, COMMIT PREPARED of PostgreSQL", ratio, Aim::AtLeast(4.0))]
}

fn pgbench(postgres: &Postgres, script: &std::path::Path, round: Duration) -> f64 {
    let mut command = Command::new("pgbench");
    command.args(["--no-vacuum", "--jobs=2", "--file"]).arg(script);
    command.arg(format!("--client={CALLERS}")).arg(format!("--time={}", round.as_secs().max(1)));
    let output = command.arg(postgres.url()).stderr(Stdio::inherit()).output().expect("pgbench runs");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let rate = text.lines().find_map(|line| line.strip_prefix("tps = "));
    let rate = rate.and_then(|rate| rate.split(' ').next()).and_then(|rate| rate.parse().ok());
    rate.expect("a rate in what pgbench says")
}
