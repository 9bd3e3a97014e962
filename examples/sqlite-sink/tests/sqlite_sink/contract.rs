use std::path::PathBuf;

use async_trait::async_trait;
use ratified::{
    author::direct::{Direct, Spool},
    testkit::{HarnessError, KillHarness, SinkHarness, run_every_mode},
};
use rusqlite::Connection;
use sqlite_sink::SqliteSink;
use tempfile::TempDir;

struct Harness;

#[async_trait]
impl SinkHarness for Harness {
    type Sink = Direct<SqliteSink<i64>>;
    type Location = TempDir;

    // Creates an empty destination, with markers of its own.
    async fn fresh(&self) -> Result<TempDir, HarnessError> {
        let dir = tempfile::tempdir()?;
        Connection::open(dir.path().join("test.db"))?.execute_batch("CREATE TABLE numbers (n CHECK (n >= 0))")?;
        Ok(dir)
    }

    async fn instance(&self, at: &TempDir) -> Result<Self::Sink, HarnessError> {
        self.instance_at(self.address(at)).await
    }

    fn record(&self, number: u64) -> i64 {
        number.cast_signed()
    }

    fn invalid_record(&self) -> Option<i64> {
        Some(-1)
    }

    // Does what an operator does to start over: the table goes, and the markers stay.
    async fn recreate_output(&self, at: &TempDir) -> Result<bool, HarnessError> {
        Connection::open(at.path().join("test.db"))?.execute_batch("DROP TABLE numbers; CREATE TABLE numbers (n)")?;
        Ok(true)
    }

    // Reads as a consumer would: in the order of insertion, and with duplicates.
    async fn visible(&self, at: &TempDir) -> Result<Vec<u64>, HarnessError> {
        let db = Connection::open(at.path().join("test.db"))?;
        let mut select = db.prepare("SELECT n FROM numbers ORDER BY rowid")?;
        Ok(select.query_map([], |row| row.get(0).map(i64::cast_unsigned))?.collect::<Result<_, _>>()?)
    }
}

#[async_trait]
impl KillHarness for Harness {
    type Address = PathBuf; // Anything serializable that lets a child process find the destination.

    fn address(&self, at: &TempDir) -> PathBuf {
        at.path().to_owned()
    }

    async fn instance_at(&self, dir: PathBuf) -> Result<Self::Sink, HarnessError> {
        let sink = SqliteSink::open(dir.join("test.db"), "numbers", |n: &i64| vec![(*n).into()])?;
        Ok(Direct::new(sink).write_ahead(Spool::directory(dir.join("spool"))))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_sink_is_exactly_once() {
    let report = run_every_mode(&Harness).await;
    println!("{report}");
    report.assert();
}
