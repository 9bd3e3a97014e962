//! Resumes jobs and coordinators that earlier releases left interrupted. See `README.md` in this package.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "test harness: a failure here is a failed test"
)]

mod avro;
mod cases;
mod cdc;
mod client;
mod etcd;
mod iceberg;
mod ingest;
mod input;
mod interrupt;
mod job;
mod mariadb;
mod migration;
mod postgres;
mod process;
mod pulsar;
mod python;
mod records;
mod rolling;
mod s3;
mod scenario;
mod server;
mod takeover;

use std::path::{Path, PathBuf};

pub use self::{migration::migrate, rolling::rolling_upgrade, scenario::Scenario};

/// An earlier release.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Release {
    /// Commit 8c024a7.
    First,
    /// Commit 35a2bae.
    Second,
    /// Commit 6a97d1f, version 0.2.0.
    Third,
    /// Commit e223ad2, version 0.3.0.
    Fourth,
    /// Commit f88eb99, version 0.4.0.
    Fifth,
    /// Commit fc7afd28, version 0.5.0.
    Sixth,
    /// Commit 38e495b8, version 0.6.0.
    Seventh,
    /// Commit ad0744ae, version 0.7.0.
    Eighth,
    /// Commit 97c6e4c1, version 0.8.0.
    Ninth,
}

impl Release {
    /// Every earlier release, oldest first.
    pub const ALL: [Self; 9] = [
        Self::First,
        Self::Second,
        Self::Third,
        Self::Fourth,
        Self::Fifth,
        Self::Sixth,
        Self::Seventh,
        Self::Eighth,
        Self::Ninth,
    ];

    /// The release's commit.
    pub fn commit(self) -> &'static str {
        match self {
            Self::First => "8c024a7",
            Self::Second => "35a2bae",
            Self::Third => "6a97d1f",
            Self::Fourth => "e223ad2",
            Self::Fifth => "f88eb99",
            Self::Sixth => "fc7afd28",
            Self::Seventh => "38e495b8",
            Self::Eighth => "ad0744ae",
            Self::Ninth => "97c6e4c1",
        }
    }

    /// The backends for which the release has a fixture.
    pub fn backends(self) -> &'static [Backend] {
        use Backend::{
            Cdc, Commands, Delta, Etcd, Iceberg, Kafka, Local, MariaDb, Nats, Parquet, Postgres, PostgresStore, Pulsar,
            S3, Sqlite,
        };
        match self {
            Self::First => &[Local, Postgres, S3],
            Self::Second => &[Local, Postgres, S3, Kafka, Nats, Etcd],
            Self::Third => &[Local, Postgres, S3, Kafka, Nats, Etcd, Cdc, Delta, Iceberg],
            Self::Fourth => {
                &[Local, Postgres, S3, Kafka, Nats, Etcd, Cdc, Delta, Iceberg, Pulsar, Sqlite, Parquet, Commands]
            }
            Self::Fifth => &[Local, Postgres, PostgresStore, S3, Kafka, Cdc, Delta, Pulsar, Sqlite, Parquet, Commands],
            Self::Sixth => &[Local, Postgres, S3, Kafka, Iceberg, Parquet],
            Self::Seventh => &[Local, Postgres, S3, Pulsar],
            Self::Eighth => &[Local, Postgres, Kafka],
            Self::Ninth => &[Local, Postgres, Cdc, MariaDb, Sqlite, Commands],
        }
    }

    /// The path of the release's fixture for a backend.
    pub fn fixture(self, backend: Backend) -> PathBuf {
        // Only xz removes the repetition between the catalogs of two databases.
        let compression = if backend == Backend::Cdc { "xz" } else { "gz" };
        let name = format!("fixtures/{}/{backend:?}.tar.{compression}", self.commit()).to_lowercase();
        Path::new(env!("CARGO_MANIFEST_DIR")).join(name)
    }
}

/// The program with which jobs resume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Api {
    /// The case that started each job. The current code runs those of `Job::new` as `Job::named` without dead letters.
    Original,
    /// `Job::named` with a dead-letter sink, also for jobs that `Job::new` started.
    Named,
}

/// The server that a scenario needs besides the coordinator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Backend {
    /// No server: everything is in local files.
    Local,
    /// PostgreSQL as source and sink.
    Postgres,
    /// PostgreSQL as the coordinator's store.
    PostgresStore,
    /// MariaDB as sink.
    MariaDb,
    /// An S3 server as sink.
    S3,
    /// Kafka as source and sink.
    Kafka,
    /// Topics in NATS as source and sink.
    Nats,
    /// etcd as the coordinator's store.
    Etcd,
    /// PostgreSQL as the source of change capture, as its mirror, and as a sink that commits directly.
    Cdc,
    /// No server: Delta tables in local directories.
    Delta,
    /// An Iceberg REST catalog as sink.
    Iceberg,
    /// Pulsar as source and sink.
    Pulsar,
    /// No server: SQLite databases as direct sinks.
    Sqlite,
    /// No server: Parquet files as a source, and as the output of `ingest`.
    Parquet,
    /// No server: the records of job commands, backups and the dead-letter budget.
    Commands,
}

/// The executables of one run.
#[derive(Debug, Clone)]
pub struct Programs {
    /// The coordinator.
    pub ratifyd: PathBuf,
    /// `compat-job`. The same directory holds `ingest`.
    pub job: PathBuf,
}

impl Programs {
    /// The executables in a directory.
    pub fn in_dir(dir: &Path) -> Self {
        let find = |name| dir.join(name).canonicalize().unwrap_or_else(|e| panic!("{name} in {}: {e}", dir.display()));
        Self { ratifyd: find("ratifyd"), job: find("compat-job") }
    }
}
