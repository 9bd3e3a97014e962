//! The values in `/metrics`, and its conformance to the Prometheus text format and naming rules. To check the format by
//! hand, run `curl -s localhost:7117/metrics | promtool check metrics`.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;

use crate::support::{Http, Response, StoreControl, T1, T2, config, start};

async fn scrape(http: &Http) -> String {
    http.request("GET", "/metrics").send().await.unwrap().text().await.unwrap()
}

/// Returns the name, the unparsed labels and the value of each sample.
fn samples(text: &str) -> Vec<(String, String, f64)> {
    let sample = |line: &str| {
        let (series, value) = line.rsplit_once(' ').unwrap();
        let (name, labels) = series.split_once('{').unwrap_or((series, "}"));
        (name.to_owned(), labels.strip_suffix('}').unwrap().to_owned(), value.parse().unwrap())
    };
    text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).map(sample).collect()
}

/// Returns the value of a series, which is given with its labels.
fn value(text: &str, series: &str) -> f64 {
    let found = text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
    found.unwrap_or_else(|| panic!("{series} is not in {text}")).parse().unwrap()
}

/// Returns the metric family of a sample, which for a histogram is its name without the suffix.
fn family<'a>(name: &'a str, types: &BTreeMap<&str, &str>) -> &'a str {
    let base = ["_bucket", "_sum", "_count"].iter().find_map(|suffix| name.strip_suffix(suffix));
    base.filter(|base| types.get(base).is_some_and(|kind| *kind == "histogram")).unwrap_or(name)
}

#[tokio::test]
async fn output_follows_the_prometheus_format_and_naming_rules() {
    let handle = start(&StoreControl::new(), config()).await;
    let http = Http::to(&handle);
    http.open("c").await;
    http.begin("c", T1).await;
    http.get("/nowhere").await;
    let text = scrape(&http).await;
    let metadata = |kind: &str| -> Vec<(&str, &str)> {
        let prefix = format!("# {kind} ");
        text.lines().filter_map(|line| line.strip_prefix(prefix.as_str())?.split_once(' ')).collect()
    };
    let types: BTreeMap<&str, &str> = metadata("TYPE").into_iter().collect();
    assert_eq!(types.len(), metadata("TYPE").len(), "each family must have one TYPE line");
    let helps: BTreeMap<&str, &str> = metadata("HELP").into_iter().collect();
    let mut series = BTreeSet::new();
    for (name, labels, _) in samples(&text) {
        let family = family(&name, &types);
        assert!(series.insert(format!("{name}{{{labels}")), "{name}{{{labels}}} is duplicated");
        assert!(helps.get(family).is_some_and(|help| !help.is_empty()), "{family} has no HELP");
        let is_counter = types.get(family).is_some_and(|metric_type| *metric_type == "counter");
        assert_eq!(is_counter, family.ends_with("_total"), "{family}: exactly the counters must end with _total");
        assert!(family.starts_with("ratified_") || family.starts_with("process_"), "{family}");
        assert!(family.bytes().all(|b| matches!(b, b'a'..=b'z' | b'_')), "{family} is not in snake case");
        for unit in ["_ms", "_millis", "_minutes", "_hours", "_kb", "_mb"] {
            assert!(!family.ends_with(unit), "{family} is not in a base unit");
        }
        assert_eq!(labels.contains("le="), name.ends_with("_bucket"), "{name}{{{labels}}}");
    }
    assert_eq!(types.keys().collect::<Vec<_>>(), helps.keys().collect::<Vec<_>>());
}

#[tokio::test]
async fn requests_are_counted_by_route_and_status_and_rejections_by_code() {
    let handle = start(&StoreControl::new(), config()).await;
    let http = Http::to(&handle);
    http.open("c").await;
    http.begin("c", T1).await;
    http.begin("c", T1).await;
    http.begin("d", T2).await;
    for path in ["/nowhere", "/v1/else/where", "/v1/clients?x=1"] {
        http.get(path).await;
    }
    for (method, path) in [("DELETE", "/v1/clients"), ("BREW", "/healthz"), ("HEAD", "/healthz")] {
        Response::read(http.request(method, path).send().await.unwrap()).await;
    }
    http.post("/v1/clients/c/batch", json!({"operations": [{"op": "get", "txnId": T2}]})).await;
    let text = scrape(&http).await;
    let requests = |method: &str, route: &str, status: &str| {
        let labels = format!("method=\"{method}\",route=\"{route}\",status=\"{status}\"");
        value(&text, &format!("ratified_http_requests_total{{{labels}}}"))
    };
    let txn = "/v1/clients/{clientName}/txns/{txnId}";
    assert_eq!(requests("POST", "/v1/clients/{clientName}/open", "200"), 1.0);
    assert_eq!(
        (requests("PUT", txn, "201"), requests("PUT", txn, "200"), requests("PUT", txn, "404")),
        (1.0, 1.0, 1.0)
    );
    assert_eq!(requests("GET", "none", "404"), 2.0, "unknown paths must not become label values");
    assert_eq!(requests("GET", "/v1/clients", "400"), 1.0);
    assert_eq!((requests("other", "/v1/clients", "405"), requests("other", "/healthz", "405")), (1.0, 1.0));
    assert_eq!(requests("HEAD", "/healthz", "200"), 1.0);
    let rejections = |code: &str| value(&text, &format!("ratified_refusals_total{{code=\"{code}\"}}"));
    assert_eq!(
        (rejections("CLIENT_NOT_FOUND"), rejections("ROUTE_NOT_FOUND"), rejections("INVALID_ARGUMENT")),
        (1.0, 2.0, 1.0)
    );
    assert_eq!((rejections("METHOD_NOT_ALLOWED"), rejections("TXN_NOT_FOUND"), rejections("FENCED")), (2.0, 0.0, 0.0));
}

