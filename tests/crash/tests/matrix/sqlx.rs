//! `SqlSink` on PostgreSQL and MariaDB, read with their command-line clients.
//!
//! Each row is a transfer between two accounts, and another session keeps depositing into the same accounts. The
//! harness checks the rows, and each read checks that the balances are exactly those of the rows and the deposits.

use std::{
    sync::{Arc, Mutex, Weak},
    thread,
    time::{Duration, Instant},
};

use ratified_crash::{
    SeededRng,
    job::{ACCOUNTS, Api, Connector, JobSpec, OUT, Row, SqlDialect, Transfer},
    plan::Fault,
};
use ratified_servers::{
    Postgres, SqlServer,
    postgres::{Pooler, SUPERUSER},
    process::wait_for,
    tally,
};
use ratified_sqlx::dialect::{self, Dialect as _};
use sqlx::{AssertSqlSafe, Connection, Database, Executor};

use crate::{
    case::{Checked, Destination, Harness, POOLER_SETTINGS, block_on, has_pooler},
    wrong_copies::{WrongCopy, aliased},
};

const TABLES: &str = "
    CREATE TABLE accounts (id int PRIMARY KEY, balance bigint NOT NULL DEFAULT 0, deposits bigint NOT NULL DEFAULT 0);
    CREATE TABLE out_rows (seq serial, n bigint, value float8 NOT NULL);
    CREATE TABLE letters_rows (seq serial, n bigint, value float8 NOT NULL);";
const TABLE_NAMES: [&str; 5] = ["accounts", "out_rows", "letters_rows", "ratified_sqlx_markers", "ratified_sqlx_state"];
/// A schema that both servers always have.
const ANY_SCHEMA: &str = "information_schema";
const DEPOSIT_INTERVAL: Duration = Duration::from_millis(10);
const POSTGRES_SETTINGS: [(&str, &str); 3] = [
    // SIGKILL loses nothing that the kernel has, so syncing would only cost time.
    ("fsync", "off"),
    ("deadlock_timeout", "50ms"),
    // A replaced copy may wait for the locks of a successor that the test holds until that copy has ended.
    ("lock_timeout", "5s"),
];
/// Shorter than the timeouts after which a server would end a frozen job's transaction by itself.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(45);

/// The work of the other session.
#[derive(Default)]
struct Deposits {
    /// The schema of the newest job.
    schema: Option<String>,
    /// Whether a transaction updates two accounts, and so can deadlock with the job. The job's retries then vary its
    /// trace.
    can_deadlock: bool,
}

impl Deposits {
    /// A deposit adds 1 to the balance, and counts itself.
    fn next_transaction(&self, rng: &mut SeededRng) -> Option<String> {
        let schema = self.schema.as_ref()?;
        let mut deposit = || {
            let id = rng.below(ACCOUNTS);
            format!("UPDATE {schema}.accounts SET balance = balance + 1, deposits = deposits + 1 WHERE id = {id}")
        };
        Some(if self.can_deadlock { format!("BEGIN; {}; {}; COMMIT", deposit(), deposit()) } else { deposit() })
    }
}

/// Runs until the [`Bank`] is dropped. It reconnects after an error, because tests kill the server and drop the tables.
fn keep_depositing<DB: Database>(url: &str, deposits: &Weak<Mutex<Deposits>>)
where
    for<'c> &'c mut DB::Connection: Executor<'c, Database = DB>,
{
    let mut rng = SeededRng::new(1);
    let mut session: Option<DB::Connection> = None;
    block_on(async {
        while let Some(deposits) = deposits.upgrade() {
            tokio::time::sleep(DEPOSIT_INTERVAL).await;
            let Some(sql) = deposits.lock().unwrap().next_transaction(&mut rng) else { continue };
            if let Some(connection) = &mut session {
                if connection.execute(AssertSqlSafe(sql)).await.is_err() {
                    session = None;
                }
            } else {
                session = <DB::Connection as Connection>::connect(url).await.ok();
            }
        }
        drop(session);
    });
}

/// Each job has a schema with its accounts, its rows and the sink's control tables.
pub(crate) struct Bank {
    server: SqlServer,
    /// It passes on no search path, so a job logs in as the role that has its schema's name.
    pooler: Option<Pooler>,
    dialect: SqlDialect,
    deposits: Arc<Mutex<Deposits>>,
}

impl Bank {
    pub(crate) fn start(dialect: SqlDialect) -> Harness<Self> {
        let server = match dialect {
            SqlDialect::Postgres => SqlServer::Postgres(Postgres::start_with(&POSTGRES_SETTINGS)),
            SqlDialect::MySql => SqlServer::mariadb(),
        };
        let pooler = match &server {
            SqlServer::Postgres(server) if has_pooler() => Some(server.pooler(&format!(
                "{POOLER_SETTINGS}\nauth_user = {SUPERUSER}\nignore_startup_parameters = extra_float_digits"
            ))),
            _ => None,
        };
        let deposits = Arc::default();
        let shared = Arc::downgrade(&deposits);
        let url = server.url(ANY_SCHEMA);
        thread::spawn(move || match dialect {
            SqlDialect::Postgres => keep_depositing::<sqlx::Postgres>(&url, &shared),
            SqlDialect::MySql => keep_depositing::<sqlx::MySql>(&url, &shared),
        });
        Harness::new(Self { server, pooler, dialect, deposits })
    }

