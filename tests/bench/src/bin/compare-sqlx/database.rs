//! The server, its tables, and the programs and sessions that use them.

use std::{path::PathBuf, process::Command, time::Duration};

use anyhow::{Context as _, Result, ensure};
use ratified_compare::{Sample, measure, release_bin};
use ratified_servers::{SqlServer, proxy::Meter};
use sqlx::{AssertSqlSafe, Connection as _, MySqlConnection, PgConnection};
use tokio::runtime::{Builder, Runtime};

use crate::{
    input::{ACCOUNTS, Expected, Input},
    source::PARTITIONS,
};

const SCHEMA: &str = "bench";
/// Has the control tables of `PostgresSink`.
const CONTROL_SCHEMA: &str = "ratified";
const TABLES: &str = "\
    CREATE TABLE balances (account BIGINT PRIMARY KEY, cents BIGINT NOT NULL DEFAULT 0, CHECK (cents >= 0)); \
    CREATE TABLE offsets (part INT PRIMARY KEY, next_offset BIGINT NOT NULL DEFAULT 0); \
    CREATE TABLE payments (id BIGINT, account BIGINT, cents BIGINT, currency TEXT, paid_at_ms BIGINT, reference TEXT)";

pub(crate) struct Database {
    pub(crate) name: &'static str,
    server: SqlServer,
    program: PathBuf,
}

impl Database {
    pub(crate) fn start(name: &'static str) -> Result<Self> {
        let program = release_bin("ratified-bench", "sqlx_load", &["sqlx"])?;
        let server = if name == "mariadb" { SqlServer::mariadb() } else { SqlServer::postgres() };
        Ok(Self { name, server, program })
    }

    /// Recreates the tables, which also removes the job's position.
    pub(crate) fn reset(&self) {
        let (cascade, text, analyze) = match self.server {
            SqlServer::Postgres(_) => ("CASCADE", "TEXT", "ANALYZE balances"),
            SqlServer::MariaDb(_) => ("", "LONGTEXT", "ANALYZE TABLE balances"),
        };
        let drop = |schema| format!("DROP SCHEMA IF EXISTS {schema} {cascade}");
        self.server.sql("information_schema", &[SCHEMA, CONTROL_SCHEMA].map(drop).join(";"));
        let rows = |count: u64| Vec::from_iter((0..count).map(|key| format!("({key})"))).join(",");
        let accounts = format!("INSERT INTO balances (account) VALUES {}", rows(ACCOUNTS));
        let offsets = format!("INSERT INTO offsets (part) VALUES {}", rows(PARTITIONS.unsigned_abs().into()));
        let rejects = format!("CREATE TABLE rejects (position TEXT, content {text}, reason {text})");
        self.server.create(SCHEMA, &format!("{TABLES}; {rejects}; {accounts}; {offsets}; {analyze}"));
    }

    /// The start of a command for `sqlx_load`, up to the input.
    pub(crate) fn program(&self) -> Command {
        self.program_at(&self.server.url(SCHEMA))
    }

    fn program_at(&self, url: &str) -> Command {
        let mut command = Command::new(&self.program);
        command.args([self.name, url]);
        command
    }

    /// The command for `sqlx_load`. `args` follow the input.
    pub(crate) fn command(&self, input: &str, args: &[&str]) -> Command {
        let mut command = self.program();
        command.arg(input).args(args);
        command
    }

    /// A slow network to the server, and the start of a command that uses it.
    pub(crate) fn metered(&self, round_trip: Duration) -> (Meter, Command) {
        let server = self.server.address();
        let meter = Meter::start(server, round_trip);
        let url = self.server.url(SCHEMA).replace(&server.to_string(), &meter.address().to_string());
        (meter, self.program_at(&url))
    }

    /// Loads an input into new tables, and checks the result.
    pub(crate) fn load(&self, input: &Input, args: &[&str]) -> Result<Sample> {
        self.reset();
        let sample = measure(&self.command(&input.location, args))?;
        self.check(&input.expected)?;
        Ok(sample)
    }

    /// Turns on the binary log, which MariaDB lacks by default. Like MySQL's, it then has rows and no statements.
    pub(crate) fn start_log(&mut self) {
        if let SqlServer::MariaDb(server) = &mut self.server {
            server.restart_with(&["--log-bin=binlog", "--binlog-format=ROW", "--loose-binlog-annotate-row-events=OFF"]);
        }
    }

    /// The bytes that the server has added to its WAL or binary log.
    pub(crate) fn log_bytes(&self) -> Result<u64> {
        let query = |sql| self.server.sql("information_schema", sql);
        if matches!(self.server, SqlServer::Postgres(_)) {
            return Ok(query("SELECT pg_current_wal_insert_lsn() - '0/0'").parse()?);
        }
        let size = |file: &str| Ok(file.split('|').nth(1).context("a binary log has no size")?.parse::<u64>()?);
        query("SHOW BINARY LOGS").lines().map(size).sum()
    }

    /// Checks every balance, and the number of dead letters.
    pub(crate) fn check(&self, expected: &Expected) -> Result<()> {
        let rows = self.server.sql(SCHEMA, "SELECT cents FROM balances ORDER BY account");
        let mut rows = rows.lines();
        for account in 0..ACCOUNTS {
            let found = rows.next().unwrap_or("no row");
            let cents = expected.balances.get(&account).copied().unwrap_or(0);
            ensure!(found == cents.to_string(), "account {account} has {found} instead of {cents} cents");
        }
        let letters: u64 = self.server.sql(SCHEMA, "SELECT count(*) FROM rejects").parse()?;
        ensure!(letters == expected.rejected, "there are {letters} dead letters instead of {}", expected.rejected);
        Ok(())
    }

    pub(crate) fn connect(&self) -> Result<Session> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let url = self.server.url(SCHEMA);
        let connection = match self.server {
            SqlServer::Postgres(_) => Connection::Postgres(runtime.block_on(PgConnection::connect(&url))?),
            SqlServer::MariaDb(_) => Connection::MySql(runtime.block_on(MySqlConnection::connect(&url))?),
        };
        Ok(Session { connection, runtime })
    }
}

enum Connection {
    Postgres(PgConnection),
    MySql(MySqlConnection),
}

/// A connection that stays open. Starting a command-line client would take longer than the statements that are timed.
pub(crate) struct Session {
    connection: Connection,
    runtime: Runtime,
}

impl Session {
    /// Runs a statement in its own transaction, and returns its first value if it has one.
    pub(crate) fn run(&mut self, sql: &str) -> Result<Option<i64>> {
        let sql = AssertSqlSafe(sql);
        let value = match &mut self.connection {
            Connection::Postgres(db) => self.runtime.block_on(sqlx::query_scalar(sql).fetch_all(db))?,
            Connection::MySql(db) => self.runtime.block_on(sqlx::query_scalar(sql).fetch_all(db))?,
        };
        Ok(value.first().copied())
    }
}
