//! Replicas of a job that reads a `KafkaSource`, and has neither a disk nor a coordinator.

use std::{
    sync::{Arc, Barrier, Once, mpsc},
    thread,
    time::Duration,
};

use ratified::{job::Job, spi::Point};
use ratified_kafka::{KafkaJson, KafkaSink, StartAt};

use crate::{
    commands::{Numbers, Running},
    group::Fixture,
    harness::{TIMEOUT, block_on},
    source::{await_offsets, reset_offsets},
};

/// For a replica that is not meant to replace a silent one.
const LONG: Duration = Duration::from_secs(15);
const SHORT: Duration = Duration::from_secs(3);
const WAITS: &str = "waits as a standby";

type Replica = Numbers<KafkaJson<u64>>;

struct Replicas {
    fixture: Fixture,
    rejects: String,
}

impl Replicas {
    async fn new() -> Self {
        let fixture = Fixture::new(2).await;
        Self { rejects: fixture.cluster.topic("rejects", 1, &[]), fixture }
    }

    fn job(&self, start: StartAt, timeout: Duration) -> Replica {
        let Self { fixture, rejects } = self;
        // The active replica then commits its offsets every second.
        let source = fixture.source().start_at(start).discovery(Duration::from_millis(100)).unwrap();
        let job = Job::named(&fixture.job).source(source.json()).sink(fixture.sink());
        let job = job.dead_letters(KafkaSink::json(fixture.cluster.connection(), rejects));
        job.state_in_destination().standby(true).standby_timeout(timeout).stop_on_signals(false)
    }

    fn put_invalid(&self) {
        self.fixture.cluster.put(&self.fixture.input, 0, "k", "no number");
    }

    fn await_offsets(&self, offsets: [i64; 2]) {
        await_offsets(&self.fixture.cluster, &self.fixture.input, &self.fixture.job, &offsets);
    }

    fn expect(&self, rows: u64, letters: usize) {
        self.fixture.expect_output(rows);
        assert_eq!(self.fixture.cluster.visible(&self.rejects).len(), letters);
    }
}

async fn waiting(job: Replica) -> Running {
    let running = Running::start(job);
    running.until("the standby", || running.log().contains(WAITS)).await;
    running
}

/// Runs a replica on one thread, which freezes with its heartbeat at the point. The result thaws it, and stops it once
/// it waits.
fn freeze(job: Replica, at: Point) -> impl FnOnce() {
    let thaw = Arc::new(Barrier::new(2));
    let thawed = thaw.clone();
    let once = Once::new();
    let (frozen, is_frozen) = mpsc::channel();
    let hook = move |point| {
        if point == at {
            once.call_once(|| {
                frozen.send(()).unwrap();
                thawed.wait();
            });
        }
    };
    let job = job.sink_options(|options| options.on_point(hook));
    let replica = thread::spawn(move || block_on(async { waiting(job).await.stop().await }));
    is_frozen.recv_timeout(TIMEOUT).unwrap();
    move || {
        thaw.wait();
        let log = replica.join().unwrap();
        assert!(log.contains("becomes a standby"), "{log}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_that_start_together_take_over_after_each_stop() {
    let replicas = Replicas::new().await;
    let fixture = &replicas.fixture;
    fixture.put(0, 0..2);
    replicas.put_invalid();
    let [first, second] = [(); 2].map(|()| Running::start(replicas.job(StartAt::Earliest, LONG)));
    replicas.await_offsets([3, 0]);
    let third = waiting(replicas.job(StartAt::Earliest, LONG)).await;
    for (next, replica) in [(2, first), (4, second)] {
        replica.stop().await;
        fixture.put(1, next..next + 2);
        replicas.put_invalid();
        fixture.expect_output(next + 2);
    }
    replicas.await_offsets([5, 4]);
    third.stop().await;
    replicas.expect(6, 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_successor_of_a_killed_replica_keeps_its_start_at_the_latest_offsets() {
    let replicas = Replicas::new().await;
    let fixture = &replicas.fixture;
    fixture.put(0, 100..103);
    let owner = Running::start(replicas.job(StartAt::Latest, SHORT));
    replicas.await_offsets([3, 0]);
    owner.kill().await;
    fixture.put(0, 0..2);
    fixture.put(1, 2..4);
    let successor = Running::start(replicas.job(StartAt::Latest, SHORT));
    replicas.await_offsets([5, 2]);
    successor.stop().await;
    replicas.expect(4, 0);
}

async fn replaces_a_replica_that_is_frozen(at: Point) {
    let replicas = Replicas::new().await;
    let fixture = &replicas.fixture;
    replicas.put_invalid();
    fixture.put(0, 0..2);
    let thaw = freeze(replicas.job(StartAt::Earliest, LONG), at);
    let successor = waiting(replicas.job(StartAt::Earliest, SHORT)).await;
    fixture.put(1, 2..4);
    replicas.await_offsets([3, 2]);
    thaw();
    fixture.put(0, 4..6);
    replicas.await_offsets([5, 2]);
    successor.stop().await;
    replicas.expect(6, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_freezes_before_its_commit_becomes_a_standby() {
    replaces_a_replica_that_is_frozen(Point::Prepared).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_freezes_after_its_commit_becomes_a_standby() {
    replaces_a_replica_that_is_frozen(Point::LocallyCommitted).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiting_replica_leaves_the_groups_offsets_alone() {
    let replicas = Replicas::new().await;
    let fixture = &replicas.fixture;
    fixture.put(0, 0..2);
    fixture.put(1, 2..4);
    // The owner reports to another group, so only the standby could write these offsets.
    let source = crate::source::source(&fixture.cluster, &fixture.input).json();
    let owner = Job::named(&fixture.job).source(source).sink(fixture.sink()).state_in_destination();
    let owner = Running::start(owner.standby(true).stop_on_signals(false));
    fixture.expect_output(4);
    reset_offsets(&fixture.cluster, &fixture.input, &fixture.job, &[(0, 1), (1, 1)]);
    let standby = waiting(replicas.job(StartAt::Earliest, TIMEOUT)).await;
    fixture.put(0, 4..6);
    fixture.expect_output(6);
    standby.stop().await;
    owner.stop().await;
    replicas.await_offsets([1, 1]);
    replicas.expect(6, 0);
}