    fn create_schema(&self, schema: &str, statements: &str) {
        self.server.create(schema, statements);
        let find_role = format!("SELECT 1 FROM pg_roles WHERE rolname = '{schema}'");
        if self.pooler.is_some() && self.server.sql(schema, &find_role).is_empty() {
            self.server.sql(schema, &format!("CREATE ROLE {schema} LOGIN SUPERUSER PASSWORD 'secret'"));
        }
    }

    fn check_balances(&self, job: &JobSpec, rows: &[Row]) {
        let mut expected = [0; ACCOUNTS as usize];
        for Transfer { from, to, amount } in rows.iter().map(Transfer::of) {
            expected[from as usize] -= amount.cast_signed();
            expected[to as usize] += amount.cast_signed();
        }
        let found = self.server.sql(&job.name, "SELECT balance - deposits FROM accounts ORDER BY id");
        let found: Vec<i64> = found.lines().map(|balance| balance.parse().unwrap()).collect();
        assert_eq!(found, expected, "the balances differ from the committed transfers on {:?}", self.dialect);
    }

    fn drop_schema(&self, schema: &str) {
        let cascade = if self.dialect == SqlDialect::Postgres { "CASCADE" } else { "" };
        self.server.sql(ANY_SCHEMA, &format!("DROP SCHEMA IF EXISTS {schema} {cascade}"));
    }

    /// Recreates the schema `to` as a copy of the job's.
    fn clone_schema(&self, job: &JobSpec, to: &str) {
        let control = match self.dialect {
            SqlDialect::Postgres => dialect::Postgres::control_tables(),
            SqlDialect::MySql => dialect::MySql::control_tables(),
        };
        self.drop_schema(to);
        self.create_schema(to, &format!("{TABLES} {control}"));
        self.copy_rows(&job.name, to);
    }

    fn copy_rows(&self, from: &str, to: &str) {
        // At its default level, InnoDB would wait for the locks of a held job.
        let begin = match self.dialect {
            SqlDialect::Postgres => "BEGIN",
            SqlDialect::MySql => "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; BEGIN",
        };
        let copies =
            TABLE_NAMES.map(|table| format!("DELETE FROM {table}; INSERT INTO {table} SELECT * FROM {from}.{table};"));
        self.server.sql(to, &format!("{begin}; {} COMMIT", copies.concat()));
    }
}

impl Destination for Bank {
    fn connector(&self) -> Connector {
        Connector::Sqlx(
            self.pooler.as_ref().map_or_else(|| self.server.url_template(), |pooler| pooler.url_as("SCHEMA")),
            self.dialect,
            std::env::var("TEST_SQL_DRIVER").unwrap_or("sqlx".to_owned()),
        )
    }

    fn steps(&self) -> &[&str] {
        &["out.Debited"]
    }

    fn decides(&self) -> bool {
        true
    }

    fn joins_letters(&self) -> bool {
        true
    }

    fn create(&self, job: &JobSpec) {
        let ids: Vec<_> = (0..ACCOUNTS).map(|id| format!("({id})")).collect();
        self.create_schema(&job.name, &format!("{TABLES} INSERT INTO accounts (id) VALUES {}", ids.join(", ")));
        self.deposits.lock().unwrap().schema = Some(job.name.clone());
        wait_for("the other session's first deposit", || {
            (self.server.sql(&job.name, "SELECT sum(deposits) FROM accounts") != "0").then_some(())
        });
    }

    fn read(&self, job: &JobSpec, part: &str) -> Vec<Row> {
        let text = self.server.sql(&job.name, &format!("SELECT n, value FROM {part}_rows ORDER BY seq"));
        let columns = text.lines().map(|line| line.split_once('|').unwrap());
        let rows: Vec<_> =
            columns.map(|(n, value)| Row { n: n.parse().unwrap(), value: value.parse().unwrap() }).collect();
        if part == OUT {
            self.check_balances(job, &rows);
        }
        rows
    }

    /// Spooled records share their table with a job's large state.
    fn leftovers(&self, job: &JobSpec) -> Vec<String> {
        let names = self.server.sql(&job.name, "SELECT name FROM ratified_sqlx_state");
        names.lines().filter(|name| name.starts_with("spool.")).map(str::to_owned).collect()
    }

    fn backs_up_staged_data(&self) -> bool {
        false
    }

    fn back_up(&mut self, job: &JobSpec) {
        self.clone_schema(job, &format!("{}_backup", job.name));
    }

    /// The crash ends the job's sessions, as a failover does.
    fn restore(&mut self, job: &JobSpec) {
        self.crash(&mut || {});
        self.copy_rows(&format!("{}_backup", job.name), &job.name);
    }

    /// The control tables go too. On MySQL, the sink cannot detect that only its table was recreated.
    fn recreate(&mut self, job: &JobSpec) {
        self.drop_schema(&job.name);
        self.create(job);
    }

