//! The operator API: stuck transactions, manual resolution, dry runs, the audit log, the event feed and the overview.

use serde_json::{Value, json};

use crate::support::{Http, StoreControl, T1, T2, config, start};

fn txn(id: &str) -> String {
    format!("/v1/clients/c/txns/{id}")
}

/// Opens client `c` and prepares T1.
async fn prepare_one(http: &Http) {
    http.open("c").await;
    assert_eq!(http.begin("c", T1).await.status, 201);
    let response = http.post(&format!("{}/prepare", txn(T1)), json!({"epoch": 1, "checkpointId": 42})).await;
    assert_eq!(response.status, 200);
}

#[tokio::test]
async fn resolving_a_stuck_transaction_is_audited_durably() {
    let control = StoreControl::new();
    let handle = start(&control, config()).await;
    let http = Http::to(&handle);
    prepare_one(&http).await;
    let stuck = http.get("/v1/stuck?clientPrefix=c").await.body["items"][0].clone();
    assert_eq!((&stuck["txn"]["txnId"], &stuck["openedBy"]), (&json!(T1), &json!("127.0.0.1")));
    assert_eq!(stuck["waitsFor"]["kind"], "JOB_COMMIT");

    let body = json!({"outcome": "ABORT", "reason": "gone", "actor": "mk", "ifState": "PREPARED"});
    let resolve = format!("{}/resolve", txn(T1));
    let writes = control.writes();
    let dry_run = http.post(&format!("{resolve}?dryRun=true"), body.clone()).await;
    assert_eq!((dry_run.status, &dry_run.body["state"]), (200, &json!("PREPARED")));
    assert_eq!(
        (&dry_run.body["dryRun"]["after"], control.writes()),
        (&json!("ABORTED"), writes),
        "a dry run must not write"
    );
    assert_eq!(http.post(&resolve, body.clone()).await.body["state"], "ABORTED");
    assert_eq!(http.post(&resolve, body).await.body["replayed"], true);

    let audit = http.get("/v1/audit").await.body;
    assert_eq!(audit["items"].as_array().unwrap().len(), 1, "{audit}");
    let action = &audit["items"][0];
    assert_eq!(action["by"], json!({"name": null, "actor": "mk", "address": "127.0.0.1", "trace": null}));
    assert_eq!(
        (&action["reason"], &action["before"], &action["after"]),
        (&json!("gone"), &json!("PREPARED"), &json!("ABORTED"))
    );
    let after_crash = start(&control.crash(), config()).await;
    assert_eq!(
        Http::to(&after_crash).get("/v1/audit").await.body,
        audit,
        "the audit record must be durable before the response"
    );
}

#[tokio::test]
async fn operator_action_is_counted_and_audited_with_its_trace_id() {
    let handle = start(&StoreControl::new(), config()).await;
    let http = Http::to(&handle);
    let forget = async |client: &str, traces: &[&str]| {
        http.open(client).await;
        let mut request =
            http.request("POST", &format!("/v1/clients/{client}/forget")).json(&json!({"reason": "gone"}));
        for trace in traces {
            request = request.header("traceparent", *trace);
        }
        assert_eq!(request.send().await.unwrap().status(), 200);
    };
    let trace = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
    forget("a", &[trace]).await;
    // A malformed or repeated `traceparent` header is ignored.
    forget("b", &["00-\t"]).await;
    forget("c", &[trace, trace]).await;
    let audit = http.get("/v1/audit").await.body;
    let traces: Vec<_> = audit["items"].as_array().unwrap().iter().map(|action| &action["by"]["trace"]).collect();
    assert_eq!(traces, [&json!("4bf92f3577b34da6a3ce929d0e0e4736"), &json!(null), &json!(null)]);
    let metrics = http.request("GET", "/metrics").send().await.unwrap().text().await.unwrap();
    assert!(metrics.contains("\nratified_operator_acts_total{act=\"FORGET\"} 3\n"), "{metrics}");
    assert!(metrics.contains("\nratified_operator_acts_total{act=\"RESOLVE\"} 0\n"), "{metrics}");
}

