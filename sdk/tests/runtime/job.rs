//! Whole jobs: a replayable source, a transformation that rejects, a sink.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "a test that cannot go on must panic")]

use crate::support;

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use ratified::{
    Cause,
    job::{CustomSource, Ended, Job, JobBuilder, JobError, Pipeline, Read, Source},
    testkit::CoordinatorProxy,
};
use support::{QUICK_FAULTS, World, api_at, last_error, report_of, sink::TestSink};

const RECORDS: u64 = 100;

/// A source of the numbers below [`RECORDS`]. It records every position that the job acknowledges.
struct Numbers {
    next: u64,
    end: u64,
    acknowledged: Arc<Mutex<Vec<u64>>>,
    sink: TestSink,
    letters: TestSink,
    is_visible: fn(&[String], u64) -> bool,
}

impl Numbers {
    fn new(world: &World) -> Self {
        Self {
            next: 0,
            end: RECORDS,
            acknowledged: Arc::default(),
            sink: world.sink.clone(),
            letters: TestSink::default(),
            is_visible: |visible, n| visible.contains(&transformed(n)),
        }
    }
}

#[async_trait]
impl Source for Numbers {
    type Record = u64;
    type Position = u64;

    async fn seek(&mut self, position: Option<&u64>) -> Result<(), Cause> {
        self.next = position.copied().unwrap_or(0);
        Ok(())
    }

    async fn read(&mut self, max_records: usize) -> Result<Read<u64>, Cause> {
        let end = self.end.min(self.next + max_records as u64);
        if end == self.next {
            return Ok(if self.end == RECORDS { Read::End } else { Read::Idle });
        }
        let records = (self.next..end).collect();
        self.next = end;
        Ok(Read::Records(records))
    }

    fn position(&self) -> u64 {
        self.next
    }

    async fn acknowledge(&mut self, position: &u64) -> Result<(), Cause> {
        // The job acknowledges only positions whose records are visible, as output or as dead letters.
        let visible = [self.sink.visible(), self.letters.visible()].concat();
        for number in 0..*position {
            assert!((self.is_visible)(&visible, number), "{number} of {position}");
        }
        self.acknowledged.lock().unwrap().push(*position);
        Ok(())
    }
}

fn transformed(number: u64) -> String {
    if number.is_multiple_of(10) { format!("rejected {number}") } else { format!("taken {number}") }
}

fn inputs(source: Numbers) -> Pipeline<CustomSource<Numbers>, u64, true> {
    Job::named("import.numbers").source(CustomSource::new(source))
}

fn job(world: &World, source: Numbers) -> JobBuilder<CustomSource<Numbers>, TestSink> {
    world.single_run(inputs(source).map(transformed))
}

fn expected() -> Vec<String> {
    (0..RECORDS).map(transformed).collect()
}

#[tokio::test]
async fn a_job_runs_to_the_end_of_its_input_and_reports_its_counts() {
    let world = World::start().await;
    let source = Numbers::new(&world);
    let acknowledged = source.acknowledged.clone();
    let job = job(&world, source);
    let report = report_of(job.batch_records(10).checkpoint_records(30).run().await.unwrap());
    assert_eq!(world.sink.visible(), expected());
    assert_eq!((report.records_in, report.records_out, report.commits, report.replays), (100, 100, 4, 0));
    assert_eq!((report.resumed_from, report.position, report.ended), (None, 100, Ended::EndOfInput));
    assert_eq!(acknowledged.lock().unwrap().last(), Some(&100));
    assert_eq!((world.sink.staged(), world.unfinished().await), (0, vec![]));
}

#[tokio::test]
async fn running_a_finished_job_again_changes_nothing() {
    let world = World::start().await;
    for round in 0..3 {
        let job = job(&world, Numbers::new(&world));
        let report = report_of(job.run().await.unwrap());
        assert_eq!(report.resumed_from, (round > 0).then_some(100), "{round}");
        assert_eq!(report.records_in, if round > 0 { 0 } else { 100 }, "{round}");
        assert_eq!(world.sink.visible(), expected(), "{round}");
    }
}

