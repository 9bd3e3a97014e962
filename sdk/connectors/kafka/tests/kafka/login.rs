//! Logging in with SASL/PLAIN, with the right password and with a wrong one.

use std::time::Duration;

use ratified::{Committed, SinkError, TwoPhaseSink as _, job::Source as _};
use ratified_kafka::{Brokers, KafkaSink, KafkaSource};
use ratified_servers::kafka::LOGIN;

use crate::harness::{Cluster, TIMEOUT, commit_with_retries, connection_to, stage, txn};

/// Returns settings that log in with this password. Their timeout is far longer than this test waits.
fn as_shop(cluster: &Cluster, password: &str) -> Brokers {
    let brokers =
        connection_to(&cluster.server().login_address(0).to_string()).timeout(Duration::from_secs(120)).unwrap();
    let brokers = brokers.set("security.protocol", "sasl_plaintext").unwrap().set("sasl.mechanism", "PLAIN").unwrap();
    brokers.set("sasl.username", LOGIN[0]).unwrap().set("sasl.password", password).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_password_is_reported_long_before_any_timeout() {
    let cluster = Cluster::shared();
    let topic = cluster.topic("login", 1, &[]);
    let sink = |password| {
        let builder = KafkaSink::builder(as_shop(&cluster, password), [topic.as_str()]);
        builder.name("login").build().unwrap()
    };
    let right = sink(LOGIN[1]);
    let handle = stage(&right, &txn(1), &topic, &["1"]).await;
    assert_eq!(commit_with_retries(&right, &txn(1), &handle).await, Committed::Now);

    let sink_result = tokio::time::timeout(TIMEOUT, sink("guessed").committer()).await.unwrap();
    let Err(SinkError::Rejected(why)) = sink_result else { panic!("{sink_result:?}") };
    let mut source = KafkaSource::new(as_shop(&cluster, "guessed"), &topic, "readers").unwrap();
    let source_error = tokio::time::timeout(TIMEOUT, source.seek(None)).await.unwrap().unwrap_err();
    for message in [why.to_string(), source_error.to_string()] {
        assert!(message.starts_with("Kafka authentication failed: "), "{message}");
        assert!(message.contains("Invalid username or password") && !message.contains("guessed"), "{message}");
    }
}
