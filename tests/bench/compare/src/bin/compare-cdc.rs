//! Compares change capture with a native subscription, Debezium's embedded engine and COPY, on pgbench's tables.

use std::{path::PathBuf, process::Command, time::Instant};

use anyhow::{Context as _, Result, ensure};
use ratified_compare::{Options, Ratio, Report, Sample, interleave, java_classpath, measure, output, release_bin};
use ratified_servers::{Postgres, postgres::SUPERUSER};
use tempfile::TempDir;

const TABLES: [&str; 4] = ["pgbench_accounts", "pgbench_branches", "pgbench_tellers", "pgbench_history"];
const ROWS_PER_SCALE: u64 = 100_000;
const CHANGES_PER_TRANSACTION: u64 = 4;

fn main() -> Result<()> {
    let (options, mut report) = (Options::with_parts(&["backlog", "files", "snapshot", "memory"]), Report::default());
    let transactions = options.rows.unwrap_or(1_000_000).div_ceil(CHANGES_PER_TRANSACTION);
    let rows = options.rows.unwrap_or(5_000_000);
    if options.runs("backlog") {
        report.ratio("backlog, speed relative to a subscription", backlog(transactions, options.rounds)?, 1.5);
    }
    if options.runs("files") {
        report.ratio("decoding to files, speed relative to Debezium", files(transactions, options.rounds)?, 3.0);
    }
    if options.runs("snapshot") {
        report.ratio("snapshot, speed relative to COPY piped to COPY", snapshot(rows, options.rounds)?, 1.0);
    }
    if options.runs("memory") {
        let (small, large) = memory(rows)?;
        report.at_most(&format!("peak MiB in one transaction of {rows} rows"), large, 128.0);
        report.at_most("peak memory relative to a fifth of the rows", large / small, 1.25);
    }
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

    fn catch_up(&self, mut program: Command, destination: &str, name: &str) -> Result<Sample> {
        program.args([&self.source.url(), destination, "bench", "--name", name, "--until-caught-up"]);
        measure(program.current_dir(&self.dir))
    }

    fn mirror(&self, database: &str) -> Result<Sample> {
        self.catch_up(Command::new(&self.mirror), &self.url(database), database)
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

    /// Checks the number of streamed changes in a file, or in the files of a directory.
    fn count(&self, path: &str, expected: u64) -> Result<()> {
        let counts = output(Command::new("grep").args(["-rhc", r#""op":"[cu]""#, path]).current_dir(&self.dir))?;
        let found = counts.lines().map(str::parse::<u64>).sum::<Result<u64, _>>()?;
        ensure!(found == expected, "{path} has {found} changes instead of {expected}");
        output(Command::new("rm").args(["-r", path]).current_dir(&self.dir)).map(drop)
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

fn files(transactions: u64, rounds: u32) -> Result<Ratio> {
    let (program, classpath) = (release_bin("pg-mirror", "pg-changes", &[])?, java_classpath("debezium")?);
    let (bench, changes) = (Bench::new(ROWS_PER_SCALE)?, transactions * CHANGES_PER_TRANSACTION);
    let write = |name: &str| bench.catch_up(Command::new(&program), name, name);
    for (ours, peer) in names("ours", rounds).zip(names("peer", rounds)) {
        write(&ours)?;
        bench.source.sql(&format!("SELECT pg_create_logical_replication_slot('{peer}', 'pgoutput')"));
    }
    bench.load(transactions)?;
    let ours = |name: &str| write(name).and_then(|sample| bench.count(name, changes).map(|()| sample));
    compare(rounds, ["pg-changes", "Debezium"], ours, |name| {
        let (mut java, port) = (Command::new("java"), bench.source.address().port().to_string());
        java.args(["-cp", &classpath, "ToFile", &port, SUPERUSER, name, name, &changes.to_string()]);
        let sample = measure(java.current_dir(&bench.dir))?;
        bench.count(name, changes).map(|()| sample)
    })
}

fn snapshot(rows: u64, rounds: u32) -> Result<Ratio> {
    let bench = Bench::new(rows)?;
    let checked = |name: &str, copy: &dyn Fn() -> Result<Sample>| {
        bench.create(name);
        copy().and_then(|sample| bench.verify(name).map(|()| sample))
    };
    let script = TABLES
        .map(|table| format!(r#""$0" -Xc 'COPY {table} TO STDOUT' "$1" | "$0" -Xc 'COPY {table} FROM STDIN' "$2";"#));
    compare(
        rounds,
        ["pg-mirror", "COPY | COPY"],
        |name| checked(name, &|| bench.mirror(name)),
        |name| {
            let mut pipe = Command::new("sh");
            pipe.args(["-c", &script.concat()]).arg(Postgres::program("psql").get_program());
            pipe.args([bench.source.url(), bench.url(name)]);
            checked(name, &|| measure(&pipe))
        },
    )
}

/// The mirror's peak memory in a transaction of a fifth of the rows, and in one of all of them.
fn memory(rows: u64) -> Result<(f64, f64)> {
    let bench = Bench::new(ROWS_PER_SCALE)?;
    bench.create("ours");
    bench.mirror("ours")?;
    let peak = |rows: u64| {
        let values = "n + (SELECT max(aid) FROM pgbench_accounts), 1, n, ''";
        bench.source.sql(&format!("INSERT INTO pgbench_accounts SELECT {values} FROM generate_series(1, {rows}) AS n"));
        bench.mirror("ours").inspect(|sample| println!("pg-mirror, one transaction of {rows} rows: {sample}"))
    };
    let peaks = (peak(rows.div_ceil(5))?.peak_mib, peak(rows)?.peak_mib);
    bench.verify("ours").map(|()| peaks)
}
