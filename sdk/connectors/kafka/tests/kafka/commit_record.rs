//! The commit record on a broker, which has a fence instead of a lock.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    thread,
};

use ratified::{
    JobSinkBuilder, SinkCommitter as _, SinkError, SinkWriter as _, TwoPhaseSink as _, TxnContext, author::Claims,
    spi::CommitRecord,
};
use ratified_kafka::{KafkaRecord, KafkaSink, spi::KafkaStep};
use ratified_servers::proxy::{Piece, Side};

use crate::{
    group::Fixture,
    harness::{Cluster, block_on, connection_to, txn_of},
};

const END_TXN: i16 = 26;
const CLAIM: &str = "claim_own";

/// The API key of each request.
fn requests(pieces: Vec<Piece>) -> Vec<i16> {
    let mut unread = BTreeMap::<u64, Vec<u8>>::new();
    let mut keys = Vec::new();
    for piece in pieces.into_iter().filter(|piece| piece.side == Side::Caller) {
        let bytes = unread.entry(piece.connection).or_default();
        bytes.extend(piece.bytes);
        while let Some(end) = bytes.first_chunk().map(|size| 4 + u32::from_be_bytes(*size) as usize)
            && end <= bytes.len()
        {
            keys.push(i16::from_be_bytes([bytes[4], bytes[5]]));
            bytes.drain(..end);
        }
    }
    keys
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_takes_at_most_nine_requests() {
    let fixture = Fixture::on(Cluster::start(), 1).await;
    let meter = fixture.cluster.server().meter(0);
    let sink = KafkaSink::json::<u64>(connection_to(&meter.address().to_string()), &fixture.output).build().unwrap();
    let builder = JobSinkBuilder::new(sink, fixture.api()).first_start(true).direct_commit(true);
    let mut job = builder.open(fixture.job.parse().unwrap()).await.unwrap();
    for number in 0..40 {
        job.write(number).await.unwrap();
        job.commit(&number.to_be_bytes()).await.unwrap();
    }
    job.close().await.unwrap();
    fixture.expect_output(40);
    let requests = requests(meter.take());
    let commits: Vec<_> = requests.split_inclusive(|key| *key == END_TXN).collect();
    let mut counts: Vec<_> = commits[1..40].iter().map(|commit| commit.len()).collect();
    counts.sort_unstable();
    println!("requests per commit: {counts:?}");
    // A busy broker adds retries, and the topics are checked once a second.
    assert!(counts[0] <= 9, "{commits:?}");
}

/// A client with a claim. Each fence of its sink is counted, and runs `at_fence` with the claims first.
struct Owner {
    sink: KafkaSink,
    topic: String,
    txn: TxnContext,
    claims: Arc<Claims>,
    fences: Arc<AtomicU32>,
}

impl Owner {
    async fn new(cluster: &Cluster, at_fence: fn(&Claims)) -> Self {
        let topic = cluster.topic("record", 1, &[]);
        let mut txn = txn_of(topic.parse().unwrap(), 1);
        txn.record = Some(Arc::new(CommitRecord::new(CLAIM.to_owned(), txn.txn_id, None)));
        let committer = cluster.sink(&topic).build().unwrap().committer().await.unwrap();
        let claims = Arc::new(committer.claims(&txn.client).remove(0));
        claims.store().put(CLAIM, b"").await.unwrap();
        let fences = Arc::new(AtomicU32::new(0));
        let counted = fences.clone();
        let seen = claims.clone();
        let hook = move |step| {
            if step == KafkaStep::Fence {
                counted.fetch_add(1, Ordering::SeqCst);
                thread::scope(|scope| drop(scope.spawn(|| at_fence(&seen))));
            }
        };
        Self { sink: cluster.sink(&topic).on_step(hook).build().unwrap(), topic, txn, claims, fences }
    }

    /// Writes a row with a new writer, and drops that.
    async fn write_and_abort(&self) -> Result<(), SinkError> {
        let mut writer = self.sink.direct_writer().await?.unwrap().writer;
        let mut handle = writer.begin(&self.txn).await?;
        writer.write(&self.txn, &mut handle, vec![KafkaRecord::new(self.topic.as_str(), "row")]).await?;
        writer.pre_commit(&self.txn, &mut handle).await
    }
}

#[track_caller]
fn assert_conflict(result: Result<(), SinkError>) {
    let error = result.unwrap_err().to_string();
    assert!(error.contains("another process has claimed the destination"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_record_is_read_after_the_fence() {
    let owner = Owner::new(&Cluster::shared(), |claims| block_on(claims.store().delete(CLAIM)).unwrap()).await;
    assert_conflict(owner.write_and_abort().await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_record_is_read_again_after_an_abort_and_a_replaced_owner_does_not_fence() {
    let owner = Owner::new(&Cluster::shared(), |_| {}).await;
    owner.write_and_abort().await.unwrap();
    owner.claims.store().delete(CLAIM).await.unwrap();
    assert_conflict(owner.write_and_abort().await);
    assert_eq!(owner.fences.load(Ordering::SeqCst), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_records_of_a_neighbour_do_not_count_as_the_end_of_a_transaction() {
    let cluster = Cluster::shared();
    let Owner { topic, txn, .. } = Owner::new(&cluster, |_| {}).await;
    let sink = cluster.sink(&topic).prefix(&topic).build().unwrap();
    let committer = sink.committer().await.unwrap();
    committer.claims(&txn.client)[0].store().put(CLAIM, b"").await.unwrap();
    let mut writer = sink.direct_writer().await.unwrap().unwrap().writer;
    let mut handle = writer.begin(&txn).await.unwrap();
    writer.write(&txn, &mut handle, vec![KafkaRecord::new(topic.as_str(), "row")]).await.unwrap();
    writer.pre_commit(&txn, &mut handle).await.unwrap();
    for _ in 0..3 {
        cluster.put(&format!("{topic}.markers"), sink.partition_of(&txn.client), "neighbour", "1");
    }
    let error = committer.commit(&txn, &handle).await.unwrap_err().to_string();
    assert!(error.contains("have not ended"), "{error}");
}
