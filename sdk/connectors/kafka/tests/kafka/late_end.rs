//! An `EndTxn` request that arrives after its retry, in the middle of the next transaction.

use std::sync::{Arc, Mutex};

use ratified::{JobSinkBuilder, SinkCommitter as _, SinkWriter as _, TwoPhaseSink as _};
use ratified_kafka::{Brokers, KafkaSink, spi::KafkaStep};
use ratified_servers::kafka::LateEnd;

use crate::{
    direct::{prepare, writer_of},
    group::Fixture,
    harness::{Cluster, connection_to, txn},
};

const INVALID_PRODUCER_EPOCH: i16 = 47;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_brokers_reject_a_late_commit_and_a_late_abort_also_without_log_lines() {
    let cluster = Cluster::start();
    let proxy = Arc::new(cluster.server().late_end(0));
    let brokers = connection_to(&proxy.address().to_string());
    for brokers in [brokers.clone(), brokers.suppress_log_lines("EndTxn")] {
        deliver_late(&Fixture::on(cluster.clone(), 1).await, &proxy, brokers).await;
    }
}

async fn deliver_late(fixture: &Fixture, proxy: &Arc<LateEnd>, brokers: Brokers) {
    let responses = Arc::new(Mutex::new(Vec::new()));
    let deliver = {
        let proxy = proxy.clone();
        let responses = responses.clone();
        move |step| {
            if step == KafkaStep::End {
                responses.lock().unwrap().extend(proxy.deliver());
            }
        }
    };

    for (first, is_direct) in [(0, true), (2, false)] {
        let sink =
            KafkaSink::json::<u64>(brokers.clone(), &fixture.output).options(|sink| sink.on_step(deliver.clone()));
        let builder =
            JobSinkBuilder::new(sink.build().unwrap(), fixture.api()).first_start(true).direct_commit(is_direct);
        let mut job = builder.open(format!("{}-{first}", fixture.job).parse().unwrap()).await.unwrap();
        proxy.hold_next();
        for number in [first, first + 1] {
            job.write(number).await.unwrap();
            job.commit(&number.to_be_bytes()).await.unwrap();
        }
        job.close().await.unwrap();
    }

    let sink = KafkaSink::builder(brokers, [&fixture.output]).name(&fixture.output).on_step(deliver).build().unwrap();
    let committer = sink.committer().await.unwrap();
    committer.fence(&txn(1).client, txn(1).epoch).await.unwrap();
    proxy.hold_next();
    let aborted = prepare(&mut writer_of(&sink).await, &txn(1), &fixture.output, "99").await;
    committer.abort(&txn(1), Some(&aborted)).await.unwrap();
    let mut writer = writer_of(&sink).await;
    let handle = prepare(&mut writer, &txn(2), &fixture.output, "4").await;
    writer.decide(&txn(2), &handle).await.unwrap();

    assert_eq!(*responses.lock().unwrap(), [INVALID_PRODUCER_EPOCH; 3]);
    fixture.expect_output(5);
}
