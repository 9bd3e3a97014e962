//! Tests a topic on NATS servers that it shares with others. They have authentication and quotas, and other NATS
//! clients publish to, purge or recreate the topic's stream.
//!
//! The topic is named `t`, its stream is `ratified-t`, and each of its writers has the subject `ratified.t.l.<client>`.
//! A *trim* is the SDK's own removal of the oldest messages, whereas a *purge* here bypasses the SDK.
//!
//! The helpers are in the parent modules and their siblings. `stage` writes and prepares a transaction, and
//! `publish(topic, text, count)` writes messages without one. `reader_after(topic, count)` returns a reader that has
//! read `count` messages, and `assert_stops` asserts that a reader fails with a given text.

use ratified_servers::Authority;
use serde_json::{Value, json};

use super::{
    super::{claims_and_commands::*, recovery::*},
    *,
};
use crate::nats::NatsLogBuilder;

fn builder(urls: &str) -> NatsLogBuilder {
    NatsLog::builder(urls, "t".parse().unwrap(), Durability::SyncAlways)
}

async fn connect(nats: &Nats) -> Topic {
    topic(nats, "t", Durability::SyncAlways).await
}

/// Starts servers whose only account has these JetStream limits.
fn start_with_limits(members: usize, limits: &str) -> Nats {
    let settings =
        format!("accounts {{ A {{ jetstream {{ {limits} }}, users: [{{user: a, password: b}}] }} }}\nno_auth_user: a");
    Nats::start_with(members, &settings)
}

/// Sends a request from an ordinary NATS client. A cluster may drop a request, so one that only reads is retried.
async fn request(nats: &Nats, subject: &str, body: &Value) -> Value {
    let mut retries = if subject.contains(".INFO.") { 5 } else { 0 };
    let response = loop {
        let client = async_nats::connect(nats.urls().split(',').collect::<Vec<_>>()).await.unwrap();
        match client.request(subject.to_owned(), body.to_string().into()).await {
            Err(_) if retries > 0 => retries -= 1,
            response => break response.unwrap(),
        }
    };
    let response: Value = serde_json::from_slice(&response.payload).unwrap();
    assert_eq!(response["error"], Value::Null, "{subject}");
    response
}

/// Calls the JetStream API on the topic's stream, bypassing the SDK.
async fn call_stream(nats: &Nats, call: &str, body: &Value) -> Value {
    request(nats, &format!("$JS.API.STREAM.{call}.ratified-t"), body).await
}

