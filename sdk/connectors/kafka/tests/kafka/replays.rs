//! Commits that are replayed after more commits than a marker lists.

use std::time::Duration;

use ratified::{Committed, CoordinatorApi, SinkCommitter as _, SinkError, TwoPhaseSink as _, half::HalfMessages};
use ratified_coordinator::{Config, Coordinator};
use ratified_kafka::{KEPT_COMMITS, KafkaRecord, KafkaSink};
use ratified_servers::process::wait_for;

use crate::{
    harness::{Cluster, Observer, client, stage, txn},
    source::numbered,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_commit_is_proved_after_compaction_and_an_old_abort_is_not() {
    let cluster = Cluster::shared();
    let topic = cluster.topic("proved", 1, &[]);
    let sink = || KafkaSink::builder(cluster.connection(), [&topic]).prefix(&topic).build().unwrap();
    let first = sink();
    let markers = format!("{topic}.markers");
    let committer = first.committer().await.unwrap();
    let mut handles = Vec::new();
    for n in 0..u32::try_from(KEPT_COMMITS).unwrap() + 5 {
        let handle = stage(&first, &txn(n), &topic, &[&n.to_string()]).await;
        match n {
            1 => committer.abort(&txn(n), None).await.unwrap(),
            2 => {}
            _ => assert_eq!(committer.commit(&txn(n), &handle).await.unwrap(), Committed::Now),
        }
        handles.push(handle);
    }
    cluster.compact(&markers, first.partition_of(&client()), client().as_str()).await;

    let next = sink().committer().await.unwrap();
    assert_eq!(next.commit(&txn(0), &handles[0]).await.unwrap(), Committed::Already);
    next.verify_committed(&txn(0), Some(&handles[0])).await.unwrap();
    assert!(matches!(next.commit(&txn(1), &handles[1]).await, Err(SinkError::Rejected(_))));
    assert_eq!(next.commit(&txn(2), &handles[2]).await.unwrap(), Committed::Now);
    assert_eq!(cluster.visible(&topic).len(), handles.len() - 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_that_left_a_marker_without_a_range_is_found_in_older_markers() {
    let cluster = Cluster::shared();
    let topic = cluster.topic("unlisted", 1, &[]);
    let sink = cluster.sink(&topic).build().unwrap();
    let handle = stage(&sink, &txn(1), &topic, &["1"]).await;
    assert_eq!(sink.committer().await.unwrap().commit(&txn(1), &handle).await.unwrap(), Committed::Now);
    let old_format = format!(r#"{{"version":1,"committed":["{}"]}}"#, txn(99).txn_id);
    cluster.put("ratified.markers", sink.partition_of(&client()), &format!("{}/{topic}", client()), &old_format);
    let next = sink.committer().await.unwrap();
    assert_eq!(next.list_visible(&client()).await.unwrap(), Some(vec![txn(99).txn_id]));
    assert_eq!(next.commit(&txn(1), &handle).await.unwrap(), Committed::Already);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_burst_of_half_messages_arrives_in_order_beside_eager_replicas_and_after_its_sender_is_gone() {
    let cluster = Cluster::shared();
    let dir = tempfile::tempdir().unwrap();
    let topic = cluster.topic("burst", 1, &[]);
    let coordinator = Coordinator::start(Config::local(dir.path())).await.unwrap();
    let open = async |instance| {
        let sink = cluster.sink(&topic).build().unwrap();
        let api = CoordinatorApi::new(&coordinator.base_url()).unwrap();
        HalfMessages::builder("shop".parse().unwrap(), instance, sink, api)
            .takeover(Duration::from_secs(2))
            .open()
            .await
            .unwrap()
    };
    let sender = open("a").await;
    let replicas = [open("b").await, open("c").await];
    let values = numbered("", 2 * KEPT_COMMITS);
    let mut staged = Vec::new();
    for value in &values {
        staged.push(sender.send(vec![KafkaRecord::new(topic.as_str(), value.clone())]).await.unwrap());
    }
    let backlog = staged.split_off(KEPT_COMMITS / 2);
    for half in staged {
        half.commit().await.unwrap();
    }
    drop(sender);
    for half in backlog {
        half.commit().await.unwrap();
    }
    let observer = Observer::new(&cluster.brokers);
    for count in (16..=values.len()).step_by(16) {
        wait_for("more of the backlog", || (observer.read(&topic).len() >= count).then_some(()));
    }
    for replica in replicas {
        replica.until_idle().await.unwrap();
    }
    assert_eq!(observer.read(&topic), values);
}
