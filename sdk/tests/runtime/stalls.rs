//! A job that makes no progress reports that in its log and its metrics. The clock is simulated.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use async_trait::async_trait;
use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};
use ratified::{
    SinkError,
    job::{Read, Source, SourceProgress},
    prelude::*,
    spi::{LagProbe, SourceHooks},
    testkit::{MemoryHooks, MemorySink, SinkCall, SinkMethod},
};
use tokio::time::sleep;

use crate::service::Log;

const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// The first write hangs for 100 seconds, and then has this result.
struct Silent(AtomicBool, Result<(), SinkError>);

#[async_trait]
impl MemoryHooks<u64> for Silent {
    async fn before(&self, call: SinkCall<'_>) -> Result<(), SinkError> {
        if call.method == SinkMethod::Write && self.0.swap(false, SeqCst) {
            sleep(seconds(100)).await;
            return self.1.clone();
        }
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn a_silent_sink_is_named_early_and_its_outage_has_its_true_length() {
    for result in [Err(SinkError::indeterminate("timed out")), Ok(())] {
        check_silence(result).await;
    }
}

async fn check_silence(result: Result<(), SinkError>) {
    let (log, _guard) = Log::capture();
    let sink = MemorySink::new().hooks(Silent(AtomicBool::new(true), result));
    let destination = ratified::TwoPhaseSink::capabilities(&sink).destinations[0].clone();
    let job = Job::named("silent").source(MemorySource::new([1])).sink(sink).state_in_destination();
    let running = tokio::spawn(job.stop_on_signals(false).run());
    sleep(seconds(45)).await;
    let text = log.text();
    let warning = text.lines().find(|line| line.contains("WARN")).unwrap();
    assert!(warning.contains("blocked for") && warning.contains(&destination), "{warning}");
    running.await.unwrap().unwrap();
    assert!(log.text().contains("is over after 100."), "{}", log.text());
}

#[derive(Default)]
pub(crate) struct Gauges(Mutex<BTreeMap<String, Arc<AtomicU64>>>);

impl Gauges {
    pub(crate) fn get(&self, name: &str) -> f64 {
        self.0.lock().unwrap().get(name).map_or(0.0, |bits| f64::from_bits(bits.load(SeqCst)))
    }
}

impl Recorder for Gauges {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, _: &Key, _: &Metadata<'_>) -> Counter {
        Counter::noop()
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::from_arc(self.0.lock().unwrap().entry(key.name().to_owned()).or_default().clone())
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::noop()
    }
}

/// An idle source whose server may be down. It holds a slot from each `seek` until it is disconnected.
#[derive(Clone, Default)]
struct Remote {
    is_down: Arc<AtomicBool>,
    holds_slot: Arc<AtomicBool>,
}

impl Remote {
    fn request(&self) -> Result<(), Cause> {
        if self.is_down.load(SeqCst) { Err(Cause::temporary("no route")) } else { Ok(()) }
    }
}

#[async_trait]
impl Source for Remote {
    type Record = u64;
    type Position = u64;

    async fn seek(&mut self, _: Option<&u64>) -> Result<(), Cause> {
        self.request().map(|()| self.holds_slot.store(true, SeqCst))
    }

    async fn read(&mut self, _: usize) -> Result<Read<u64>, Cause> {
        self.request().map(|()| Read::Idle)
    }

    fn position(&self) -> u64 {
        0
    }

    fn hooks(&mut self) -> &mut dyn SourceHooks<Self::Position> {
        self
    }
}

impl SourceHooks<u64> for Remote {
    fn lag_probe(&self) -> Option<Arc<dyn LagProbe<u64>>> {
        Some(Arc::new(self.clone()))
    }

    fn disconnect(&mut self) {
        self.holds_slot.store(false, SeqCst);
    }
}

#[async_trait]
impl LagProbe<u64> for Remote {
    async fn lag(&self, _: Option<&u64>) -> Result<SourceProgress, Cause> {
        self.request()?;
        let mut progress = SourceProgress::default();
        progress.lag_records = Some(0);
        Ok(progress)
    }
}

#[tokio::test(start_paused = true)]
async fn an_unreachable_source_has_an_unknown_lag_and_shows_as_an_outage() {
    let gauges = Gauges::default();
    let remote = Remote::default();
    let _recording = metrics::set_default_local_recorder(&gauges);
    let job = Job::named("remote").source(CustomSource::new(remote.clone())).sink(MemorySink::new());
    let running = tokio::spawn(job.state_in_destination().stop_on_signals(false).run());
    for is_down in [false, true, false] {
        remote.is_down.store(is_down, SeqCst);
        sleep(seconds(40)).await;
        assert_eq!(gauges.get("ratified_sdk_source_lag_records").is_nan(), is_down);
        for gauge in ["ratified_sdk_source_unreachable", "ratified_job_outage"] {
            assert_eq!(gauges.get(gauge) > 0.0, is_down, "{gauge}");
        }
        assert_eq!((gauges.get("ratified_job_active") > 0.0, remote.holds_slot.load(SeqCst)), (true, !is_down));
    }
    running.abort();
}

#[tokio::test(start_paused = true)]
async fn a_start_that_takes_twice_the_timeout_is_not_interrupted_by_a_standby() {
    struct SlowStart(Arc<AtomicU64>);

    #[async_trait]
    impl MemoryHooks<u64> for SlowStart {
        async fn before(&self, call: SinkCall<'_>) -> Result<(), SinkError> {
            if call.method == SinkMethod::Fence {
                self.0.fetch_add(1, SeqCst);
                sleep(seconds(20)).await;
            }
            Ok(())
        }
    }

    let gauges = Gauges::default();
    let starts = Arc::new(AtomicU64::new(0));
    let _recording = metrics::set_default_local_recorder(&gauges);
    let sink = MemorySink::new().hooks(SlowStart(starts.clone()));
    let remote = Remote::default();
    let replicas = [(); 3].map(|()| {
        let job =
            Job::named("slow").source(CustomSource::new(remote.clone())).sink(sink.clone()).state_in_destination();
        tokio::spawn(job.standby(true).standby_timeout(seconds(10)).stop_on_signals(false).run())
    });
    sleep(seconds(120)).await;
    assert!(remote.holds_slot.load(SeqCst) && replicas.iter().all(|replica| !replica.is_finished()));
    assert_eq!(starts.load(SeqCst), 1);
    // The last copy to set the gauge has waited.
    assert!(gauges.get("ratified_job_active") < 1.0);
}
