//! Clusters as providers run them: OAuth, ACLs, topic policies and compression.

use std::{
    sync::{Arc, Mutex},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use ratified::{
    Committed, ErrorScope, SinkCommitter as _, TwoPhaseSink as _, job::Source as _, spi::WriterRecordHooks as _,
};
use ratified_kafka::{Brokers, KafkaRecord, KafkaSink, KafkaSource, OAuthToken};
use ratified_servers::{
    kafka::{Operation::*, Resource},
    process::wait_for,
    proxy::{HttpProxy, Response},
};

use crate::{
    harness::{Cluster, Observer, client, commit_with_retries, connection_to, permanent, stage, txn},
    source::{failure, next, opened, rest, source},
};

fn token(subject: &str, lifetime: Duration) -> OAuthToken {
    let expires_at = SystemTime::now() + lifetime;
    OAuthToken::new(unsigned_jwt(subject, expires_at), expires_at).extension("logicalCluster", "one")
}

fn unsigned_jwt(subject: &str, expires_at: SystemTime) -> String {
    let claims =
        serde_json::json!({ "sub": subject, "exp": expires_at.duration_since(UNIX_EPOCH).unwrap().as_secs_f64() });
    let [header, claims] = [r#"{"alg":"none"}"#, &claims.to_string()].map(|part| BASE64_URL_SAFE_NO_PAD.encode(part));
    format!("{header}.{claims}.")
}

fn login(cluster: &Cluster) -> Brokers {
    connection_to(&cluster.server().login_address(0).to_string()).set("security.protocol", "sasl_plaintext").unwrap()
}

pub(crate) fn as_user(cluster: &Cluster, user: &str) -> Brokers {
    let user = user.to_owned();
    login(cluster).oauth(move || Ok::<_, String>(token(&user, Duration::from_secs(3600)))).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sink_and_source_outlive_their_oauth_token() {
    let cluster = Cluster::shared();
    let topic = cluster.topic("oauth", 1, &[]);
    let lifetime = Duration::from_secs(8);
    let issued = Arc::new(Mutex::new(0));
    let counted = issued.clone();
    let brokers = login(&cluster).oauth(move || {
        *counted.lock().unwrap() += 1;
        Ok::<_, String>(token("shop", lifetime))
    });
    let brokers = brokers.unwrap();
    let sink = KafkaSink::builder(brokers.clone(), [&topic]).name(&topic).build().unwrap();
    let mut reader = opened(KafkaSource::new(brokers, &topic, "oauth").unwrap(), None).await;
    let committer = sink.committer().await.unwrap();
    committer.fence(&client(), txn(1).epoch).await.unwrap();
    let before = *issued.lock().unwrap();
    wait_for("the first tokens to expire", || (*issued.lock().unwrap() >= before + 2).then_some(()));
    let handle = stage(&sink, &txn(1), &topic, &["1"]).await;
    assert_eq!(committer.commit(&txn(1), &handle).await.unwrap(), Committed::Now);
    assert_eq!(next(&mut reader, 1).await, ["1"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sink_and_source_log_in_through_an_oidc_provider() {
    let cluster = Cluster::shared();
    let topic = cluster.topic("oidc", 1, &[]);
    let provider = HttpProxy::start(|request| {
        // The client's id and secret, in Base64.
        if request.headers["authorization"] != "Basic c2hvcDpzZWNyZXQ=" {
            return Ok(Response::new(401, "application/json", "{}"));
        }
        let jwt =
            unsigned_jwt("shop", UNIX_EPOCH + Duration::from_secs(UNIX_EPOCH.elapsed().unwrap().as_secs() + 3600));
        Ok(Response::new(200, "application/json", serde_json::json!({ "access_token": jwt }).to_string()))
    });
    let properties = [
        ("sasl.mechanism", "OAUTHBEARER"),
        ("sasl.oauthbearer.method", "oidc"),
        ("sasl.oauthbearer.client.id", "shop"),
        ("sasl.oauthbearer.client.secret", "secret"),
        ("sasl.oauthbearer.token.endpoint.url", &provider.url()),
    ];
    let brokers =
        properties.into_iter().fold(login(&cluster), |brokers, (key, value)| brokers.set(key, value).unwrap());
    let sink = KafkaSink::builder(brokers.clone(), [&topic]).name(&topic).build().unwrap();
    let handle = stage(&sink, &txn(1), &topic, &["1"]).await;
    assert_eq!(commit_with_retries(&sink, &txn(1), &handle).await, Committed::Now);
    assert_eq!(next(&mut opened(KafkaSource::new(brokers, &topic, "oidc").unwrap(), None).await, 1).await, ["1"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_missing_failing_or_invalid_token_is_named() {
    let cluster = Cluster::shared();
    let invalid = || Ok::<_, String>(OAuthToken::new("hunter2", SystemTime::now() + Duration::from_secs(3600)));
    for (brokers, expected) in [
        (login(&cluster).set("sasl.mechanism", "OAUTHBEARER"), "Brokers::oauth"),
        (login(&cluster).oauth(|| Err("the provider is down")), "the provider is down"),
        (login(&cluster).oauth(invalid), "Kafka authentication failed"),
    ] {
        let brokers = brokers.unwrap();
        let sink = KafkaSink::builder(brokers.clone(), ["t"]).build().unwrap();
        let mut source = KafkaSource::new(brokers, "t", "g").unwrap();
        let (of_sink, of_source) = tokio::join!(sink.committer(), source.seek(None));
        for error in [of_sink.unwrap_err().to_string(), of_source.unwrap_err().to_string()] {
            assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
        }
    }
}

/// Grants the ACLs of docs/connectors/kafka.md step by step.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_missing_acl_is_named_and_the_documented_ones_keep_teams_apart() {
    let cluster = Cluster::shared();
    let topic = cluster.topic("guarded", 1, &[]);
    let team = format!("team{}", std::process::id());
    let own = format!("{team}.");
    let staging = format!("{team}.staging");
    let allow = |user: &str, resource, name: &str, operations: &[_]| {
        cluster.server().allow(user, resource, name, operations);
        // The broker applies metadata in order, so it has the ACL once it has a later topic.
        cluster.topic("after-acl", 1, &[]);
    };
    let denied = |error: String, name: &str| assert!(error.contains(name) && error.contains("uthoriz"), "{error}");
    let sink_of = |user| KafkaSink::builder(as_user(&cluster, user), [&topic]).prefix(&team).build().unwrap();
    let sink = sink_of(&team);

    denied(permanent(sink.committer().await), &format!("{team}.markers"));
    allow(&team, Resource::Topic, &own, &[Read, Write, Create, Delete, DescribeConfigs]);
    denied(permanent(sink.committer().await), &topic);
    allow(&team, Resource::Topic, &topic, &[Describe, DescribeConfigs]);
    let committer = sink.committer().await.unwrap();
    let handle = stage(&sink, &txn(1), &topic, &["secret"]).await;
    denied(permanent(committer.commit(&txn(1), &handle).await), &format!("{team}.{}", client()));
    allow(&team, Resource::TransactionalId, &own, &[Write]);
    allow(&team, Resource::Group, "ratified", &[Read]);
    denied(permanent(committer.commit(&txn(1), &handle).await), &topic);

    allow("other", Resource::Topic, "other.", &[Read, Write, Create, Delete, DescribeConfigs]);
    let mut other = KafkaSource::new(as_user(&cluster, "other"), &staging, "other").unwrap();
    denied(other.seek(None).await.unwrap_err().to_string(), &staging);
    denied(permanent(sink_of("other").committer().await), &own);

    allow(&team, Resource::Topic, &topic, &[Write]);
    assert_eq!(committer.commit(&txn(1), &handle).await.unwrap(), Committed::Now);
    let observer = Observer::new(&cluster.brokers);
    let partition = sink.partition_of(&client());
    wait_for("the sweep", || (observer.first(&staging, partition) == 1).then_some(()));

    let reader = || KafkaSource::new(as_user(&cluster, &team), &topic, &team).unwrap();
    denied(failure(&mut opened(reader(), None).await).await, &topic);
    allow(&team, Resource::Topic, &topic, &[Read]);
    assert_eq!(next(&mut opened(reader(), None).await, 1).await, ["secret"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_policy_is_worked_around_or_named() {
    let cluster = Cluster::shared();
    let topic = cluster.topic("policy", 1, &[]);
    let sink = |prefix| KafkaSink::builder(cluster.connection(), [&topic]).prefix(prefix).build().unwrap();
    let untunable = sink("untunable");
    let handle = stage(&untunable, &txn(1), &topic, &["1"]).await;
    assert_eq!(commit_with_retries(&untunable, &txn(1), &handle).await, Committed::Now);
    let error = permanent(sink("uncompacted").writer().await);
    assert!(error.contains("uncompacted.markers with 16 partitions, cleanup.policy=compact: Policy"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_largest_record_that_passes_by_its_compressed_size_is_published_and_read() {
    let cluster = Cluster::shared();
    let text: String = (0..1500_u32)
        .map(|n| {
            format!(r#"{{"id":{},"state":"shipped to the customer"}}"#, crc32fast::hash(&n.to_le_bytes()) % 1_000_000)
        })
        .collect();
    for codec in ["gzip", "lz4", "zstd"] {
        let topic = cluster.topic(codec, 1, &[("max.message.bytes", "3000")]);
        let brokers = cluster.connection().set("compression.type", codec).unwrap();
        let sink = KafkaSink::builder(brokers, [&topic]).name(&topic).build().unwrap();
        let mut writer = sink.writer().await.unwrap();
        let mut check =
            |length: usize| writer.check_record(&KafkaRecord::new(topic.as_str(), text[..length].to_owned()));
        assert_eq!(check(text.len()).unwrap_err().scope(), ErrorScope::Record, "{codec}");
        let longest =
            100 * Vec::from_iter((100..text.len()).step_by(100)).partition_point(|length| check(*length).is_ok());
        assert!(longest > 6000, "{codec}: {longest}");
        let values = ["before", &text[..longest], "after"];
        let handle = stage(&sink, &txn(1), &topic, &values).await;
        assert_eq!(commit_with_retries(&sink, &txn(1), &handle).await, Committed::Now);
        assert!(rest(&mut opened(source(&cluster, &topic).until_end(), None).await).await == values, "{codec}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_compressible_record_may_exceed_the_default_message_size() {
    let cluster = Cluster::shared();
    let topic = cluster.topic("large", 1, &[]);
    let value = "y".repeat(2_000_000);
    let brokers = cluster.connection().set("compression.type", "lz4").unwrap();
    let sink = KafkaSink::builder(brokers, [&topic]).name(&topic).build().unwrap();
    let handle = stage(&sink, &txn(1), &topic, &[&value]).await;
    assert_eq!(commit_with_retries(&sink, &txn(1), &handle).await, Committed::Now);
    assert!(cluster.visible(&topic) == [value]);
}
