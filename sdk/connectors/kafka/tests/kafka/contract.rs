//! Runs the testkit's checks on the sink: with rows staged in a topic, with rows staged in files, and with direct
//! commits.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use async_trait::async_trait;
use ratified::testkit::{BEHAVIOURS, DIRECT_CHECKS, HarnessError, Medium, SinkHarness, run_all, run_direct};
use ratified_kafka::{KafkaRecord, KafkaSink, Staging, spi::KafkaStep};
use tempfile::TempDir;

use crate::harness::{Cluster, Observer};

const BREAKING: &str = "write_error_surfaces_at_pre_commit";

struct Setup {
    cluster: Arc<Cluster>,
    observer: Observer,
    /// Whether rows are staged in files instead of a topic.
    in_files: bool,
    is_direct: bool,
    /// Set from the beginning of a Kafka transaction until its commit is requested.
    is_open: Arc<AtomicBool>,
    prefix: &'static str,
    /// The output topic of the current check.
    topic: std::sync::Mutex<Arc<str>>,
    is_broken: AtomicBool,
}

struct Place {
    topic: String,
    dir: TempDir,
}

#[async_trait]
impl SinkHarness for Setup {
    type Sink = KafkaSink;
    type Location = Place;

    async fn fresh(&self) -> Result<Place, HarnessError> {
        assert!(!self.is_broken.load(Ordering::SeqCst), "nothing can be staged after the last check");
        let topic = self.cluster.topic("numbers", 1, &[]);
        *self.topic.lock().unwrap() = topic.as_str().into();
        Ok(Place { topic, dir: TempDir::new()? })
    }

    async fn instance(&self, at: &Place) -> Result<KafkaSink, HarnessError> {
        let is_open = self.is_open.clone();
        let sink = self.cluster.sink(&at.topic).prefix(self.prefix).on_step(move |step| {
            if matches!(step, KafkaStep::Show | KafkaStep::End) {
                is_open.store(step == KafkaStep::Show, Ordering::SeqCst);
            }
        });
        Ok(if self.in_files { sink.staging(Staging::Directory(at.dir.path().to_owned())) } else { sink }.build()?)
    }

    fn record(&self, number: u64) -> KafkaRecord {
        KafkaRecord::new(self.topic.lock().unwrap().clone(), number.to_string())
    }

    async fn visible(&self, at: &Place) -> Result<Vec<u64>, HarnessError> {
        let is_open = self.is_direct && self.is_open.load(Ordering::SeqCst);
        let values = if is_open { self.observer.read_beside_open(&at.topic) } else { self.observer.read(&at.topic) };
        values.iter().map(|value| Ok(value.parse()?)).collect()
    }

    async fn break_medium(&self, _: &Place) -> Result<Medium, HarnessError> {
        if self.in_files {
            return Ok(Medium::Unbreakable);
        }
        self.is_broken.store(true, Ordering::SeqCst);
        self.cluster.delete_topic(&format!("{}.staging", self.prefix)).await;
        Ok(Medium::Broken)
    }

    fn large_records(&self) -> u64 {
        20_000
    }
}

fn setup(in_files: bool, prefix: &'static str) -> Setup {
    let cluster = Cluster::shared();
    let observer = Observer::new(&cluster.brokers);
    let topic = std::sync::Mutex::new("".into());
    Setup {
        cluster,
        observer,
        in_files,
        is_direct: false,
        is_open: Arc::default(),
        prefix,
        topic,
        is_broken: AtomicBool::new(false),
    }
}

/// The tests of the two kinds of staging run concurrently, so each has its own prefix.
async fn passes_the_testkit(in_files: bool, prefix: &'static str) {
    let setup = setup(in_files, prefix);
    let report = run_all(&setup).await;
    report.assert();
    let held: Vec<_> = BEHAVIOURS.iter().filter(|check| !in_files || **check != BREAKING).copied().collect();
    assert_eq!(report.held, held);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_sink_passes_the_testkit_with_rows_in_a_topic() {
    passes_the_testkit(false, "contract").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_sink_passes_the_testkit_with_rows_in_files() {
    passes_the_testkit(true, "contract-files").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_sink_passes_the_testkit_with_direct_commits() {
    let report = run_direct(&Setup { is_direct: true, ..setup(false, "ratified") }).await;
    report.assert();
    // That check takes its record before the record's topic exists. The module `direct` tests rejections.
    let checks = DIRECT_CHECKS.iter().filter(|check| **check != "invalid_record_is_rejected_before_decide");
    assert_eq!(report.held, Vec::from_iter(checks.copied()));
}
