//! A composite passes the testkit with each combination of members.

use std::{
    collections::BinaryHeap,
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use async_trait::async_trait;
use ratified_runtime::{
    composite::Composite,
    testkit::{
        BEHAVIOURS, CANCELLATION_CHECKS, HarnessError, KILL_CHECKS, KillHarness, Medium, MemorySink, SinkHarness,
        run_all, run_cancellations, run_kills, run_optional_methods,
    },
};
use tempfile::TempDir;

use crate::{
    sink::{FileSink, read_target},
    spi::{FileSinkTuning as _, FileStep},
};

/// The members of the composite under test.
enum Members {
    /// Everything goes to two directories.
    TwoFiles,
    /// Everything goes to memory and to a directory.
    MemoryAndFile,
    /// Each record goes to one of two directories.
    Split,
}

struct Place {
    dir: PathBuf,
    /// Absent in a child process.
    _owner: Option<TempDir>,
    /// The second directory's disk is full.
    full: Arc<AtomicBool>,
    memory: MemorySink<u64>,
}

impl Place {
    fn root(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    fn file(&self, name: &str) -> Result<FileSink<u64>, HarnessError> {
        let full = (name == "second").then(|| self.full.clone());
        let on_step = move |step: &FileStep<'_>| match (step, &full) {
            (FileStep::Write { .. }, Some(full)) if full.load(Ordering::SeqCst) => {
                Err(io::ErrorKind::StorageFull.into())
            }
            _ => Ok(()),
        };
        Ok(FileSink::json_lines(self.root(name), "numbers".parse()?).buffer_bytes(100).on_step(on_step).build()?)
    }
}

fn read(root: &Path) -> Result<Vec<u64>, HarnessError> {
    let text = String::from_utf8(read_target(root, &"numbers".parse()?)?)?;
    Ok(text.lines().map(str::parse).collect::<Result<_, _>>()?)
}

fn all(number: &u64, out: &mut Vec<u64>) {
    out.push(*number);
}

#[async_trait]
impl SinkHarness for Members {
    type Sink = Composite<u64>;
    type Location = Place;

    async fn fresh(&self) -> Result<Place, HarnessError> {
        let dir = TempDir::new()?;
        Ok(Place { dir: dir.path().to_owned(), _owner: Some(dir), full: Arc::default(), memory: MemorySink::new() })
    }

    async fn instance(&self, at: &Place) -> Result<Composite<u64>, HarnessError> {
        let builder = Composite::builder();
        let builder = match self {
            Self::TwoFiles => builder.member("first", at.file("first")?, all),
            Self::MemoryAndFile => builder.member("memory", at.memory.clone(), all),
            Self::Split => {
                let high = |n: &u64, out: &mut Vec<u64>| out.extend(Some(*n).filter(|n| *n >= 1000));
                let low = |n: &u64, out: &mut Vec<u64>| out.extend(Some(*n).filter(|n| *n < 1000));
                return Ok(builder
                    .member("low", at.file("low")?, low)
                    .member("high", at.file("second")?, high)
                    .build()?);
            }
        };
        Ok(builder.member("second", at.file("second")?, all).build()?)
    }

    fn record(&self, number: u64) -> u64 {
        number
    }

    async fn visible(&self, at: &Place) -> Result<Vec<u64>, HarnessError> {
        let second = read(&at.root("second"))?;
        let first = match self {
            Self::TwoFiles => read(&at.root("first"))?,
            Self::MemoryAndFile => at.memory.visible(),
            Self::Split => return Ok([read(&at.root("low"))?, second].concat()),
        };
        // Each member may return the records of two clients in a different order.
        let sorted = |numbers: &[u64]| numbers.iter().copied().collect::<BinaryHeap<_>>().into_sorted_vec();
        let is_same = first == second || (matches!(self, Self::MemoryAndFile) && sorted(&first) == sorted(&second));
        if is_same { Ok(second) } else { Err(format!("{first:?} in one, {second:?} in the other").into()) }
    }

    async fn break_medium(&self, at: &Place) -> Result<Medium, HarnessError> {
        at.full.store(true, Ordering::SeqCst);
        // A small number goes to the directory that still works.
        Ok(if matches!(self, Self::Split) { Medium::Unbreakable } else { Medium::Broken })
    }

    fn large_records(&self) -> u64 {
        2000
    }
}

#[async_trait]
impl KillHarness for Members {
    type Address = PathBuf;

    fn address(&self, at: &Place) -> PathBuf {
        at.dir.clone()
    }

    async fn instance_at(&self, dir: PathBuf) -> Result<Composite<u64>, HarnessError> {
        self.instance(&Place { dir, _owner: None, full: Arc::default(), memory: MemorySink::new() }).await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_composite_survives_kills_and_cancellations() {
    let kills = run_kills(&Members::TwoFiles).await;
    assert_eq!(kills.held, KILL_CHECKS, "{kills}");
    let cancellations = run_cancellations(&Members::TwoFiles).await;
    assert_eq!(cancellations.held, CANCELLATION_CHECKS, "{cancellations}");
    run_optional_methods(&Members::TwoFiles).await.assert();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_composite_of_two_directories_passes_the_testkit() {
    let report = run_all(&Members::TwoFiles).await;
    report.assert();
    assert_eq!(report.held, BEHAVIOURS);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_composite_of_memory_and_a_directory_passes_the_testkit() {
    let report = run_all(&Members::MemoryAndFile).await;
    report.assert();
    assert_eq!(report.held, BEHAVIOURS);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_composite_that_splits_its_records_passes_the_testkit() {
    let report = run_all(&Members::Split).await;
    report.assert();
    assert_eq!(report.skipped, ["write_error_surfaces_at_pre_commit"]);
}