#[tokio::test]
async fn latency_is_reported_by_route_and_status_class() {
    let handle = start(&StoreControl::new(), config()).await;
    let http = Http::to(&handle);
    http.open("c").await;
    http.begin("c", T1).await;
    http.begin("d", T2).await;
    http.get(&format!("/v1/clients/c/txns/{T1}?waitMs=60")).await;
    let text = scrape(&http).await;
    let txn_labels = "route=\"/v1/clients/{clientName}/txns/{txnId}\",status=";
    let name = "ratified_http_request_seconds";
    let histogram =
        |suffix: &str, class: &str, le: &str| value(&text, &format!("{name}_{suffix}{{{txn_labels}\"{class}\"{le}}}"));
    assert_eq!((histogram("count", "2xx", ""), histogram("count", "4xx", "")), (2.0, 1.0));
    assert_eq!((histogram("bucket", "2xx", ",le=\"+Inf\""), histogram("bucket", "4xx", ",le=\"30\"")), (2.0, 1.0));
    assert!(histogram("bucket", "2xx", ",le=\"0.05\"") <= 1.0, "one request waited for 60 ms");
    assert!(histogram("sum", "2xx", "") > 0.05, "the sum must include the wait, which may end up to 1 ms early");
    let buckets = samples(&text).into_iter().filter(|(sample_name, labels, _)| {
        sample_name == &format!("{name}_bucket") && labels.starts_with("route=\"/v1/clients/{clientName}/open\"")
    });
    let counts: Vec<_> = buckets.map(|(_, _, count)| count).collect();
    assert_eq!(counts.len(), 13);
    assert!(counts.is_sorted(), "{counts:?}");
}

#[tokio::test]
async fn connection_process_and_build_metrics_are_exported() {
    let handle = start(&StoreControl::new(), config()).await;
    let idle = tokio::net::TcpStream::connect(handle.local_addr()).await.unwrap();
    let http = Http::to(&handle);
    // Connections are accepted in order, so the idle one is counted before this request is served.
    let text = scrape(&http).await;
    assert_eq!(value(&text, "ratified_connections_open"), 2.0);
    assert_eq!(value(&text, "ratified_connections_accepted_total"), 2.0);
    assert_eq!(value(&text, "ratified_connections_refused_total"), 0.0);
    assert_eq!(value(&text, "ratified_accept_errors_total"), 0.0);
    assert_eq!(value(&text, "ratified_store_up"), 1.0);
    drop(idle);
    while value(&scrape(&http).await, "ratified_connections_open") > 1.0 {}
    let version = env!("CARGO_PKG_VERSION");
    assert_eq!(value(&text, &format!("ratified_build_info{{version=\"{version}\"}}")), 1.0);
    assert!(value(&text, "process_start_time_seconds") > 1_600_000_000.0);
    assert!(value(&text, "process_resident_memory_bytes") > 1_000_000.0);
    let open = value(&text, "process_open_fds");
    let max = value(&text, "process_max_fds");
    assert!(open > 3.0 && max >= open, "{open} of {max}");
    assert!(value(&text, "process_threads") >= 2.0);
    assert!(value(&text, "process_cpu_seconds_total") >= 0.0);
}

#[tokio::test]
async fn payload_bytes_are_exported_under_both_names() {
    let handle = start(&StoreControl::new(), config()).await;
    let http = Http::to(&handle);
    http.open("c").await;
    http.begin("c", T1).await;
    http.post(&format!("/v1/clients/c/txns/{T1}/prepare"), json!({"epoch": 1, "payload": "AAAA"})).await;
    let text = scrape(&http).await;
    for series in ["ratified_payload_bytes", "ratified_memory_bytes{kind=\"payload\"}"] {
        assert_eq!(value(&text, series), 3.0, "{series}");
    }
}
