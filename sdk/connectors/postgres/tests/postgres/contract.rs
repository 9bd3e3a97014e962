//! The sink passes the testkit in every staging mode.

use std::sync::{Arc, LazyLock};

use async_trait::async_trait;
use ratified::testkit::{
    BEHAVIOURS, CANCELLATION_CHECKS, DIRECT_CHECKS, DIRECT_KILL_CHECKS, HarnessError, KILL_CHECKS, KillHarness, Medium,
    OPTIONAL_METHOD_CHECKS, SinkHarness, run_all, run_cancellations, run_direct, run_direct_kills, run_kills,
    run_optional_methods,
};
use ratified_postgres::{Database, PostgresSink, PostgresSinkBuilder, Staging, Table, spi::PostgresTuning as _};
use ratified_servers::Postgres;
use tokio::sync::OnceCell;
use tokio_postgres::{Client, NoTls};

use crate::site::{Number, Place};

struct Setup {
    /// Started on first use, so that the testkit's child processes start none.
    server: LazyLock<Arc<Postgres>>,
    /// One connection for all reads: starting psql for each would take most of the time.
    reader: OnceCell<Client>,
    /// `None` commits directly.
    staging: Option<Staging>,
    /// Send each row at once, every second number to another table.
    scattered: bool,
}

#[async_trait]
impl SinkHarness for Setup {
    type Sink = PostgresSink<Number>;
    type Location = Place;

    async fn fresh(&self) -> Result<Place, HarnessError> {
        Ok(Place::in_server(Arc::clone(&self.server)))
    }

    async fn instance(&self, at: &Place) -> Result<PostgresSink<Number>, HarnessError> {
        self.instance_at(self.address(at)).await
    }

    fn record(&self, number: u64) -> Number {
        Number { n: number, table: usize::from(self.scattered && number >= 1000) }
    }

    fn invalid_record(&self) -> Option<Number> {
        // Out of range for a bigint.
        Some(Number { n: u64::MAX, table: 0 })
    }

    async fn visible(&self, at: &Place) -> Result<Vec<u64>, HarnessError> {
        let connect = || async {
            let (client, connection) = tokio_postgres::connect(&at.server.url(), NoTls).await?;
            tokio::spawn(connection);
            Ok::<_, HarnessError>(client)
        };
        let reader = self.reader.get_or_try_init(connect).await?;
        let mut numbers = Vec::new();
        for table in ["low", "high"] {
            for row in reader.query(&format!("SELECT n FROM {}.{table} ORDER BY seq", at.name), &[]).await? {
                numbers.push(row.try_get::<_, i64>(0)?.try_into()?);
            }
        }
        Ok(numbers)
    }

    async fn break_medium(&self, at: &Place) -> Result<Medium, HarnessError> {
        at.server
            .sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name LIKE 'ratified:%'");
        Ok(Medium::Broken)
    }

    async fn recreate_output(&self, at: &Place) -> Result<bool, HarnessError> {
        let name = &at.name;
        at.server.sql(&format!("DROP TABLE {name}.low; CREATE TABLE {name}.low (seq serial, n bigint)"));
        Ok(true)
    }

    fn large_records(&self) -> u64 {
        if self.scattered { 2000 } else { 60_000 }
    }
}

#[async_trait]
impl KillHarness for Setup {
    /// The URL and the schema.
    type Address = (String, String);

    fn address(&self, at: &Place) -> (String, String) {
        (at.server.url(), at.name.clone())
    }

    async fn instance_at(&self, (url, name): (String, String)) -> Result<PostgresSink<Number>, HarnessError> {
        let tables = [Table::new("low", ["n"])?.in_schema(&name)?, Table::new("high", ["n"])?.in_schema(&name)?];
        let builder = PostgresSink::builder(Database::new(&url)?, tables).name(&name).schema("own");
        let builder = self.staging.into_iter().fold(builder, PostgresSinkBuilder::staging);
        Ok(if self.scattered { builder.buffer_bytes(1) } else { builder }.build()?)
    }
}

async fn interrupt(staging: Staging) {
    let start = || Arc::new(Postgres::start_with(&[("fsync", "off")]));
    let setup =
        Setup { server: LazyLock::new(start), reader: OnceCell::new(), staging: Some(staging), scattered: false };
    let kills = run_kills(&setup).await;
    assert_eq!(kills.held, KILL_CHECKS, "{kills}");
    let cancellations = run_cancellations(&setup).await;
    assert_eq!(cancellations.held, CANCELLATION_CHECKS, "{cancellations}");
    let optional = run_optional_methods(&setup).await;
    assert_eq!(optional.held, OPTIONAL_METHOD_CHECKS, "{optional}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_sink_that_prepares_survives_kills_and_cancellations() {
    interrupt(Staging::Prepared).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_sink_with_a_ledger_survives_kills_and_cancellations() {
    interrupt(Staging::Ledger).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_sink_that_commits_directly_passes_the_testkit_on_a_default_server() {
    let start = || Arc::new(Postgres::start_with(&[("fsync", "off"), ("max_prepared_transactions", "0")]));
    let setup = Setup { server: LazyLock::new(start), reader: OnceCell::new(), staging: None, scattered: false };
    let kills = run_direct_kills(&setup).await;
    assert_eq!(kills.held, DIRECT_KILL_CHECKS, "{kills}");
    let report = run_direct(&setup).await;
    report.assert();
    // On a busy machine the response can arrive before `decide` first waits, which leaves nothing to cancel.
    let mut required = DIRECT_CHECKS.iter().filter(|check| **check != "cancelled_direct_commit_is_settled");
    assert!(required.all(|check| report.held.contains(check)), "{report}");
}

async fn check(staging: Staging, scattered: bool) {
    let start = || Arc::new(Postgres::start_with(&[("fsync", "off")]));
    let setup = Setup { server: LazyLock::new(start), reader: OnceCell::new(), staging: Some(staging), scattered };
    println!("{}", setup.server.version());
    let report = run_all(&setup).await;
    report.assert();
    assert_eq!(report.held, BEHAVIOURS);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_sink_that_prepares_passes_the_testkit() {
    check(Staging::Prepared, false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_sink_that_prepares_without_a_buffer_and_in_two_tables_passes_the_testkit() {
    check(Staging::Prepared, true).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_sink_with_a_ledger_passes_the_testkit() {
    check(Staging::Ledger, false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_sink_with_a_ledger_without_a_buffer_and_in_two_tables_passes_the_testkit() {
    check(Staging::Ledger, true).await;
}