    fn wrong_copies(&mut self, job: &JobSpec) -> Vec<WrongCopy> {
        let clone = aliased(job, "clone");
        self.clone_schema(job, clone.alias.as_ref().unwrap());
        let empty = aliased(job, "empty");
        self.create_schema(empty.alias.as_ref().unwrap(), "SELECT 1");
        vec![("a clone", clone), ("missing tables", empty)]
    }

    fn crash(&mut self, meanwhile: &mut dyn FnMut()) {
        self.server.crash(meanwhile);
        tally::fault(if self.dialect == SqlDialect::Postgres { "SIGKILL PostgreSQL" } else { "SIGKILL MariaDB" });
    }
}

/// Runs each test, a function of the calling module that takes a `Harness<Bank>`, on both servers.
macro_rules! on_both_servers {
    ($($test:ident),* $(,)?) => {
        $crate::sqlx::on_both_servers!(@server postgres, Postgres, $($test)*);
        $crate::sqlx::on_both_servers!(@server mariadb, MySql, $($test)*);
    };
    (@server $module:ident, $dialect:ident, $($test:ident)*) => {
        mod $module {
            $(#[test]
            fn $test() -> $crate::case::Checked {
                super::$test($crate::sqlx::Bank::start(ratified_crash::job::SqlDialect::$dialect))
            })*
        }
    };
}

pub(crate) use on_both_servers;

on_both_servers!(
    an_engine_and_an_own_loop_survive_kills,
    a_frozen_job_neither_blocks_its_successor_nor_commits,
    dead_letters_join_a_commit_or_are_staged,
    slow_jobs_with_staged_letters_survive_kills,
    slow_jobs_survive_kills_everywhere,
    slow_direct_commits_survive_kills_of_the_coordinator_and_lost_responses,
    slow_jobs_survive_kills_of_the_server,
    slow_jobs_survive_random_kills_and_deadlocks,
    slow_a_frozen_engine_neither_blocks_its_successor_nor_commits,
    slow_a_job_survives_changes,
    slow_wrong_copies_fence_nobody,
);

fn an_engine_and_an_own_loop_survive_kills(mut harness: Harness<Bank>) -> Checked {
    harness.kill_each(&[Api::Engine, Api::Loop])
}

/// At each of these points, the job holds the locks of accounts.
fn a_frozen_job_neither_blocks_its_successor_nor_commits(mut harness: Harness<Bank>) -> Checked {
    let mut case = harness.case(Api::Named);
    for point in ["out.Debited", "prepared"] {
        let start = Instant::now();
        case.inject_at(point, 2, Fault::Zombie)?;
        case.require(start.elapsed() < TAKEOVER_TIMEOUT, || format!("the takeover took {:?}", start.elapsed()))?;
    }
    case.verify()
}

fn dead_letters_join_a_commit_or_are_staged(mut harness: Harness<Bank>) -> Checked {
    harness.joins_and_stages_letters()
}

fn slow_jobs_with_staged_letters_survive_kills(mut harness: Harness<Bank>) -> Checked {
    harness.kill_with_staged_letters()
}

fn slow_jobs_survive_kills_everywhere(mut harness: Harness<Bank>) -> Checked {
    harness.kill_everywhere(Api::Named)?;
    harness.kill_everywhere(Api::Engine)?;
    harness.kill_each(&[Api::Half])?;
    harness.kill_composite()
}

fn slow_direct_commits_survive_kills_of_the_coordinator_and_lost_responses(mut harness: Harness<Bank>) -> Checked {
    harness.strike_direct_steps(&[Fault::KillCoordinator, Fault::KillJobAndCoordinator, Fault::Zombie])?;
    harness.lose_direct_commits()?;
    harness.catches_presumed_outcomes();
    Ok(())
}

fn slow_jobs_survive_kills_of_the_server(mut harness: Harness<Bank>) -> Checked {
    harness.strike_direct_steps(&[Fault::KillServer(0), Fault::KillJobAndServer(0)])?;
    harness.case(Api::Engine).strike_at_steps(Fault::KillServer(0))?.verify()
}

fn slow_jobs_survive_random_kills_and_deadlocks(mut harness: Harness<Bank>) -> Checked {
    harness.destination.deposits.lock().unwrap().can_deadlock = true;
    for (api, seed) in [(Api::Named, 800), (Api::Stateful, 810), (Api::Loop, 820), (Api::Engine, 830)] {
        harness.case(api).strike_at_random(&[Fault::KillJob], 10, seed)?.verify()?;
    }
    Ok(())
}

fn slow_a_frozen_engine_neither_blocks_its_successor_nor_commits(mut harness: Harness<Bank>) -> Checked {
    harness.case(Api::Engine).strike_at_steps(Fault::Zombie)?.verify()
}

fn slow_a_job_survives_changes(mut harness: Harness<Bank>) -> Checked {
    harness.survives_changes()
}

fn slow_wrong_copies_fence_nobody(harness: Harness<Bank>) -> Checked {
    harness.survives_wrong_copies()
}