#[tokio::test]
async fn a_job_that_crashes_at_every_point_in_turn_still_writes_everything_once() {
    let world = World::start().await;
    let mut crashes = 0;
    loop {
        // Each attempt survives one point more than the last one.
        let left = AtomicUsize::new(crashes + 1);
        let crash = move |_| assert!(left.fetch_sub(1, Ordering::Relaxed) > 1, "crash here");
        let job = job(&world, Numbers::new(&world)).sink_options(|options| options.on_point(crash));
        let job = job.batch_records(7).checkpoint_records(20);
        match tokio::spawn(job.run()).await {
            Ok(Ok(summary)) => {
                let report = report_of(summary);
                assert_eq!((report.position, report.ended), (100, Ended::EndOfInput));
                break;
            }
            Ok(Err(_)) | Err(_) => crashes += 1,
        }
        let visible = world.sink.visible();
        assert_eq!(visible, expected()[..visible.len()], "after {crashes} crashes");
    }
    assert!(crashes > 5, "{crashes}");
    assert_eq!(world.sink.visible(), expected());
    assert_eq!((world.sink.staged(), world.unfinished().await), (0, vec![]));
}

#[tokio::test]
async fn a_stopped_job_commits_the_records_it_has_read_and_resumes_after_them() {
    let world = World::start().await;
    let mut source = Numbers::new(&world);
    source.end = 55;
    let (written, mut has_written_last) = tokio::sync::watch::channel(false);
    world.sink.validate("write", move |records| {
        written.send_replace(records.contains(&transformed(54)));
        None
    });
    let endless = job(&world, source);
    let stop = endless.stop_handle();
    let running = tokio::spawn(endless.batch_records(10).run());
    has_written_last.wait_for(|has_written| *has_written).await.unwrap();
    stop.stop();
    let report = report_of(running.await.unwrap().unwrap());
    assert_eq!((report.ended, report.position, report.records_in), (Ended::Stopped, 55, 55));
    assert_eq!(world.sink.visible(), expected()[..55]);
    let job = job(&world, Numbers::new(&world));
    assert_eq!(report_of(job.run().await.unwrap()).resumed_from, Some(55));
    assert_eq!(world.sink.visible(), expected());
}

#[tokio::test]
async fn a_failed_transformation_ends_the_job_and_loses_nothing() {
    let world = World::start().await;
    let failing = inputs(Numbers::new(&world))
        .try_map(|number| if number == 42 { Err("cannot take 42".into()) } else { Ok(transformed(number)) });
    let failed = last_error(world.single_run(failing).batch_records(5).checkpoint_records(10).run().await.unwrap_err());
    assert!(matches!(failed, JobError::Transform(_)), "{failed}");
    assert_eq!(world.sink.visible(), expected()[..40]);
    assert_eq!(world.sink.staged(), 0);
    let job = job(&world, Numbers::new(&world));
    assert_eq!(report_of(job.run().await.unwrap()).resumed_from, Some(40));
    assert_eq!(world.sink.visible(), expected());
}

#[tokio::test]
async fn a_transformation_may_drop_and_multiply_records() {
    let world = World::start().await;
    let picky = |number: u64| (0..number % 3).map(move |copy| format!("{number}.{copy}"));
    let mut source = Numbers::new(&world);
    source.is_visible = |visible, n| n % 3 == 0 || visible.contains(&format!("{n}.0"));
    let job = world.single_run(inputs(source).flat_map(picky));
    let report = job.batch_records(1).checkpoint_records(1).run().await.unwrap();
    assert_eq!((report.records_in, report.records_out, report.commits), (100, 99, 66));
    assert_eq!(world.sink.visible().len(), 99);
}

