//! An abort while the broker has a batch that it has not acknowledged.

use std::sync::Arc;

use ratified::{
    SinkCommitter as _, SinkWriter as _, TwoPhaseSink as _,
    job::{Job, MemorySource},
};
use ratified_kafka::{KafkaRecord, KafkaSink};
use ratified_servers::{kafka::LostResponse, process::wait_for};
use rdkafka::Message as _;

use crate::{
    direct::{prepare, writer_of},
    group::Fixture,
    harness::{Cluster, Observer, TIMEOUT, connection_to, txn},
};

const ROW: &str = "unacknowledged";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_batch_that_an_abort_leaves_unacknowledged_is_written_again() {
    let fixture = Fixture::on(Cluster::start(), 1).await;
    let proxy = Arc::new(fixture.cluster.server().lost_response(0));
    for has_disk in [true, false] {
        reject_a_record(&fixture, &proxy, has_disk).await;
    }
    drop_writers(&fixture, &proxy).await;
}

async fn reject_a_record(fixture: &Fixture, proxy: &Arc<LostResponse>, has_disk: bool) {
    let brokers = connection_to(&proxy.address().to_string());
    let [output, letters] = ["out", "letters"].map(|name| fixture.cluster.topic(name, 1, &[]));
    let watched = proxy.clone();
    let key = move |row: &String| {
        if row == ROW {
            return vec![0];
        }
        wait_for("the broker to store the first row", || watched.is_stored().then_some(()));
        vec![0; 2 << 20]
    };
    let job = Job::named(&output)
        .source(MemorySource::new(vec![ROW.to_owned(), "oversized".to_owned()]))
        .sink(KafkaSink::json(brokers, &output).key(key))
        .dead_letters(KafkaSink::json(fixture.cluster.connection(), &letters))
        .batch_records(1)
        .checkpoint_interval(TIMEOUT)
        .stop_on_signals(false);
    let job = if has_disk { job.coordinator(fixture.url()) } else { job.state_in_destination() };
    proxy.lose_until_abort(ROW);
    let summary = tokio::time::timeout(TIMEOUT, job.run()).await.unwrap().unwrap();

    assert!(proxy.has_seen_abort());
    assert_eq!(fixture.cluster.visible(&output), [format!("{ROW:?}")]);
    // The stored row and its abort come first.
    assert!(Observer::new(&fixture.cluster.brokers).records(&output, 0)[0].offset() >= 2);
    assert_eq!(fixture.cluster.visible(&letters).len(), 1);
    assert_eq!(summary.restarts, 0);
}

/// Every abort of a direct commit drops its writer, whatever has caused it.
async fn drop_writers(fixture: &Fixture, proxy: &LostResponse) {
    let sink = KafkaSink::builder(connection_to(&proxy.address().to_string()), [&fixture.output]).build().unwrap();
    let committer = sink.committer().await.unwrap();
    committer.fence(&txn(1).client, txn(1).epoch).await.unwrap();
    for (number, row) in [(1, "acknowledged"), (3, ROW)] {
        let mut writer = writer_of(&sink).await;
        let mut handle = writer.begin(&txn(number)).await.unwrap();
        proxy.lose_until_abort(ROW);
        writer.write(&txn(number), &mut handle, vec![KafkaRecord::new(fixture.output.as_str(), row)]).await.unwrap();
        if row == ROW {
            wait_for("the broker to store the row", || proxy.is_stored().then_some(()));
        } else {
            writer.pre_commit(&txn(number), &mut handle).await.unwrap();
        }
        drop(writer);
        committer.abort(&txn(number), Some(&handle)).await.unwrap();

        let mut writer = writer_of(&sink).await;
        let handle = prepare(&mut writer, &txn(number + 1), &fixture.output, row).await;
        writer.decide(&txn(number + 1), &handle).await.unwrap();
        assert_eq!(proxy.has_seen_abort(), row == ROW);
        assert_eq!(proxy.new_epochs() > 0, row == ROW, "{row}");
    }
    assert_eq!(fixture.cluster.visible(&fixture.output), ["acknowledged", ROW]);
}
