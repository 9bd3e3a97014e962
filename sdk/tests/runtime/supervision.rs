//! `Job::named`: first starts, outages and fencing.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use async_trait::async_trait;
use ratified::{
    Cause, JobSinkBuilder, RuntimeError, SinkError,
    job::{Ended, JobBuilder, JobError, Read, Source, StopHandle, Summary, encode_position},
    prelude::*,
    protocol::{ClientItem, ClientQuery, TimeoutMs},
    testkit::{CoordinatorProxy, NetworkFault},
};
use ratified_protocol::ForgetRequest;
use tokio::task::JoinHandle;

use crate::support::{World, api_at, client, completed, name, one_committed_one_prepared, reason, sink::TestSink};

/// The numbers below a limit that the test raises.
#[derive(Clone, Default)]
struct Feed {
    next: u64,
    limit: Arc<AtomicU64>,
    fails_once: Arc<AtomicBool>,
    is_gone: Arc<AtomicBool>,
    hangs: Arc<AtomicBool>,
    acknowledged: Arc<AtomicU64>,
}

#[async_trait]
impl Source for Feed {
    type Record = String;
    type Position = u64;

    async fn seek(&mut self, position: Option<&u64>) -> Result<(), Cause> {
        self.next = position.copied().unwrap_or(0);
        Ok(())
    }

    async fn read(&mut self, _: usize) -> Result<Read<String>, Cause> {
        if self.fails_once.swap(false, SeqCst) {
            return Err(Cause::temporary("connection reset"));
        }
        if self.hangs.swap(false, SeqCst) {
            std::future::pending::<()>().await;
        }
        if self.is_gone.load(SeqCst) {
            return Err(Cause::new("the feed was deleted"));
        }
        if self.next >= self.limit.load(SeqCst) {
            return Ok(Read::Idle);
        }
        self.next += 1;
        Ok(Read::Records(vec![self.next.to_string()]))
    }

    fn position(&self) -> u64 {
        self.next
    }

    async fn acknowledge(&mut self, position: &u64) -> Result<(), Cause> {
        self.acknowledged.store(*position, SeqCst);
        Ok(())
    }
}

type FeedJob = JobBuilder<CustomSource<Feed>, TestSink>;

struct Instance {
    feed: Feed,
    sink: TestSink,
    stop: StopHandle,
    task: JoinHandle<Result<Summary, RunError>>,
}

impl Instance {
    fn start(world: &World, configure: impl FnOnce(FeedJob) -> FeedJob) -> Self {
        let feed = Feed::default();
        let sink = world.sink.clone();
        let job = Job::named("feed").source(CustomSource::new(feed.clone())).sink(sink.clone());
        let job = configure(job.coordinator_api(world.api()).checkpoint_records(1));
        Self { feed, sink, stop: job.stop_handle(), task: tokio::spawn(job.run()) }
    }

    async fn publish_up_to(&self, count: usize) {
        self.feed.limit.store(count as u64, SeqCst);
        until(|| self.sink.visible().len() >= count || self.task.is_finished()).await;
    }

    async fn stop(self) -> Result<Summary, RunError> {
        self.stop.stop();
        self.task.await.unwrap()
    }

    async fn error_after_an_outage(self) -> RunError {
        self.feed.fails_once.store(true, SeqCst);
        until(|| self.task.is_finished()).await;
        self.stop().await.unwrap_err()
    }
}