#[tokio::test]
async fn dry_run_parameter_rejects_other_spellings_of_true() {
    let handle = start(&StoreControl::new(), config()).await;
    let http = Http::to(&handle);
    prepare_one(&http).await;
    let body = json!({"outcome": "ABORT", "reason": "gone"});
    for value in ["1", "", "yes", "TRUE"] {
        let response = http.post(&format!("{}/resolve?dryRun={value}", txn(T1)), body.clone()).await;
        assert_eq!(response.rejection(), (400, "INVALID_ARGUMENT"), "{value}");
    }
    assert_eq!(http.get(&txn(T1)).await.body["state"], "PREPARED");
}

#[tokio::test]
async fn events_are_published_once_durable_and_wake_a_long_poll() {
    let control = StoreControl::new();
    let handle = start(&control, config()).await;
    let http = Http::to(&handle);
    http.open("c").await;
    let initial = http.get("/v1/events").await.body;
    assert_eq!(initial, json!({"items": [], "cursor": "1.0", "gap": false}));
    control.hold_syncs();
    let begin = tokio::spawn({
        let http = http.clone();
        async move { http.begin("c", T1).await.status }
    });
    control.wait_for_sync(3).await;
    assert_eq!(http.get("/v1/events?after=1.0").await.body["items"], json!([]), "the begin is not durable yet");
    let long_poll = tokio::spawn({
        let http = http.clone();
        async move { http.get("/v1/events?after=1.0&waitMs=30000&clientPrefix=c").await.body }
    });
    control.release();
    assert_eq!(begin.await.unwrap(), 201);
    let page = long_poll.await.unwrap();
    let event = &page["items"][0];
    assert_eq!((&event["txnId"], &event["from"], &event["to"]), (&json!(T1), &Value::Null, &json!("OPEN")));
    http.begin("c", T2).await;
    let cursor = page["cursor"].as_str().unwrap();
    assert_eq!(http.get(&format!("/v1/events?after={cursor}")).await.body["items"][0]["txnId"], T2);
    assert_eq!(
        http.get("/v1/events?after=9.1").await.body["gap"],
        true,
        "the cursor is from another start of the coordinator"
    );
    assert_eq!(http.get("/v1/events?after=x").await.rejection(), (400, "INVALID_ARGUMENT"));
}

#[tokio::test]
async fn long_poll_does_not_delay_shutdown() {
    let handle = start(&StoreControl::new(), config()).await;
    let http = Http::to(&handle);
    let long_poll = tokio::spawn(async move { http.get("/v1/events?after=1.0&waitMs=30000").await.status });
    // This round trip gives the long poll time to arrive. If it arrives later, it is rejected, which is also fine.
    assert_eq!(Http::to(&handle).get("/readyz").await.status, 200);
    handle.shutdown().await.unwrap();
    drop(long_poll);
}

#[tokio::test]
async fn overview_reports_totals_and_config_reports_effective_values() {
    let mut changed = config();
    changed.max_queue = 77;
    let handle = start(&StoreControl::new(), changed).await;
    let http = Http::to(&handle);
    prepare_one(&http).await;
    let overview = http.get("/v1/overview").await.body;
    assert_eq!((&overview["ready"], &overview["warnings"]), (&json!(true), &json!([])));
    assert_eq!(overview["totals"]["transactions"], json!({"ABORTING": 0, "COMMITTING": 0, "OPEN": 0, "PREPARED": 1}));
    assert_eq!((&overview["totals"]["clients"], &overview["pointMs"]), (&json!(1), &json!(10_000)));
    let keys = http.get("/v1/config").await.body["keys"].as_array().unwrap().clone();
    let key = |name: &str| keys.iter().find(|key| key["name"] == name).unwrap().clone();
    assert_eq!((&key("max_queue")["value"], &key("max_queue")["isDefault"]), (&json!(77), &json!(false)));
    assert_eq!(
        (&key("gc_interval_seconds")["value"], &key("gc_interval_seconds")["isDefault"]),
        (&json!(300), &json!(true))
    );
}
