//! What change capture needs of a job: boundaries, progress without records, acknowledgements and ordered commits.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, OnceLock},
    time::Duration,
};

use async_trait::async_trait;
use ratified::{
    Cause, EngineSinkBuilder, RuntimeError,
    job::{CustomSource, Ended, Job, JobBuilder, JobError, Read, Source, SourceCapabilities, StopHandle},
    sinks::composite::Composite,
};

use crate::support::{World, last_error, name, report_of, sink::TestSink};

/// Returns scripted records, each with the position after it. Multiples of 10 are boundaries, and "" is no record.
#[derive(Clone, Default)]
struct Log {
    script: VecDeque<(&'static str, u64)>,
    position: u64,
    declares_boundaries: bool,
    acknowledged: Arc<Mutex<Vec<u64>>>,
    /// Used at the end of the script, instead of ending the input.
    stop: Arc<OnceLock<StopHandle>>,
}

#[async_trait]
impl Source for Log {
    type Record = String;
    type Position = u64;

    async fn seek(&mut self, position: Option<&u64>) -> Result<(), Cause> {
        assert_eq!(self.position, 0, "a source with boundaries is never rewound");
        self.position = position.copied().unwrap_or(0);
        self.script.retain(|(_, after)| *after > self.position);
        Ok(())
    }

    async fn read(&mut self, _: usize) -> Result<Read<String>, Cause> {
        let Some((record, position)) = self.script.pop_front() else {
            return Ok(self.stop.get().inspect(|stop| stop.stop()).map_or(Read::End, |_| Read::Idle));
        };
        self.position = position;
        Ok(if record.is_empty() { Read::Idle } else { Read::Records(vec![record.to_owned()]) })
    }

    fn position(&self) -> u64 {
        self.position
    }

    fn capabilities(&self) -> SourceCapabilities {
        SourceCapabilities::default().has_boundaries(self.declares_boundaries)
    }

    fn at_boundary(&self) -> bool {
        self.position.is_multiple_of(10)
    }

    async fn acknowledge(&mut self, position: &u64) -> Result<(), Cause> {
        self.acknowledged.lock().unwrap().push(*position);
        Ok(())
    }
}

fn log(script: &[(&'static str, u64)]) -> Log {
    Log { script: script.iter().copied().collect(), ..Log::default() }
}

fn job(world: &World, log: &Log) -> JobBuilder<CustomSource<Log>, TestSink> {
    world.single_run(Job::named("changes").source(CustomSource::new(log.clone()))).checkpoint_interval(Duration::ZERO)
}

#[tokio::test]
async fn records_after_the_last_boundary_are_not_committed_by_a_stop_or_by_the_end() {
    let world = World::start().await;
    let script = [("a", 1), ("", 1), ("b", 10), ("c", 11)];
    let source = log(&script);
    let stopped = job(&world, &source);
    source.stop.set(stopped.stop_handle()).unwrap();
    let report = report_of(stopped.run().await.unwrap());
    assert_eq!((report.ended, report.position, report.records_in, report.commits), (Ended::Stopped, 10, 2, 1));
    let error = job(&world, &log(&script)).run().await.unwrap_err();
    assert!(error.to_string().contains("between two boundaries"), "{error}");
    assert_eq!((world.sink.visible().concat().as_str(), world.sink.staged()), ("ab", 0));
}

#[tokio::test]
async fn a_rejected_record_never_splits_a_source_transaction() {
    let world = World::start().await;
    let source = log(&[("a", 1), ("b", 10)]);
    world.sink.reject("write", "b");
    let letters = TestSink::default();
    let with_letters = |log: &Log| job(&world, log).dead_letters_with(letters.clone(), |letter| letter.content.clone());
    for job in [job(&world, &source), with_letters(&Log { declares_boundaries: true, ..source.clone() })] {
        let error = last_error(job.run().await.unwrap_err());
        assert!(matches!(error, JobError::Runtime(RuntimeError::Sink { .. })), "{error}");
    }
    let undeclared = with_letters(&source).run().await.unwrap_err();
    assert!(undeclared.to_string().contains("boundaries"), "{undeclared}");
    assert!(world.sink.visible().is_empty() && letters.visible().is_empty());
}

#[tokio::test]
async fn an_idle_position_is_committed_and_acknowledged_again_after_a_restart() {
    let world = World::start().await;
    let source = log(&[("", 0), ("", 20), ("", 20)]);
    job(&world, &source).run().await.unwrap();
    assert_eq!(report_of(job(&world, &source).run().await.unwrap()).resumed_from, Some(20));
    assert_eq!(*source.acknowledged.lock().unwrap(), [20, 20]);
    assert!(world.sink.calls().is_empty());
}

#[tokio::test]
async fn an_ordered_sink_has_one_transaction_at_a_time_and_no_engine() {
    let mut world = World::start().await;
    world.sink.is_ordered = true;
    let composite = Composite::<String>::builder().member("a", world.sink.clone(), |_, _| {}).build().unwrap();
    let opened = EngineSinkBuilder::new(composite, world.api()).first_start(true).open(name(), None, []).await;
    assert!(matches!(opened, Err(RuntimeError::OrderedSink)));

    world.sink.close_gate();
    let running = tokio::spawn(job(&world, &log(&[("a", 10), ("b", 20)])).run());
    world.sink.until_called("commit 0").await;
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert_eq!(world.sink.calls().last().unwrap(), "commit 0");
    world.sink.open_gate();
    assert_eq!(running.await.unwrap().unwrap().commits, 2);
}

#[tokio::test]
async fn commits_of_only_a_position_wait_at_max_pending() {
    let world = World::start().await;
    world.sink.close_gate();
    let mut sink = world.job_builder().first_start(true).max_pending(2).open("changes".parse().unwrap()).await.unwrap();
    sink.write("a".to_owned()).await.unwrap();
    sink.commit(b"1").await.unwrap();
    sink.commit(b"2").await.unwrap();
    let mut third = std::pin::pin!(sink.commit(b"3"));
    assert!(tokio::time::timeout(Duration::from_millis(300), &mut third).await.is_err());
    world.sink.open_gate();
    assert!(third.await.unwrap().is_some());
}
