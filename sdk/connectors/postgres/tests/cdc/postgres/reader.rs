//! A source database, and a consumer that checkpoints at every boundary.

use std::time::{Duration, Instant};

use ratified::{
    Cause,
    job::{Read, Source, decode_position, encode_position},
};
use ratified_postgres::{
    Database,
    cdc::{CdcSource, Change},
    spi::CdcPosition,
};
use ratified_servers::Postgres;

pub(super) const TABLE: &str = "CREATE TABLE t (id int PRIMARY KEY, v text); CREATE PUBLICATION p FOR TABLE t;";
pub(super) const BATCH: usize = 100;
/// Too large and too random to stay in its row.
pub(super) const LARGE: &str = "(SELECT string_agg(md5(n::text), '') FROM generate_series(1, 500) AS n)";

pub(super) fn server(sql: &str) -> Postgres {
    let server = Postgres::start_with(&[("wal_level", "logical"), ("fsync", "off"), ("autovacuum", "off")]);
    server.sql(sql);
    server
}

pub(super) fn source_at(url: &str) -> CdcSource {
    CdcSource::new(&Database::new(url).unwrap(), "p", "s").unwrap()
}

pub(super) fn source(server: &Postgres) -> CdcSource {
    source_at(&server.url())
}

pub(super) fn with_short_timeout(server: &Postgres) -> CdcSource {
    CdcSource::new(&Database::new(&server.url()).unwrap().timeout(Duration::from_secs(5)).unwrap(), "p", "s").unwrap()
}

pub(super) async fn until(mut is_met: impl AsyncFnMut() -> bool) {
    let started = Instant::now();
    while !is_met().await {
        assert!(started.elapsed() < Duration::from_secs(120), "the condition was never met");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

pub(super) async fn released(server: &Postgres) {
    until(async || server.sql("SELECT count(*) FROM pg_replication_slots WHERE active") == "0").await;
}

pub(super) fn token(error: &str) -> &str {
    error.split_once("accept(\"").unwrap_or_else(|| panic!("no token: {error}")).1.split('"').next().unwrap()
}

#[derive(Default, Clone)]
pub(super) struct Reader {
    pub(super) position: Option<CdcPosition>,
    pub(super) committed: Vec<Change>,
    pub(super) open: Vec<Change>,
}

impl Reader {
    pub(super) async fn after_snapshot(server: &Postgres) -> Self {
        let mut reader = Self::default();
        reader.run(source(server)).await.unwrap();
        reader
    }

    pub(super) async fn resume(&mut self, source: &mut CdcSource) -> Result<(), Cause> {
        self.open.clear();
        source.seek(self.position.as_ref()).await?;
        match &self.position {
            Some(position) => source.acknowledge(position).await,
            None => Ok(()),
        }
    }

    /// Reads once, and returns whether the input has ended.
    pub(super) async fn step(&mut self, source: &mut CdcSource) -> Result<bool, Cause> {
        let read = source.read(BATCH).await?;
        if let Read::Records(changes) = &read {
            assert!(changes.len() <= BATCH);
            self.open.extend_from_slice(changes);
        }
        if source.at_boundary() {
            self.committed.append(&mut self.open);
            self.position = Some(decode_position(&encode_position(&source.position()).unwrap()).unwrap());
            source.acknowledge(&source.position()).await?;
        }
        Ok(read == Read::End)
    }

    pub(super) async fn finish(&mut self, source: &mut CdcSource) -> Result<(), Cause> {
        let mut result = Ok(false);
        until(async || {
            result = self.step(source).await;
            !matches!(result, Ok(false))
        })
        .await;
        result.map(drop)
    }

    pub(super) async fn run(&mut self, source: CdcSource) -> Result<(), Cause> {
        let mut source = source.until_caught_up(true);
        self.resume(&mut source).await?;
        self.finish(&mut source).await
    }

    /// Expects a permanent error with this text.
    pub(super) async fn fails(&mut self, source: CdcSource, text: &str) -> String {
        let error = self.run(source).await.err().unwrap_or_else(|| panic!("no error with {text:?}"));
        assert!(!error.is_temporary() && error.to_string().contains(text), "expected {text:?}: {error}");
        error.to_string()
    }

    pub(super) fn ids(&self) -> Vec<i64> {
        let rows = self.committed.iter().filter_map(Change::after);
        rows.map(|row| row.deserialize::<serde_json::Value>().unwrap()["id"].as_i64().unwrap()).collect()
    }
}
