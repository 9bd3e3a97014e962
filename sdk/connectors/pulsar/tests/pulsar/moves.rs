//! Real bundle moves under running jobs. `PULSAR_MOVES` sets their number.

use std::{
    env,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use ratified::{Credential, job::channel, prelude::*};
use tokio::time::sleep;

use crate::{Broker, connect};

const PARTITIONS: u32 = 4;
const KEYS: u64 = 13;

/// Writes increasing numbers until `is_done` is set, and returns their count.
async fn stream(pulsar: Pulsar, topic: String, name: &'static str, is_done: Arc<AtomicBool>) -> u64 {
    let (mut sender, source) = channel::<u64, u64>(1000);
    let sink = PulsarSink::json(&pulsar, &topic).unwrap().key(move |number| format!("{name}{}", number % KEYS));
    let job = Job::named(name).source(source).sink(sink).state_in_destination().first_start(true);
    let produce = async move {
        let mut count = 0;
        while !is_done.load(SeqCst) && sender.send(count, count).await.is_ok() {
            count += 1;
            sleep(Duration::from_millis(3)).await;
        }
        count
    };
    let (report, count) = tokio::join!(job.checkpoint_interval(Duration::from_millis(20)).run(), produce);
    eprintln!("{}", report.unwrap());
    count
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_jobs_stay_exact_while_bundles_move() {
    let _ = tracing_subscriber::fmt().with_max_level(tracing::Level::WARN).with_test_writer().try_init();
    let moves: u64 = env::var("PULSAR_MOVES").map_or(50, |count| count.parse().unwrap());
    let broker = Broker::secured();
    let namespace = "v2/namespaces/public/moving";
    broker.admin("PUT", namespace, r#"{"bundles": {"numBundles": 16}}"#);
    for path in [namespace, "v2/persistent/pulsar/system/transaction_coordinator_assign"] {
        broker.admin("POST", &format!("{path}/permissions/job"), r#"["produce", "consume"]"#);
    }
    let [alone, shared] = ["alone", "shared"].map(|name| format!("public/moving/{name}"));
    for topic in [&alone, &shared] {
        broker.create_named_topic(topic, PARTITIONS);
        broker.topic_admin("PUT", topic, "/subscription/keep", "");
    }
    let is_done = Arc::new(AtomicBool::new(false));
    let jobs = [("a", &alone, "job"), ("b", &shared, "job"), ("c", &shared, "admin")].map(|(name, topic, role)| {
        let pulsar = connect(&broker).credential(Credential::token(broker.token(role, 86_400)));
        (name, topic, tokio::spawn(stream(pulsar, topic.clone(), name, is_done.clone())))
    });

    let mut moved = 0;
    while moved < moves && jobs.iter().all(|(.., job)| !job.is_finished()) {
        sleep(Duration::from_millis(rand::random_range(200..800))).await;
        let topics = broker.admin("GET", "v2/persistent/public/moving", "");
        let topic = topics[rand::random_range(..topics.as_array().unwrap().len())].as_str().unwrap();
        let bundle = broker.bundle(topic.trim_start_matches("persistent://"));
        moved += u64::from(broker.try_admin("PUT", &format!("{namespace}/{bundle}/unload"), "").is_ok());
        if moved.is_multiple_of(50) {
            eprintln!("{moved} moves, {} dropped ends", broker.dropped_ends(""));
        }
    }
    is_done.store(true, SeqCst);

    let mut written = Vec::new();
    for (name, topic, job) in jobs {
        written.push((name, topic, job.await.unwrap()));
    }
    for (name, topic, count) in written {
        let mut messages = broker.read(topic);
        messages.retain(|message| message["key"].as_str().unwrap().starts_with(name));
        let mut found: Vec<u64> =
            messages.iter().map(|message| message["value"].as_str().unwrap().parse().unwrap()).collect();
        let mut expected = Vec::from_iter(0..count);
        found.sort_by_key(|number| number % KEYS);
        expected.sort_by_key(|number| number % KEYS);
        let difference = found.iter().zip(&expected).find(|(found, expected)| found != expected);
        assert_eq!((found.len(), difference), (expected.len(), None), "job {name}");
    }
    assert!(broker.dropped_ends("") >= moves / 200, "too few moves have hit a commit");
}