async fn until(is_met: impl Fn() -> bool) {
    for _ in 0..6000 {
        if is_met() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("the condition was never met");
}

async fn only_client(world: &World) -> ClientItem {
    world.api().clients(&ClientQuery::default()).await.unwrap().items.remove(0)
}

#[tokio::test]
async fn a_job_rides_out_outages_of_its_source_sink_and_coordinator() {
    let mut world = World::start().await;
    let job = Instance::start(&world, |job| job);
    job.publish_up_to(1).await;
    job.feed.fails_once.store(true, SeqCst);
    job.publish_up_to(2).await;
    for (count, call) in [(3, "write"), (4, "pre_commit"), (5, "commit")] {
        world.sink.fail(call, SinkError::indeterminate("connection reset"));
        job.publish_up_to(count).await;
    }
    world.stop_coordinator().await;
    job.feed.fails_once.store(true, SeqCst);
    until(|| !job.feed.fails_once.load(SeqCst)).await;
    // The outage lasts until the job has tried to reach the coordinator.
    drop(tokio::net::TcpListener::bind(world.addr()).await.unwrap().accept().await.unwrap());
    world.start_coordinator().await;
    job.publish_up_to(6).await;
    let summary = job.stop().await.unwrap();
    assert_eq!(world.sink.visible().concat(), "123456");
    assert_eq!((summary.records_in, summary.ended, summary.resumed), (6, Ended::Stopped, false));
    assert!(summary.restarts >= 3, "{summary}");
}

#[tokio::test]
async fn restarts_are_limited_only_while_the_job_makes_no_progress() {
    let world = World::start().await;
    let job = Instance::start(&world, |job| job.retry_policy(RetryPolicy::default().max_restarts_without_progress(1)));
    for count in 1..=3 {
        world.sink.fail("write", SinkError::indeterminate("connection reset"));
        job.publish_up_to(count).await;
    }
    (0..2).for_each(|_| world.sink.fail("write", SinkError::indeterminate("connection reset")));
    job.publish_up_to(4).await;
    let error = job.stop().await.unwrap_err();
    assert!(matches!(error.job_error(), Some(JobError::RestartsExhausted { restarts: 1, .. })), "{error}");
    assert!(error.to_string().contains("connection reset") && world.sink.visible().concat() == "123", "{error}");
}

#[tokio::test]
async fn an_overdue_stop_does_not_report_an_outage_that_is_over() {
    let world = World::start().await;
    let job =
        Instance::start(&world, |job| job.sink_options(|options| options.close_deadline(Duration::from_millis(50))));
    world.sink.fail("write", SinkError::indeterminate("connection reset"));
    job.publish_up_to(1).await;
    until(|| job.feed.acknowledged.load(SeqCst) == 1).await;
    job.feed.hangs.store(true, SeqCst);
    until(|| !job.feed.hangs.load(SeqCst)).await;
    assert_eq!(job.stop().await.unwrap().restarts, 1);
}

#[tokio::test]
async fn a_transaction_that_timed_out_during_an_outage_is_written_again() {
    let world = World::start().await;
    let proxy = CoordinatorProxy::start(world.addr());
    proxy.inject_times("keep-alive", NetworkFault::Silence, 4);
    let job = Instance::start(&world, |job| {
        let job = job
            .coordinator_api(api_at(proxy.address()))
            .checkpoint_records(2)
            .checkpoint_interval(Duration::from_secs(600));
        job.sink_options(|options| options.transaction_timeout(TimeoutMs::try_from(1000).unwrap()))
    });
    job.feed.limit.store(1, SeqCst);
    until(|| world.sink.calls().contains(&"begin 1".to_owned()) || job.task.is_finished()).await;
    job.publish_up_to(2).await;
    assert!(job.stop().await.unwrap().restarts > 0);
    assert_eq!(world.sink.visible().concat(), "12");
}

#[tokio::test]
async fn a_job_that_has_not_learnt_of_its_fencing_does_not_reopen() {
    let world = World::start().await;
    let old = Instance::start(&world, |job| job);
    old.publish_up_to(1).await;
    let new = Instance::start(&world, |job| job);
    new.publish_up_to(2).await;
    let error = old.error_after_an_outage().await;
    assert!(error.is_fenced(), "{error}");
    new.publish_up_to(3).await;
    assert_eq!(new.stop().await.unwrap().restarts, 0);
    assert_eq!((world.sink.visible().concat(), only_client(&world).await.epoch.as_u64()), ("123".to_owned(), 2));
}

#[tokio::test(flavor = "multi_thread")]
async fn two_copies_started_together_settle_on_one_owner() {
    let world = World::start().await;
    let mut copies = [0, 1].map(|_| Instance::start(&world, |job| job));
    until(|| {
        for copy in &copies {
            copy.feed.limit.store(5, SeqCst);
            copy.feed.fails_once.store(true, SeqCst);
        }
        copies.iter().any(|copy| copy.task.is_finished())
    })
    .await;
    copies.sort_by_key(|copy| copy.task.is_finished());
    let [owner, other] = copies;
    let error = other.stop().await.unwrap_err();
    assert!(error.is_fenced(), "{error}");
    until(|| !owner.feed.fails_once.load(SeqCst)).await;
    owner.publish_up_to(9).await;
    owner.stop().await.unwrap();
    assert_eq!(world.sink.visible().concat(), "123456789");
}

#[tokio::test]
async fn a_permanent_error_ends_the_run_and_counts_as_fencing_after_a_takeover() {
    let world = World::start().await;
    let old = Instance::start(&world, |job| job);
    old.publish_up_to(1).await;
    let new = Instance::start(&world, |job| job);
    new.publish_up_to(2).await;
    for (job, is_fenced) in [(old, true), (new, false)] {
        job.feed.is_gone.store(true, SeqCst);
        assert_eq!(job.task.await.unwrap().unwrap_err().is_fenced(), is_fenced);
    }
}

#[tokio::test]
async fn a_fenced_job_can_idle_until_it_is_stopped() {
    let world = World::start().await;
    let job = Instance::start(&world, |job| job.idle_when_fenced(true));
    job.publish_up_to(1).await;
    world.job_builder().open("feed".parse().unwrap()).await.unwrap();
    job.feed.limit.store(2, SeqCst);
    // The job drops its source once it has failed.
    until(|| Arc::strong_count(&job.feed.limit) == 1).await;
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert!(!job.task.is_finished());
    assert!(job.stop().await.unwrap_err().is_fenced());
}

#[tokio::test]
async fn a_reopen_whose_response_was_lost_is_not_taken_for_fencing() {
    let world = World::start().await;
    let proxy = CoordinatorProxy::start(world.addr());
    // The first request takes effect, and its retry hangs until the attempt's deadline.
    proxy.inject("ifEpoch", NetworkFault::LoseResponse);
    proxy.inject("ifEpoch", NetworkFault::Silence);
    let job = Instance::start(&world, |job| {
        job.coordinator_api(api_at(proxy.address()))
            .sink_options(|options| options.open_deadline(Duration::from_secs(4)))
    });
    job.publish_up_to(1).await;
    job.feed.fails_once.store(true, SeqCst);
    until(|| proxy.all_faults_fired()).await;
    job.publish_up_to(2).await;
    assert!(job.stop().await.unwrap().restarts >= 2);
    assert_eq!(only_client(&world).await.epoch.as_u64(), 2);
}

fn one_record(world: &World, sink: &TestSink) -> JobBuilder<MemorySource<String>, TestSink> {
    Job::named("feed").source(MemorySource::new(["a".to_owned()])).sink(sink.clone()).coordinator_api(world.api())
}

#[tokio::test]
async fn a_lost_store_is_no_first_start_and_accepting_it_covers_one_loss() {
    let sink = TestSink::default();
    let client = "feed".parse().unwrap();
    one_record(&World::start().await, &sink).run().await.unwrap();
    let world = World::start().await;
    let lost = sink.ids(&client)[0];
    let error = one_record(&world, &sink).run().await.unwrap_err();
    assert!(error.to_string().contains("unknown transactions"), "{error}");
    let status = one_record(&world, &sink).execute(ratified::job::Command::Status, Default::default()).await.unwrap();
    assert!(status.to_string().contains(&format!("the newest {lost}")), "{status}");
    assert!(world.api().clients(&ClientQuery::default()).await.unwrap().items.is_empty());

    // This sink keeps no commit records, so the command cannot continue exactly. A `JobSink` can accept the duplicate.
    let accept = one_record(&world, &sink).execute(ratified::job::Command::Accept, Default::default());
    let error = accept.await.unwrap_err();
    assert!(error.to_string().contains("the sink keeps no commit records"), "{error}");
    let accepting = |world: &World| {
        JobSinkBuilder::new(sink.clone(), world.api()).first_start(true).accept_unknown_data_through(lost)
    };
    let mut accepted = accepting(&world).open(client.clone()).await.unwrap();
    accepted.write("a".to_owned()).await.unwrap();
    accepted.commit(&encode_position(&1_u64).unwrap()).await.unwrap();
    accepted.close().await.unwrap();
    let lost_again = World::start().await;
    let error = accepting(&lost_again).open(client).await.map(drop).unwrap_err();
    assert!(matches!(error, RuntimeError::SinkAhead { .. }), "{error}");
    assert_eq!(sink.visible(), ["a", "a"]);
}

#[tokio::test]
async fn a_job_without_proof_of_a_first_start_must_be_registered() {
    let world = World::start().await;
    let client = "feed".parse().unwrap();
    let job = || one_record(&world, &TestSink::default()).state_dir(world.dir.path().join("state"));
    job().run().await.unwrap();
    assert!(!world.api().register_client(&client).await.unwrap());
    assert_eq!(only_client(&world).await.epoch.as_u64(), 1, "registering again fences nobody");

    world.api().forget(&client, &ForgetRequest::new(reason())).await.unwrap();
    let error = job().run().await.unwrap_err();
    assert!(error.to_string().contains("`ratify register feed`"), "{error}");
    assert!(world.api().register_client(&client).await.unwrap());
    assert_eq!(job().run().await.unwrap().records_out, 1);
}

#[tokio::test]
async fn an_engine_accepts_a_rewind_or_a_loss_only_as_named() {
    let (world, snapshot) = one_committed_one_prepared().await;
    let rewind = |to| world.builder().accept_rewind_to(completed(to)).open(name(), Some(completed(0)), []);
    assert!(matches!(rewind(1).await, Err(RuntimeError::Rewound { .. })));
    rewind(0).await.unwrap();

    let ids = world.sink.ids(&client(0));
    let restore = |id| world.builder().accept_loss_of(id).open(name(), Some(completed(2)), [snapshot.clone()]);
    assert!(matches!(restore(ids[0]).await, Err(RuntimeError::TxnAborted { .. })));
    assert_eq!(restore(ids[1]).await.unwrap().report().skipped.len(), 1);
}

#[tokio::test]
async fn listings_render_a_position_that_has_no_description() {
    let world = World::start().await;
    let mut sink = world.job_builder().first_start(true).open(client(0)).await.unwrap();
    let position = (BTreeMap::from([('é', Some(-300))]), 1.5, 2.5_f32, 7_u128, -7_i128, true, "a".to_owned());
    sink.commit(&encode_position(&position).unwrap()).await.unwrap();
    let shown = only_client(&world).await.last_committed.unwrap().position;
    assert_eq!(shown.unwrap(), "[{é: -300}, 1.5, 2.5, 7, -7, true, a]");
}
