//! Resumes jobs and coordinators that earlier releases left interrupted. See `README.md` in this package.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "test harness: a failure here is a failed test"
)]

mod cdc;
mod etcd;
mod iceberg;
mod input;
mod job;
mod postgres;
mod process;
mod records;
mod rolling;
mod s3;
mod scenario;
mod server;

use std::path::{Path, PathBuf};

pub use self::{rolling::rolling_upgrade, scenario::Scenario};

/// An earlier release.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Release {
    /// Commit 8c024a7.
    First,
    /// Commit 35a2bae.
    Second,
    /// Commit 6a97d1f, version 0.2.0.
    Third,
}

impl Release {
    /// Every earlier release, oldest first.
    pub const ALL: [Self; 3] = [Self::First, Self::Second, Self::Third];

    /// The release's commit.
    pub fn commit(self) -> &'static str {
        match self {
            Self::First => "8c024a7",
            Self::Second => "35a2bae",
            Self::Third => "6a97d1f",
        }
    }

    /// The backends that the release supports.
    pub fn backends(self) -> &'static [Backend] {
        use Backend::{Cdc, Delta, Etcd, Iceberg, Kafka, Local, Nats, Postgres, S3};
        match self {
            Self::First => &[Local, Postgres, S3],
            Self::Second => &[Local, Postgres, S3, Kafka, Nats, Etcd],
            Self::Third => &[Local, Postgres, S3, Kafka, Nats, Etcd, Cdc, Delta, Iceberg],
        }
    }

    /// The path of the release's fixture for a backend.
    pub fn fixture(self, backend: Backend) -> PathBuf {
        // Only xz removes the repetition between the catalogs of two databases.
        let compression = if backend == Backend::Cdc { "xz" } else { "gz" };
        let name = format!("fixtures/{}/{backend:?}.tar.{compression}", self.commit()).to_lowercase();
        Path::new(env!("CARGO_MANIFEST_DIR")).join(name)
    }

    /// The cases of `compat-job` that run on a backend.
    fn cases(self, backend: Backend) -> Vec<&'static str> {
        let since: [&[&str]; 3] = match backend {
            Backend::Local => [
                &["files", "objects", "composite", "engine", "participant"],
                &["topic"],
                &[
                    "named-files",
                    "named-composite",
                    "named-embedded",
                    "named-partitioned-files",
                    "named-partitioned-objects",
                    "named-small-state",
                    "named-large-state",
                    "named-directory",
                    "named-topic",
                ],
            ],
            Backend::Postgres => [&["prepared", "ledger"], &["half"], &["named-prepared", "named-ledger"]],
            Backend::S3 => [&["s3"], &[], &["named-s3"]],
            Backend::Kafka => [&[], &["kafka", "spool"], &["named-kafka", "named-group"]],
            Backend::Nats => [&[], &["nats"], &["named-nats"]],
            Backend::Etcd => [&[], &["files", "engine"], &["named-files"]],
            Backend::Cdc => [&[], &[], &["named-changes", "named-mirror"]],
            Backend::Delta => [&[], &[], &["named-delta"]],
            Backend::Iceberg => [&[], &[], &["named-iceberg"]],
        };
        since[..=self as usize].concat()
    }
}

/// The API through which jobs resume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Api {
    /// The API that started each job.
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
    /// An S3 server as sink.
    S3,
    /// Kafka as source and sink.
    Kafka,
    /// Topics in NATS as source and sink.
    Nats,
    /// etcd as the coordinator's store.
    Etcd,
    /// PostgreSQL as the source of change capture and as its mirror.
    Cdc,
    /// No server: Delta tables in local directories.
    Delta,
    /// An Iceberg REST catalog as sink.
    Iceberg,
}

/// The executables of one run.
#[derive(Debug, Clone)]
pub struct Programs {
    /// The coordinator.
    pub ratifyd: PathBuf,
    /// `compat-job`.
    pub job: PathBuf,
}

impl Programs {
    /// The executables in a directory.
    pub fn in_dir(dir: &Path) -> Self {
        let find = |name| dir.join(name).canonicalize().unwrap_or_else(|e| panic!("{name} in {}: {e}", dir.display()));
        Self { ratifyd: find("ratifyd"), job: find("compat-job") }
    }
}