#[tokio::test]
async fn a_job_survives_a_bad_network_and_a_restarted_coordinator() {
    let mut world = World::start().await;
    let proxy = CoordinatorProxy::start(world.addr());
    for fault in QUICK_FAULTS {
        for target in ["PUT ", "/commit ", "/ack "] {
            proxy.inject_times(target, fault, 2);
        }
    }
    let job = job(&world, Numbers::new(&world)).coordinator_api(api_at(proxy.address()));
    let job = tokio::spawn(job.batch_records(1).checkpoint_records(2).run());
    for round in 1..=3 {
        while world.sink.visible().len() < 20 * round {
            assert!(!job.is_finished());
            tokio::task::yield_now().await;
        }
        world.stop_coordinator().await;
        world.start_coordinator().await;
    }
    let report = job.await.unwrap().unwrap();
    assert_eq!((report.records_in, report.commits), (100, 50));
    assert_eq!(world.sink.visible(), expected());
    assert!(proxy.all_faults_fired());
}

#[tokio::test]
async fn a_record_that_the_sink_rejects_is_found_and_becomes_a_dead_letter() {
    const LETTER: &str = "42 before 43: too long";
    for call in ["write", "pre_commit"] {
        let world = World::start().await;
        world.sink.reject(call, &transformed(42));
        let mut source = Numbers::new(&world);
        source.is_visible = |visible, n| visible.contains(&if n == 42 { LETTER.to_owned() } else { transformed(n) });
        let letters = source.letters.clone();
        let job = job(&world, source).sink_options(|options| options.batch_records(4));
        let job = job.dead_letters_with(letters.clone(), |letter| {
            format!("{} before {}: {}", letter.content, letter.position, letter.reason)
        });
        let summary = job.batch_records(10).checkpoint_records(20).run().await.unwrap();
        let mut wanted = expected();
        wanted.remove(42);
        assert_eq!(world.sink.visible(), wanted, "{call}");
        assert_eq!((summary.records_in, summary.records_out, summary.dead_letters), (100, 99, 1), "{call}");
        assert_eq!(letters.visible(), [LETTER]);
        assert_eq!((world.sink.staged(), world.unfinished().await), (0, vec![]), "{call}");
    }
}

#[tokio::test]
async fn without_a_dead_letter_sink_the_job_fails_and_names_the_rejected_record() {
    let world = World::start().await;
    world.sink.reject("write", &transformed(42));
    let job = job(&world, Numbers::new(&world));
    let failed = job.checkpoint_records(20).run().await.unwrap_err();
    assert!(matches!(failed.job_error(), Some(JobError::Rejected(_))), "{failed}");
    assert_eq!(
        failed.to_string(),
        "the sink rejected the record that ends at 43: too long; fix the record, \
         or divert such records with .dead_letters(sink)\n  \
         Other remedies need the job's commands: call run_cli() instead of run()"
    );
    assert_eq!(world.sink.visible(), expected()[..42], "all before it is committed");
    assert_eq!(world.sink.staged(), 0);
}

#[tokio::test]
async fn an_unavailable_sink_does_not_delay_a_stop_beyond_its_deadline() {
    let world = World::start().await;
    world.sink.close_gate();
    let blocked = job(&world, Numbers::new(&world))
        .sink_options(|options| options.max_pending(1).close_deadline(Duration::from_millis(50)))
        .batch_records(10)
        .checkpoint_records(20);
    let stop = blocked.stop_handle();
    let running = tokio::spawn(blocked.run());
    world.sink.until_called("commit 0").await;
    stop.stop();
    let failed = last_error(running.await.unwrap().unwrap_err());
    assert!(matches!(failed, JobError::StopIncomplete { unfinished: 1, .. }), "{failed}");
    world.sink.open_gate();
    let job = job(&world, Numbers::new(&world));
    assert_eq!(report_of(job.run().await.unwrap()).resumed_from, Some(20));
    assert_eq!(world.sink.visible(), expected());
}
