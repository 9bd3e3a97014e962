//! Evaluates the shipped alert rules on the metrics of jobs that read a streaming feed.
//!
//! A feed that is only quiet must raise no alert. A dead feed, whose connections keep closing or failing, must raise
//! the outage alert. The jobs run on Tokio's paused clock.

use std::{collections::BTreeMap, fs, path::Path, time::Duration};

use futures_util::{StreamExt as _, stream, stream::BoxStream};
use metrics_exporter_prometheus::PrometheusBuilder;
use ratified::{job::Page, prelude::*, testkit::MemorySink};
use serde_json::{Value, json};

use crate::outside::promtool;

/// The number of scrapes. Together they span several idle reconnects. The rules see each sample as one minute.
const SAMPLES: usize = 20;
const SAMPLE_PERIOD: Duration = Duration::from_secs(8);

type Connect = fn() -> Pages;
type Pages = BoxStream<'static, Result<Page<u64, u64>, Cause>>;

/// Runs a job, and returns its metrics as input series for `promtool`. The job's first connection delivers one event,
/// and `reconnect` supplies the later connections.
async fn scrape(name: &str, reconnect: fn() -> Pages) -> Vec<Value> {
    let recorder = PrometheusBuilder::new().build_recorder();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let source = StreamSource::new(move |cursor: Option<u64>| async move {
        Ok(if cursor.is_none() { stream::iter([Ok(Page::new(vec![1], 1))]).boxed() } else { reconnect() })
    });
    let job = Job::named(name).source(source).sink(MemorySink::new()).state_in_destination().stop_on_signals(false);
    let running = tokio::spawn(job.run());
    let mut series = BTreeMap::<String, Vec<String>>::new();
    for sample in 0..SAMPLES {
        tokio::time::sleep(SAMPLE_PERIOD).await;
        for line in recorder.handle().render().lines().filter(|line| line.starts_with("ratified_")) {
            let (name, value) = line.rsplit_once(' ').unwrap();
            // In promtool's notation, `_` is a sample from before the series existed.
            series.entry(name.to_owned()).or_insert_with(|| vec!["_".to_owned(); sample]).push(value.to_owned());
        }
    }
    assert!(!running.is_finished(), "{:?}", running.await);
    running.abort();
    running.await.unwrap_err();
    series.into_iter().map(|(name, values)| json!({"series": name, "values": values.join(" ")})).collect()
}

#[tokio::test(start_paused = true)]
async fn dead_feed_raises_an_alert_and_a_quiet_one_does_not() {
    let heartbeat = || stream::iter([Ok(Page::new(Vec::new(), None))]).boxed();
    let outage = json!([{"labels": r#"{alertname="RatifiedJobOutage"}"#, "value": 1}]);
    let feeds: [(&str, Connect, bool); 4] = [
        ("quiet", || stream::pending().boxed(), false),
        ("polled", heartbeat, false),
        ("closing", || stream::empty().boxed(), true),
        ("revoked", || stream::iter([Err(Cause::temporary("closed: invalid key (1008)"))]).boxed(), true),
    ];
    let mut tests = Vec::new();
    for (name, reconnect, is_dead) in feeds {
        // A dead feed may also raise the alert for a job without progress.
        let selector = if is_dead { r#"alertname="RatifiedJobOutage""# } else { r#"severity=~".+""# };
        let check = json!({
            "expr": format!(r#"group by (alertname) (ALERTS{{alertstate="firing", {selector}}})"#),
            "eval_time": format!("{}m", SAMPLES - 1),
            "exp_samples": if is_dead { outage.clone() } else { json!([]) },
        });
        let series = scrape(name, reconnect).await;
        assert!(series.iter().any(|series| series["series"] == "ratified_sdk_source_lag_seconds"), "{name}");
        tests.push(json!({"name": name, "interval": "1m", "input_series": series, "promql_expr_test": [check]}));
    }
    let rules = Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples/deploy/alerts.yml");
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, json!({"rule_files": [rules], "evaluation_interval": "1m", "tests": tests}).to_string()).unwrap();
    promtool(&["test", "rules"], &[file.path()]);
}