#[track_caller]
fn assert_rejected<T: fmt::Debug>(result: Result<T, SinkError>, expected: &str) {
    assert!(matches!(&result, Err(SinkError::Rejected(why)) if why.to_string().contains(expected)), "{result:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_or_recreated_stream_stops_readers_and_writers() {
    for keeps_id in [false, true] {
        let nats = Nats::start(1);
        let old = connect(&nats).await;
        publish(&old, "old", 20).await;
        let mut reader = reader_after(&old, 20).await;
        let info = call_stream(&nats, "INFO", &json!({})).await;
        call_stream(&nats, "DELETE", &json!({})).await;
        // The topic's id is stored in the stream's settings. Recreating the stream from the old settings keeps the id,
        // so the id alone cannot reveal the change. Otherwise `connect` creates a stream with a new id.
        if keeps_id {
            assert_stops(&mut reader, "was deleted").await;
            call_stream(&nats, "CREATE", &info["config"]).await;
        }
        let new = connect(&nats).await;
        publish(&new, "new", 50).await;
        // The new stream is longer than the old one, so the old positions exist in it, but hold other messages. The old
        // reader, its position and the old writer must all be rejected. `is_lost` means that the error reports lost
        // data.
        assert_stops(&mut reader, "recreated").await;
        assert!(new.reader().seek(Some(&reader.position())).await.is_err());
        assert!(old.publish(&client(), [Message::new("old")]).await.unwrap_err().is_lost());
        assert_eq!(read_all(&new).await, ["new"; 50]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn purged_messages_are_an_error_until_that_gap_is_accepted() {
    let nats = Nats::start(1);
    let topic = connect(&nats).await;
    let other = "other".parse().unwrap();
    publish(&topic, "a", 2).await;
    topic.publish(&other, [Message::new("lost")]).await.unwrap();
    call_stream(&nats, "PURGE", &json!({"filter": "ratified.t.l.other"})).await;
    // The purge has left a gap at sequence 3. A reader must stop there, and its error must name the setting that allows
    // the gap. The gap is at the end of the stream in the first round, and in the middle in the second.
    for _ in ["at the end", "in the middle"] {
        assert_stops(&mut reader_after(&topic, 2).await, "accept_gap(3..=3)").await;
        publish(&topic, "b", 1).await;
    }
    // The purged client cannot append either: each append is conditional on its previous message, which is gone.
    assert_rejected(topic.publish(&other, [Message::new("x")]).await, "are missing");
    // An instance that accepts the gap reads everything else.
    let accepting = Topic::new(builder(&nats.urls()).accept_gap(3..=3).connect().await.unwrap()).unwrap();
    assert_eq!(read_all(&accepting).await, ["a", "a", "b", "b"]);
    // A writer recovers its state from its earlier messages. Purge all but the last: a new writer must then fail.
    call_stream(&nats, "PURGE", &json!({"keep": 1})).await;
    assert_rejected(connect(&nats).await.publish(&client(), [Message::new("x")]).await, "without Topic::trim");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn foreign_messages_on_any_subject_stop_no_reader_writer_or_trim() {
    let nats = Nats::start(1);
    let topic = connect(&nats).await;
    let publish_foreign_messages = async || {
        // Foreign messages come from an ordinary NATS client. `l.shop=2Esink=2E0` is the test client's own subject
        // (`=2E` is an escaped dot), and `c.billing` is the named reader's. The SDK never uses the other two.
        for subject in ["l.shop=2Esink=2E0", "test", "l.shop.sink.0", "c.billing", "l.shop=2Esink=2E0"] {
            request(&nats, &format!("ratified.t.{subject}"), &json!({"hello": 1})).await;
        }
    };
    publish_foreign_messages().await;
    // Foreign messages surround each step: a write, a commit from a new instance, a repeated commit, and a plain
    // message.
    let handle = stage(&topic, &txn(1), &["a"]).await;
    for (topic, expected) in [(&connect(&nats).await, Committed::Now), (&topic, Committed::Already)] {
        publish_foreign_messages().await;
        assert_eq!(commit(topic, &txn(1), &handle).await, expected);
    }
    publish(&topic, "b", 1).await;
    publish_foreign_messages().await;
    for order in [Order::Commit, Order::Position] {
        let mut reader = topic.reader().order(order).named("billing".parse().unwrap()).until_end();
        reader.seek(None).await.unwrap();
        // In both delivery orders (by commit, and by position in the log), the foreign messages are skipped.
        assert_eq!(read(&mut reader).await, ["a", "b"]);
        reader.acknowledge(&reader.position()).await.unwrap();
    }
    // A trim keeps the messages that a named reader has not acknowledged. There are none, so it removes everything.
    topic.trim(None).await.unwrap();
    assert!(read_all(&topic).await.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_trim_frees_a_full_account_or_stream() {
    // In the first case the account's quota fills up. `max_bytes_required` makes the stream have a size limit of its
    // own, and the last case has three servers.
    for (members, limits, durability) in [
        (1, "max_file: 1MB", Durability::SyncAlways),
        (1, "max_file: 2MB, max_bytes_required: true", Durability::SyncAlways),
        (3, "max_file: 6MB, max_bytes_required: true", Durability::Replicated),
    ] {
        let nats = start_with_limits(members, limits);
        let topic = topic(&nats, "t", durability).await;
        let claims = claims(&topic).await;
        // A job also keeps key-value records, called *claims*, in the stream. They must survive the trim.
        claims.store().put("kept", b"1").await.unwrap();
        fill_consume_and_trim(&topic).await;
        assert_eq!(claims.store().get("kept").await.unwrap().unwrap(), b"1");
        // Little remains besides the message of 200,000 bytes that the helper publishes after its trim.
        assert!(call_stream(&nats, "INFO", &json!({})).await["state"]["bytes"].as_u64().unwrap() < 210_000);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_trim_of_a_full_stream_keeps_fences_commits_and_ongoing_transactions() {
    let mut nats = start_with_limits(1, "max_file: 1MB");
    let topic = connect(&nats).await;
    // Create the state that must survive: a commit, a fence that rejects epochs below 2, and an undecided transaction.
    // Then fill the stream with `count` messages.
    let done = stage(&topic, &txn(1), &["done"]).await;
    assert_eq!(commit(&topic, &txn(1), &done).await, Committed::Now);
    topic.sink().committer().await.unwrap().fence(&client(), Epoch::new(2)).await.unwrap();
    publish(&topic, "read", 30).await;
    let mut undecided = txn(2);
    undecided.epoch = Epoch::new(2);
    let handle = stage(&topic, &undecided, &["undecided"]).await;
    let count = fill(&topic).await;
    // The 31 messages are "done" and the 30 of "read".
    let position = reader_after(&topic, 31 + count).await.position();
    // A trim first appends a snapshot of each writer's state, but a full stream rejects that. So `reclaim` frees space
    // first: it saves the state in the metadata of JetStream consumers, and purges the messages that were read. Run
    // only that step, and then crash the NATS server.
    topic.log().reclaim(Some(position.at())).await.unwrap();
    nats.kill(0);
    nats.start_again(0);

    let topic = connect(&nats).await;
    // `txn(3)` has epoch 1, so the fence at epoch 2 must still reject it.
    assert_rejected(topic.sink().writer().await.unwrap().begin(&txn(3)).await, "fenced");
    // The purged commit is still recognised, and the undecided transaction can still commit.
    assert_eq!(commit(&topic, &txn(1), &done).await, Committed::Already);
    assert_eq!(commit(&topic, &undecided, &handle).await, Committed::Now);
    // After a complete trim, a reader still receives that transaction.
    topic.trim(Some(position.at())).await.unwrap();
    let mut reader = topic.reader().until_end();
    reader.seek(Some(&position)).await.unwrap();
    assert_eq!(read(&mut reader).await, ["undecided"]);
    // The complete trim has deleted the JetStream consumers in which `reclaim` saved the state.
    assert_eq!(call_stream(&nats, "INFO", &json!({})).await["state"]["consumer_count"], 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn freeing_space_keeps_the_unread_messages_of_the_lane_that_starts_the_stream() {
    let nats = start_with_limits(1, "max_file: 1MB");
    let topic = connect(&nats).await;
    // This lane has the stream's first frame, and no other before the cut.
    topic.sink().committer().await.unwrap().fence(&client(), Epoch::FIRST).await.unwrap();
    let cut = topic.log().bounds().await.unwrap().next;
    assert_eq!(cut.as_u64(), 2);
    let handle = stage(&topic, &txn(1), &["unread"]).await;
    assert_eq!(commit(&topic, &txn(1), &handle).await, Committed::Now);

    topic.log().reclaim(Some(cut)).await.unwrap();
    let mut reader = topic.reader().until_end();
    reader.seek(None).await.unwrap();
    assert_eq!(read(&mut reader).await, ["unread"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stream_limits_are_checked_at_connect_and_respected() {
    let nats = start_with_limits(1, "max_file: 10MB, max_bytes_required: true");
    // A stream of 1 GiB exceeds the account's quota, but one of 2 MiB fits.
    assert_rejected(builder(&nats.urls()).max_bytes(1 << 30).connect().await, "check max_bytes");
    builder(&nats.urls()).max_bytes(2 << 20).connect().await.unwrap();
    let mut config = call_stream(&nats, "INFO", &json!({})).await["config"].take();
    assert_eq!(config["max_bytes"], 2 << 20);
    // A topic needs NATS messages of at least 64 KiB, so a lower limit is rejected.
    config["max_msg_size"] = json!(1000);
    call_stream(&nats, "UPDATE", &config).await;
    assert_rejected(builder(&nats.urls()).connect().await, "max_msg_size is 1000");
    // With a limit just above that, the topic must split 300 KB of messages into appends that fit.
    config["max_msg_size"] = json!(70_000);
    call_stream(&nats, "UPDATE", &config).await;
    let topic = connect(&nats).await;
    topic.publish(&client(), vec![Message::new("x".repeat(10_000)); 30]).await.unwrap();
    assert_eq!(read_all(&topic).await.len(), 30);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn passwords_and_client_certificates_work_and_denials_are_permanent() {
    let dir = TempDir::new().unwrap();
    let authority = Authority::new("nats");
    let roots = dir.path().join("ca.pem");
    authority.write(&roots);
    let server = authority.issue(dir.path(), "server", &["127.0.0.1"]);
    let user = authority.issue(dir.path(), "shop", &[]);
    let settings = format!(
        "tls {{ cert_file: {:?}, key_file: {:?}, ca_file: {roots:?}, verify: true, timeout: 30 }}\n\
         authorization {{ timeout: 30, users: [{{user: shop, password: \"p@ss\"}}, \
         {{user: reader, password: r, permissions: {{publish: \"$JS.>\"}}}}] }}",
        server.certificate, server.key
    );
    // The server demands TLS with a client certificate. The user `shop` may do anything. The user `reader` may only
    // call the JetStream API, so it can read but not append.
    let nats = Nats::start_with(1, &settings);
    // Without the test's certificate authority, the server is not trusted.
    assert_rejected(builder(&nats.urls()).connect().await, "root_certificates");
    // With both certificates, `shop` can write, using its percent-encoded password from the URL.
    let url = nats.urls().replace("nats://", "tls://shop:p%40ss@");
    let secured = || builder(&url).root_certificates(&roots).client_certificate(&user.certificate, &user.key);
    publish(&Topic::new(secured().connect().await.unwrap()).unwrap(), "x", 1).await;
    let reader = Topic::new(secured().user_and_password("reader", "r").connect().await.unwrap()).unwrap();
    assert_eq!(read_all(&reader).await, ["x"]);
    assert_rejected(reader.publish(&client(), [Message::new("y")]).await, "grant the user");
    // Connecting fails with a wrong password, with no certificates, and without the client certificate.
    assert_rejected(secured().user_and_password("shop", "wrong").connect().await, "check the credentials");
    assert_rejected(builder(&url).connect().await, "root_certificates");
    assert!(builder(&url).root_certificates(&roots).connect().await.is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_keeps_claims_without_access_to_consumers() {
    // Claims are a job's key-value records in the stream. They must work for a user who is denied the consumer API.
    let settings = "authorization { users: [{user: a, password: b, permissions: {publish: {deny: \
        \"$JS.API.CONSUMER.>\"}}}] }\nno_auth_user: a";
    let nats = Nats::start_with(1, settings);
    let topic = connect(&nats).await;
    assert_keeps_claims(&topic, &connect(&nats).await).await;
    let claims = claims(&topic).await;
    call_stream(&nats, "DELETE", &json!({})).await;
    // A deleted stream must be reported as a loss, and not as an empty list of claims.
    assert!(claims.store().list().await.unwrap_err().is_lost());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_accept_passes_all_trimmed_and_purged_messages_and_no_others() {
    let nats = Nats::start(1);
    let topic = connect(&nats).await;
    let other = "other".parse().unwrap();
    // The operator command `accept` lets a job continue after its input was lost. `accept_and_read` runs it for a job
    // at the position `start`, and returns the messages that the job then reads.
    let start = topic.reader().position();
    // Write a transaction's message, then "a", and then the transaction's commit marker.
    let cut = stage(&topic, &txn(1), &["trimmed"]).await;
    let keep_from = log_end(&topic).await;
    publish(&topic, "a", 1).await;
    assert_eq!(commit(&topic, &txn(1), &cut).await, Committed::Now);
    // Trimming the log directly skips the checks of `Topic::trim`. It removes the transaction's message, but leaves its
    // commit marker.
    topic.log().trim(keep_from).await.unwrap();
    assert_eq!(read_all(&topic).await, ["a"], "a new reader skips the transaction that the trim has cut");
    // Interleave another client's messages, and purge them. That leaves two gaps in the middle and one at the end.
    for text in ["b", "c"] {
        topic.publish(&other, [Message::new("purged")]).await.unwrap();
        publish(&topic, text, 1).await;
    }
    topic.publish(&other, [Message::new("purged")]).await.unwrap();
    call_stream(&nats, "PURGE", &json!({"filter": "ratified.t.l.other"})).await;
    // In either delivery order, a single `accept` must skip all losses and keep every intact message.
    assert_eq!(accept_and_read(&topic, Order::Commit, &start).await, ["a", "b", "c"]);
    let start = topic.reader().order(Order::Position).position();
    assert_eq!(accept_and_read(&topic, Order::Position, &start).await, ["a", "b", "c"]);
}
