//! Tests the limits of names, ids, bodies and fields. A value at its limit is accepted, and the next one is rejected.

use ratified_tests::{
    compare::summary,
    config::Config,
    process::Ratifyd,
    session::{Session, id, incarnation, padded},
};
use serde_json::{Value, json};

#[tokio::test]
async fn client_and_participant_names_are_validated() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let raw = ratifyd.raw();
    let body = json!({"incarnation": incarnation(1), "create": true});
    let longest = "a".repeat(200);
    for name in ["a", "0", "orders-job.sink.3", "A._:@~-z", longest.as_str()] {
        raw.post(&format!("/v1/clients/{name}/open"), body.clone()).await.ok(200);
        raw.post(&format!("/v1/participants/{name}/retire"), json!({"reason": "x"})).await.ok(200);
    }
    let too_long = "a".repeat(201);
    for name in [".a", "-a", "_a", "a%2Fb", "a%20b", "%C3%A4", "a%00", "a+b", too_long.as_str()] {
        let rejection = raw.post(&format!("/v1/clients/{name}/open"), body.clone()).await.rejected("INVALID_ARGUMENT");
        assert!(rejection.detail().contains("clientName"), "{name}: {}", rejection.text);
        let rejection = raw.get(&format!("/v1/participants/{name}/decisions")).await.rejected("INVALID_ARGUMENT");
        assert!(rejection.detail().contains("participant"), "{name}: {}", rejection.text);
    }
}

#[tokio::test]
async fn transaction_id_must_be_a_canonical_uuid_v7() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    for invalid in [
        "0190F2C4-7A61-7C3E-9D0A-0D0F6B1C2E3F",
        "0190f2c47a617c3e9d0a0d0f6b1c2e3f",
        "%7B0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f%7D",
        "0190f2c4-7a61-4c3e-9d0a-0d0f6b1c2e3f",
        "0190f2c4-7a61-7c3e-1d0a-0d0f6b1c2e3f",
        "1",
    ] {
        let path = format!("/v1/clients/c/txns/{invalid}");
        let rejection = c.raw.put(&path, json!({"epoch": 1})).await.rejected("INVALID_ARGUMENT");
        assert!(rejection.detail().contains("txnId"), "{invalid}: {}", rejection.text);
        c.raw.get(&format!("/v1/preserver/c/{invalid}")).await.rejected("INVALID_ARGUMENT");
    }
}

#[tokio::test]
async fn body_is_limited_to_one_mebibyte() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    let padded_body = |bytes| padded(&json!({"epoch": 1}), bytes);
    c.raw.bytes("PUT", &c.path(1), "application/json", padded_body(1024 * 1024)).await.ok(201);
    c.raw.bytes("PUT", &c.path(2), "application/json", padded_body(1024 * 1024 + 1)).await.rejected("TOO_LARGE");
    c.get(2).await.rejected("TXN_NOT_FOUND");
}

#[tokio::test]
async fn payload_is_limited_to_64_kibibytes() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    // 65536 and 65537 bytes, base64.
    let largest = "A".repeat(87_382) + "==";
    let too_large = "A".repeat(87_383) + "=";
    for n in 1..=2 {
        c.begin(n, json!({})).await.ok(201);
    }
    c.prepare(1, json!({"payload": too_large})).await.rejected("TOO_LARGE");
    c.commit(1, json!({"payload": too_large})).await.rejected("TOO_LARGE");
    assert_eq!(c.prepare(1, json!({"payload": largest})).await.ok(200)["payload"], largest);
    assert_eq!(c.commit(2, json!({"payload": largest})).await.ok(200)["payload"], largest);
}

#[tokio::test]
async fn a_payload_is_standard_padded_base64() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    c.begin(1, json!({})).await.ok(201);
    for invalid in [json!("-_8="), json!("+/8"), json!("!"), json!(5), json!([1])] {
        let rejection = c.prepare(1, json!({"payload": invalid})).await.rejected("INVALID_ARGUMENT");
        assert!(rejection.detail().contains("payload"), "{invalid}: {}", rejection.text);
    }
    assert_eq!(c.prepare(1, json!({"payload": "+/8="})).await.ok(200)["payload"], "+/8=");
}

