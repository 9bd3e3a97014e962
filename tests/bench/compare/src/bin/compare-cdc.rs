//! Compares change capture with a native subscription, on pgbench's tables.

use std::{path::PathBuf, process::Command, time::Instant};

use anyhow::{Context as _, Result, ensure};
use ratified_compare::{Options, Ratio, Report, Sample, interleave, measure, output, release_bin};
use ratified_servers::Postgres;
use tempfile::TempDir;

const TABLES: [&str; 4] = ["pgbench_accounts", "pgbench_branches", "pgbench_tellers", "pgbench_history"];
const ROWS_PER_SCALE: u64 = 100_000;
const CHANGES_PER_TRANSACTION: u64 = 4;

fn main() -> Result<()> {
    let (options, mut report) = (Options::with_parts(&["backlog"]), Report::default());
    let transactions = options.rows.unwrap_or(1_000_000).div_ceil(CHANGES_PER_TRANSACTION);
    report.ratio("backlog, speed relative to a subscription", backlog(transactions, options.rounds)?, 1.5);
    report.finish()
}

/// A source, and a target server with one database per run.
struct Bench {
    source: Postgres,
    target: Postgres,
    mirror: PathBuf,
    dir: TempDir,
}

impl Bench {
    fn new(accounts: u64) -> Result<Self> {
        let mirror = release_bin("pg-mirror", "pg-mirror", &[])?;
        let source = Postgres::start_with(&[("wal_level", "logical"), ("max_replication_slots", "100")]);
        // By default a subscription can wait 5 seconds for its worker.
        let target = Postgres::start_with(&[("wal_retrieve_retry_interval", "20ms"), ("max_replication_slots", "100")]);
        let scale = accounts.div_ceil(ROWS_PER_SCALE).to_string();
        output(Postgres::program("pgbench").args(["-i", "-s", &scale, &source.url()]))?;
        source.sql("CREATE PUBLICATION bench FOR ALL TABLES; CHECKPOINT");
        Ok(Self { source, target, mirror, dir: tempfile::tempdir()? })
    }

    fn sql(&self, database: &str, sql: &str) -> String {
        self.target.sql(&format!("\\connect {database}\n{sql}"))
    }

    fn url(&self, database: &str) -> String {
        self.target.url().replace("/postgres?", &format!("/{database}?"))
    }

    fn create(&self, database: &str) {
        self.target.sql(&format!("CREATE DATABASE {database}"));
        self.sql(database, &(self.source.schema() + "CHECKPOINT"));
    }

    fn wait(&self, database: &str, condition: &str) {
        let poll = format!("WHILE ({condition}) IS NOT TRUE LOOP PERFORM pg_sleep(0.01); COMMIT; END LOOP");
        self.sql(database, &format!("SET statement_timeout = '30min'; DO $$ BEGIN {poll}; END $$"));
    }

    /// Checks a target database against the source, and drops it.
    fn verify(&self, database: &str) -> Result<()> {
        let sums = TABLES
            .map(|table| format!("SELECT count(*), sum(hashtextextended(t::text, 0)) FROM {table} AS t;"))
            .concat();
        ensure!(self.sql(database, &sums) == self.source.sql(&sums), "database {database} differs from the source");
        self.target.sql(&format!("DROP DATABASE {database} WITH (FORCE)"));
        Ok(())
    }

    fn mirror(&self, database: &str) -> Result<Sample> {
        let mut program = Command::new(&self.mirror);
        program.args([&self.source.url(), &self.url(database), "bench", "--name", database, "--until-caught-up"]);
        measure(program.current_dir(&self.dir))
    }

    fn load(&self, transactions: u64) -> Result<()> {
        eprintln!("running {transactions} pgbench transactions");
        let mut pgbench = Postgres::program("pgbench");
        pgbench.args(["-n", "-M", "prepared", "-t", &transactions.to_string(), &self.source.url()]);
        output(pgbench.env("PGOPTIONS", "-c synchronous_commit=off"))?;
        for server in [&self.source, &self.target] {
            server.sql("CHECKPOINT");
        }
        Ok(())
    }
}

fn names(prefix: &str, rounds: u32) -> impl Iterator<Item = String> {
    (0..rounds).map(move |round| format!("{prefix}{round}"))
}

/// Runs both contenders with a new name in each round, and returns the speed of ours relative to the peer's.
fn compare(
    rounds: u32,
    labels: [&str; 2],
    ours: impl Fn(&str) -> Result<Sample>,
    peer: impl Fn(&str) -> Result<Sample>,
) -> Result<Ratio> {
    let (mut our_names, mut peer_names) = (names("ours", rounds), names("peer", rounds));
    let mut ours = || ours(&our_names.next().context("too many rounds")?);
    let mut peer = || peer(&peer_names.next().context("too many rounds")?);
    let [ours, peer] = interleave(rounds, [(labels[0], &mut ours), (labels[1], &mut peer)])?;
    Ok(Ratio::of_speeds(&ours, &peer))
}

fn backlog(transactions: u64, rounds: u32) -> Result<Ratio> {
    let bench = Bench::new(transactions * CHANGES_PER_TRANSACTION)?;
    for (ours, peer) in names("ours", rounds).zip(names("peer", rounds)) {
        bench.create(&ours);
        bench.mirror(&ours)?;
        bench.create(&peer);
        bench.sql(&peer, &format!("CREATE SUBSCRIPTION {peer} CONNECTION '{}' PUBLICATION bench", bench.source.url()));
        bench.wait(&peer, "SELECT bool_and(srsubstate IN ('r', 's')) FROM pg_subscription_rel");
        bench.sql(&peer, &format!("ALTER SUBSCRIPTION {peer} DISABLE"));
        bench.wait(&peer, "SELECT count(pid) = 0 FROM pg_stat_subscription");
        for database in [ours, peer] {
            bench.sql(&database, "VACUUM ANALYZE");
        }
    }
    bench.load(transactions)?;
    bench.source.sql("INSERT INTO pgbench_accounts (aid) VALUES (0)");
    let ours = |name: &str| bench.mirror(name).and_then(|sample| bench.verify(name).map(|()| sample));
    compare(rounds, ["pg-mirror", "subscription"], ours, |name| {
        bench.sql(name, &format!("ALTER SUBSCRIPTION {name} ENABLE"));
        let started = Instant::now();
        bench.wait(name, "SELECT true FROM pgbench_accounts WHERE aid = 0");
        let seconds = started.elapsed().as_secs_f64();
        bench.sql(name, &format!("DROP SUBSCRIPTION {name}"));
        bench.verify(name).map(|()| Sample { seconds, ..Sample::default() })
    })
}
