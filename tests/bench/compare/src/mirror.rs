//! Mirrors of pgbench's tables, by `pg-mirror` and by native subscriptions. Each run has a target database of its own.

use std::{path::Path, process::Command, time::Instant};

use anyhow::{Result, ensure};
use ratified_servers::Postgres;
use tempfile::TempDir;

use crate::{Sample, measure, output};

const TABLES: [&str; 4] = ["pgbench_accounts", "pgbench_branches", "pgbench_tellers", "pgbench_history"];
const ROWS_PER_SCALE: u64 = 100_000;
const CHANGES_PER_TRANSACTION: u64 = 4;

/// A source and a target server. Prepare a database for each run, write the backlog, and then let each catch up.
#[derive(Debug)]
pub struct Mirrors {
    source: Postgres,
    target: Postgres,
    changes: u64,
    dir: TempDir,
}

impl Mirrors {
    /// Starts both servers. The source has as many accounts as the backlog will have changes.
    pub fn start(changes: u64) -> Result<Self> {
        let source = Postgres::start_with(&[("wal_level", "logical"), ("max_replication_slots", "100")]);
        // By default a subscription can wait 5 seconds for its worker.
        let target = Postgres::start_with(&[("wal_retrieve_retry_interval", "20ms"), ("max_replication_slots", "100")]);
        let scale = changes.div_ceil(ROWS_PER_SCALE).to_string();
        output(Postgres::program("pgbench").args(["-i", "-s", &scale, &source.url()]))?;
        source.sql("CREATE PUBLICATION bench FOR ALL TABLES; CHECKPOINT");
        Ok(Self { source, target, changes, dir: tempfile::tempdir()? })
    }

    /// Copies the tables into a new database with this build of `pg-mirror`.
    pub fn prepare_mirror(&self, program: &Path, database: &str) -> Result<()> {
        self.create(database);
        self.mirror(program, database)?;
        self.sql(database, "VACUUM ANALYZE");
        Ok(())
    }

    /// Copies the tables into a new database with a subscription, and then disables that.
    pub fn prepare_subscription(&self, database: &str) {
        self.create(database);
        let source = self.source.url();
        self.sql(database, &format!("CREATE SUBSCRIPTION {database} CONNECTION '{source}' PUBLICATION bench"));
        self.wait(database, "SELECT bool_and(srsubstate IN ('r', 's')) FROM pg_subscription_rel");
        self.sql(database, &format!("ALTER SUBSCRIPTION {database} DISABLE"));
        self.wait(database, "SELECT count(pid) = 0 FROM pg_stat_subscription");
        self.sql(database, "VACUUM ANALYZE");
    }

    /// Runs pgbench. The last change adds the account 0.
    pub fn write_backlog(&self) -> Result<()> {
        let transactions = self.changes.div_ceil(CHANGES_PER_TRANSACTION);
        eprintln!("running {transactions} pgbench transactions");
        let mut pgbench = Postgres::program("pgbench");
        pgbench.args(["-n", "-M", "prepared", "-t", &transactions.to_string(), &self.source.url()]);
        output(pgbench.env("PGOPTIONS", "-c synchronous_commit=off"))?;
        for server in [&self.source, &self.target] {
            server.sql("CHECKPOINT");
        }
        self.source.sql("INSERT INTO pgbench_accounts (aid) VALUES (0)");
        Ok(())
    }

    /// Applies the backlog with the program that has prepared the database. Then checks the database, and drops it.
    pub fn catch_up_mirror(&self, program: &Path, database: &str) -> Result<Sample> {
        let sample = self.mirror(program, database)?;
        self.verify(database).map(|()| sample)
    }

    /// The same with the database's subscription.
    pub fn catch_up_subscription(&self, database: &str) -> Result<Sample> {
        self.sql(database, &format!("ALTER SUBSCRIPTION {database} ENABLE"));
        let started = Instant::now();
        self.wait(database, "SELECT true FROM pgbench_accounts WHERE aid = 0");
        let seconds = started.elapsed().as_secs_f64();
        self.sql(database, &format!("DROP SUBSCRIPTION {database}"));
        self.verify(database).map(|()| Sample { seconds, ..Sample::default() })
    }

    fn sql(&self, database: &str, sql: &str) -> String {
        self.target.sql(&format!("\\connect {database}\n{sql}"))
    }

    fn create(&self, database: &str) {
        self.target.sql(&format!("CREATE DATABASE {database}"));
        self.sql(database, &(self.source.schema() + "CHECKPOINT"));
    }

    fn wait(&self, database: &str, condition: &str) {
        let poll = format!("WHILE ({condition}) IS NOT TRUE LOOP PERFORM pg_sleep(0.01); COMMIT; END LOOP");
        self.sql(database, &format!("SET statement_timeout = '30min'; DO $$ BEGIN {poll}; END $$"));
    }

    fn verify(&self, database: &str) -> Result<()> {
        let sums = TABLES
            .map(|table| format!("SELECT count(*), sum(hashtextextended(t::text, 0)) FROM {table} AS t;"))
            .concat();
        ensure!(self.sql(database, &sums) == self.source.sql(&sums), "database {database} differs from the source");
        self.target.sql(&format!("DROP DATABASE {database} WITH (FORCE)"));
        Ok(())
    }

    fn mirror(&self, program: &Path, database: &str) -> Result<Sample> {
        let target = self.target.url().replace("/postgres?", &format!("/{database}?"));
        let mut command = Command::new(program);
        command.args([&self.source.url(), &target, "bench", "--name", database, "--until-caught-up"]);
        measure(command.current_dir(&self.dir))
    }
}
