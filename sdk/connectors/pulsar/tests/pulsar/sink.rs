//! What the sink writes, and what it rejects.

use ratified::{
    job::{Command, CommandOptions},
    prelude::*,
    pulsar::{Compression, Hashing},
};
use ratified_pulsar::spi::PulsarTuning as _;
use ratified_servers::process::wait_for;
use serde_json::{Value, json};
use tempfile::tempdir;

use crate::{Broker, connect, lines, numbers, write};

#[tokio::test(flavor = "multi_thread")]
async fn messages_equal_those_of_the_java_client_and_have_the_same_partitions() {
    let broker = Broker::shared();
    let keys = ["", "a", "customer-17", "né", "😀 日本", "polygenelubricants", "a much longer key than the others"];
    let message = |n: usize| {
        PulsarMessage::new(format!("value {n} ").repeat(9))
            .key(keys[n % 7])
            .property("n", n.to_string())
            .event_time(n as u64 + 1)
    };
    let mut messages: Vec<_> = (0..70).map(message).collect();
    messages[5].value = None;
    let as_json = |message: &PulsarMessage| {
        let value = message.value.as_deref().map(String::from_utf8_lossy);
        json!({"key": message.key, "value": value, "properties": message.properties, "event_time": message.event_time})
    };
    let compressions = [Compression::Lz4, Compression::Zlib, Compression::Zstd, Compression::Snappy, Compression::None];
    for (hashing, name, compressions) in [
        (Hashing::JavaString, "JavaStringHash", &compressions[..3]),
        (Hashing::Murmur3, "Murmur3_32Hash", &compressions[3..]),
    ] {
        let [theirs, ours] = [3, 3].map(|partitions| broker.create_topic(partitions));
        for compression in compressions {
            broker.call(&json!({"command": "produce", "topic": theirs, "hashing": name,
                "messages": messages.iter().map(as_json).collect::<Value>()}));
            let sink = PulsarSink::raw(&connect(&broker), &ours)
                .unwrap()
                .hashing(hashing)
                .compression(*compression)
                .batch_messages(9);
            let dir = tempdir().unwrap();
            let job = Job::named(format!("{compression:?}")).source(MemorySource::new(messages.clone()));
            job.sink(sink).state_dir(dir.path()).run().await.unwrap();
        }
        assert_eq!(broker.read(&ours), broker.read(&theirs));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_is_too_large_is_a_dead_letter_and_the_largest_one_can_be_read() {
    let broker = Broker::shared();
    let dir = tempdir().unwrap();
    let topic = broker.create_topic(0);
    let records = [1, (5 << 20) - 300, 5 << 20, 2].map(|bytes| "x".repeat(bytes));
    let sink = PulsarSink::json(&connect(&broker), &topic)
        .unwrap()
        .properties(|text: &String| [("n", (text.len() % 10).to_string())]);
    let job = Job::named("large")
        .source(MemorySource::new(vec![0, 1, 2, 3]))
        .map(move |index: usize| records[index].clone())
        .sink(sink);
    job.dead_letters(FileSink::json(dir.path().join("rejects")))
        .state_dir(dir.path().join("state"))
        .run()
        .await
        .unwrap();
    let letters = lines(&dir.path().join("rejects"));
    assert!(
        letters.len() == 1
            && letters[0]["content"] == "2"
            && letters[0]["reason"].to_string().contains("maxMessageSize"),
        "{letters:?}"
    );
    let source =
        PulsarSource::<PulsarEvent<String>>::json_with_metadata(&connect(&broker), &topic).unwrap().until_end();
    let job = Job::named("sizes").source(source).map(|event| json!([event.value.len(), event.message.properties["n"]]));
    job.sink(FileSink::json(dir.path().join("out"))).state_dir(dir.path().join("sizes")).run().await.unwrap();
    assert_eq!(lines(&dir.path().join("out")), [json!([1, "1"]), json!([(5 << 20) - 300, "0"]), json!([2, "2"])]);
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_that_would_delete_the_marker_are_rejected_by_name() {
    let broker = Broker::shared();
    for (path, body, named) in [
        ("messageTTL", "3600", "messageTTL"),
        (
            "backlogQuota",
            r#"{"limitSize": 1000000, "policy": "consumer_backlog_eviction"}"#,
            "consumer_backlog_eviction",
        ),
        ("subscriptionExpirationTime", "60", "subscriptionExpirationTime"),
    ] {
        let namespace = broker.create_namespace();
        let dir = tempdir().unwrap();
        let topic = format!("{namespace}/out");
        broker.admin("POST", &format!("v2/namespaces/{namespace}/{path}"), body);
        let sink = || PulsarSink::json(&connect(&broker), &topic).unwrap();
        let error = async || write(vec![1_u64], sink(), dir.path()).run().await.unwrap_err().to_string();
        assert!(error().await.contains("does not exist; create it"));
        broker.create_named_topic(&topic, 0);
        let error = error().await;
        assert!(error.contains(named) && broker.count(&topic) == 0, "{error}");
        write(vec![1], sink().marker_namespace("public/default").unwrap(), dir.path()).run().await.unwrap();
        assert_eq!(numbers(&broker, &topic), [1]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_marker_topic_is_trimmed_but_keeps_the_proof_and_its_loss_stops_the_job() {
    let broker = Broker::shared();
    let dir = tempdir().unwrap();
    let namespace = broker.create_namespace();
    let topic = format!("{namespace}/out");
    broker.admin(
        "POST",
        &format!("v2/namespaces/{namespace}/autoTopicCreation"),
        r#"{"allowAutoTopicCreation": false}"#,
    );
    broker.create_named_topic(&topic, 0);
    broker.topic_admin("PUT", &topic, "/subscription/keep", "");
    let run = |count: u64| {
        write((0..count).collect(), PulsarSink::json(&connect(&broker), &topic).unwrap(), dir.path())
            .checkpoint_records(1)
            .run()
    };
    run(10).await.unwrap();
    let all = broker.admin("GET", &format!("v2/persistent/{namespace}"), "");
    let markers = all
        .as_array()
        .unwrap()
        .iter()
        .find_map(|name| name.as_str().filter(|name| name.contains("ratified-markers-out")));
    let markers = markers.unwrap().trim_start_matches("persistent://");
    let backlog =
        || broker.topic_admin("GET", markers, "/stats", "")["subscriptions"]["ratified-markers"]["msgBacklog"].as_u64();
    wait_for("an acknowledgement", || backlog().filter(|entries| *entries < 20));
    broker.topic_admin("PUT", markers, "/unload", "");
    broker.topic_admin("POST", markers, "/trim", "");
    run(12).await.unwrap();
    broker.delete_topic(markers);
    let error = run(14).await.unwrap_err().to_string();
    assert!(error.contains("missing from the marker") || error.contains("recreated"), "{error}");
    assert_eq!(numbers(&broker, &topic), (0..12).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_without_a_disk_or_markers_does_not_append_to_a_topic_with_messages() {
    let broker = Broker::shared();
    let topic = broker.create_topic(2);
    let job = |name| {
        let sink = PulsarSink::json(&connect(&broker), &topic).unwrap();
        Job::named(name).source(MemorySource::new([1_u64, 2])).sink(sink).state_in_destination()
    };
    job("first").run().await.unwrap();
    let error = job("without-markers").run().await.unwrap_err().to_string();
    assert!(error.contains("has no state"), "{error}");
    assert_eq!((job("first").run().await.unwrap().records_in, numbers(&broker, &topic)), (0, vec![1, 2]));
}

#[tokio::test(flavor = "multi_thread")]
async fn each_key_reaches_one_consumer_of_a_key_shared_subscription() {
    let broker = Broker::shared();
    for by_key in [None, Some(false)] {
        let topic = broker.create_topic(0);
        let dir = tempdir().unwrap();
        broker.call(&json!({"command": "share", "topic": topic, "consumers": 3}));
        let sink = PulsarSink::json(&connect(&broker), &topic).unwrap().key(|n: &u64| (n % 23).to_string());
        let sink = by_key.into_iter().fold(sink.batch_messages(100), PulsarSink::batch_by_key);
        write((0..2300).collect(), sink, dir.path()).run().await.unwrap();
        let received = broker.call(&json!({"command": "shared_keys", "topic": topic, "count": 2300}));
        let pairs: std::collections::BTreeSet<(String, u8)> = serde_json::from_value(received).unwrap();
        assert_eq!(pairs.len(), 23, "{pairs:?}");
        assert!(broker.topic_admin("GET", &topic, "/internalStats", "")["numberOfEntries"].as_u64() < Some(230));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recreated_output_stops_the_job_and_reset_removes_the_marker_topic() {
    let broker = Broker::shared();
    let dir = tempdir().unwrap();
    let namespace = broker.create_namespace();
    let topic = format!("{namespace}/out");
    let create = || {
        broker.create_named_topic(&topic, 2);
        broker.topic_admin("PUT", &topic, "/subscription/keep", "");
    };
    let job =
        |count: u64| write((0..count).collect(), PulsarSink::json(&connect(&broker), &topic).unwrap(), dir.path());
    create();
    job(3).run().await.unwrap();
    broker.delete_topic(&topic);
    create();
    let error = job(5).with_commands().run().await.unwrap_err().to_string();
    assert!(error.contains("accept") && broker.count(&topic) == 0, "{error}");
    job(5).execute(Command::Accept, CommandOptions::default()).await.unwrap();
    job(5).run().await.unwrap();
    job(6).run().await.unwrap();
    assert_eq!(numbers(&broker, &topic), [3, 4, 5]);
    job(6).execute(Command::Reset, CommandOptions::default().force(true)).await.unwrap();
    let topics = broker.admin("GET", &format!("v2/persistent/{namespace}"), "").to_string();
    assert!(!topics.contains("ratified-markers"), "{topics}");
}