#[tokio::test]
async fn fields_of_begin_are_accepted_up_to_their_limits() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    let labels = |count: usize, key_bytes: usize, value_bytes: usize| -> Value {
        (0..count)
            .map(|i| (format!("{i:0key_bytes$}"), json!("v".repeat(value_bytes))))
            .collect::<serde_json::Map<_, _>>()
            .into()
    };
    let participants = |n: usize| (0..n).map(|i| format!("p{i}")).collect::<Vec<_>>();
    let mut n = 0;
    for (is_valid, body) in [
        (true, json!({"timeoutMs": 604_800_000})),
        (false, json!({"timeoutMs": 604_800_001})),
        (false, json!({"timeoutMs": 0})),
        (false, json!({"timeoutMs": "60000"})),
        (false, json!({"timeoutMs": 1.5})),
        (true, json!({"labels": labels(16, 256, 256)})),
        (false, json!({"labels": labels(17, 2, 0)})),
        (false, json!({"labels": labels(1, 257, 0)})),
        (false, json!({"labels": labels(1, 1, 257)})),
        (false, json!({"labels": {"a": 1}})),
        (true, json!({"participants": participants(100)})),
        (false, json!({"participants": participants(101)})),
        (false, json!({"participants": ["not ok"]})),
        (false, json!({"participants": "p"})),
        (false, json!({"requirePrepare": 1})),
        (false, json!({"checkpointId": 1})),
    ] {
        n += 1;
        let reply = c.begin(n, body.clone()).await;
        if is_valid {
            reply.ok(201);
        } else {
            let rejection = reply.rejected("INVALID_ARGUMENT");
            let field = body.as_object().and_then(|fields| fields.keys().next()).map_or("", |key| key.as_str());
            assert!(rejection.detail().contains(field), "{body}: {}", rejection.text);
            c.get(n).await.rejected("TXN_NOT_FOUND");
        }
    }
}

#[tokio::test]
async fn fields_of_prepare_are_accepted_up_to_their_limits() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    for n in 1..=2 {
        c.begin(n, json!({})).await.ok(201);
    }
    for (field, value) in [
        ("preparedTimeoutMs", json!(0)),
        ("preparedTimeoutMs", json!(604_800_001)),
        ("checkpointId", json!(-1)),
        ("checkpointId", json!("7")),
        ("checkpointId", json!(1.5)),
        ("timeoutMs", json!(5)),
    ] {
        let rejection = c.prepare(1, json!({field: value})).await.rejected("INVALID_ARGUMENT");
        assert!(rejection.detail().contains(field), "{field} {value}: {}", rejection.text);
    }
    let prepared = c.prepare(1, json!({"checkpointId": u64::MAX, "preparedTimeoutMs": 604_800_000})).await.ok(200);
    assert_eq!(prepared["checkpointId"], u64::MAX);
    assert_eq!(c.commit(2, json!({"checkpointId": 0})).await.ok(200)["checkpointId"], 0);
}

#[tokio::test]
async fn transaction_is_limited_to_a_hundred_participants_however_they_join() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    let most = (0..99).map(|i| format!("p{i}")).collect::<Vec<_>>();
    c.begin(1, json!({"participants": most})).await.ok(201);
    c.register(1, "hundredth").await.ok(201);
    c.register(1, "beyond").await.rejected("INVALID_ARGUMENT");
    assert_eq!(summary(&c.register(1, "hundredth").await), "200 OPEN replayed");
}

#[tokio::test]
async fn smaller_body_limits_can_be_configured() {
    let config = Config::new().with("max_body_bytes", 1024).with("max_batch_body_bytes", 2048);
    let ratifyd = Ratifyd::start(config).await;
    let c = Session::open(&ratifyd.raw(), "c", 1).await;
    let begin = |bytes| padded(&json!({"epoch": 1}), bytes);
    c.raw.bytes("PUT", &c.path(1), "application/json", begin(1024)).await.ok(201);
    c.raw.bytes("PUT", &c.path(2), "application/json", begin(1025)).await.rejected("TOO_LARGE");
    let batch = |bytes| padded(&json!({"operations": [{"op": "get", "txnId": id(1)}]}), bytes);
    c.raw.bytes("POST", "/v1/clients/c/batch", "application/json", batch(2048)).await.ok(200);
    c.raw.bytes("POST", "/v1/clients/c/batch", "application/json", batch(2049)).await.rejected("TOO_LARGE");
}
