//! Runs the testkit on a sink of numbers, with a simulated disk that a test can fill.

use std::{
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use async_trait::async_trait;
use ratified::{
    TwoPhaseSink,
    testkit::{
        BEHAVIOURS, CANCELLATION_CHECKS, HarnessError, KILL_CHECKS, KillHarness, Medium, SinkHarness, run_all,
        run_cancellations, run_kills, run_optional_methods,
    },
};
use tempfile::TempDir;

/// An isolated location for one sink: a directory, or a number from which the sink derives a name.
pub(crate) struct Place {
    pub(crate) dir: Directory,
    pub(crate) number: u64,
    pub(crate) server: Option<SocketAddr>,
    broken: Arc<AtomicBool>,
}

/// A directory that the test's process owns and its children borrow.
pub(crate) enum Directory {
    Owned(TempDir),
    Borrowed(PathBuf),
}

impl Directory {
    pub(crate) fn path(&self) -> &Path {
        match self {
            Self::Owned(dir) => dir.path(),
            Self::Borrowed(path) => path,
        }
    }
}

/// Simulates a full disk. The sink under test calls `check` before it writes.
#[derive(Clone)]
pub(crate) struct DiskSpace(Arc<AtomicBool>);

impl DiskSpace {
    pub(crate) fn check(&self) -> io::Result<()> {
        if self.0.load(Ordering::SeqCst) { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }
}

/// Creates the sink under test and reads its output.
#[async_trait]
pub(crate) trait Setup: Send + Sync {
    type Sink: TwoPhaseSink<Record = u64>;

    fn sink(&self, at: &Place, disk_space: DiskSpace) -> Self::Sink;

    /// Returns the published output, one number per line.
    async fn visible(&self, at: &Place) -> Result<String, HarnessError>;

    /// The address of the sink's server. Child processes never call this, so it may start the server.
    fn server(&self) -> Option<SocketAddr> {
        None
    }

    /// Returns a number of records that exceeds the sink's buffers.
    fn large_records(&self) -> u64 {
        2000
    }
}

struct Numbers<S>(S);

#[async_trait]
impl<S: Setup> SinkHarness for Numbers<S> {
    type Sink = S::Sink;
    type Location = Place;

    async fn fresh(&self) -> Result<Place, HarnessError> {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let dir = Directory::Owned(TempDir::new()?);
        let number = NEXT.fetch_add(1, Ordering::SeqCst);
        Ok(Place { dir, number, server: self.0.server(), broken: Arc::default() })
    }

    async fn instance(&self, at: &Place) -> Result<S::Sink, HarnessError> {
        Ok(self.0.sink(at, DiskSpace(at.broken.clone())))
    }

    fn record(&self, number: u64) -> u64 {
        number
    }

    async fn visible(&self, at: &Place) -> Result<Vec<u64>, HarnessError> {
        self.0.visible(at).await?.lines().map(|line| Ok(line.parse()?)).collect()
    }

    async fn break_medium(&self, at: &Place) -> Result<Medium, HarnessError> {
        at.broken.store(true, Ordering::SeqCst);
        Ok(Medium::Broken)
    }

    fn large_records(&self) -> u64 {
        self.0.large_records()
    }
}

#[async_trait]
impl<S: Setup> KillHarness for Numbers<S> {
    type Address = (PathBuf, u64, Option<SocketAddr>);

    fn address(&self, at: &Place) -> Self::Address {
        (at.dir.path().to_owned(), at.number, at.server)
    }

    async fn instance_at(&self, (path, number, server): Self::Address) -> Result<S::Sink, HarnessError> {
        self.instance(&Place { dir: Directory::Borrowed(path), number, server, broken: Arc::default() }).await
    }
}

/// The sink survives every kill and cancellation, and its optional methods are correct.
pub(crate) async fn survives_interruptions(setup: impl Setup) {
    let harness = Numbers(setup);
    let kills = run_kills(&harness).await;
    assert_eq!(kills.held, KILL_CHECKS, "{kills}");
    let cancellations = run_cancellations(&harness).await;
    assert_eq!(cancellations.held, CANCELLATION_CHECKS, "{cancellations}");
    run_optional_methods(&harness).await.assert();
}

/// Asserts that the sink passes every check of the testkit and skips none.
pub(crate) async fn passes_the_testkit(setup: impl Setup) {
    let report = run_all(&Numbers(setup)).await;
    report.assert();
    assert_eq!(report.held, BEHAVIOURS);
}
