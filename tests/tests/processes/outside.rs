//! Checks the files in `examples/deploy`: the Prometheus alert rules, the Grafana dashboard and the systemd unit.
//!
//! The tests use `promtool` and `systemd-analyze`, and compare the files with a running coordinator.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    process::{Command, Output},
};

use ratified_tests::{binary, config::Config, poll, process::Ratifyd, session::Session, strace::Strace};
use rustix::process::Signal;
use serde_json::{Value, json};

/// Returns the path of a file in `examples/deploy`.
fn file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples/deploy").join(name)
}

/// Reads a file in `examples/deploy`.
fn text(name: &str) -> String {
    fs::read_to_string(file(name)).unwrap()
}

/// Runs a command. If it cannot be started, the panic names the Debian `package` to install.
fn run(package: &str, command: &mut Command) -> Output {
    let result = command.output();
    result.unwrap_or_else(|error| {
        panic!("{command:?}: {error}; install the package {package}, or run scripts/test downloads")
    })
}

/// Runs a command, asserts that it succeeds, and returns its stdout.
fn stdout_of(package: &str, command: &mut Command) -> String {
    let output = run(package, command);
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{command:?}: {stdout}{}", String::from_utf8_lossy(&output.stderr));
    stdout
}

pub(crate) fn promtool(arguments: &[&str], files: &[&Path]) -> String {
    stdout_of("prometheus", Command::new("promtool").args(arguments).args(files))
}

/// Returns the dashboard's PromQL queries, with Grafana's interval variables substituted.
fn grafana_queries() -> Vec<String> {
    let dashboard: Value = serde_json::from_str(&text("grafana.json")).unwrap();
    let panels = dashboard["panels"].as_array().unwrap().iter();
    let targets = panels.flat_map(|panel| panel["targets"].as_array().into_iter().flatten());
    let annotation = &dashboard["annotations"]["list"][0];
    let expressions = targets.chain([annotation]).map(|target| target["expr"].as_str().unwrap());
    expressions.map(|query| query.replace("$__rate_interval", "5m").replace("$__interval", "5m")).collect()
}

#[test]
fn alert_rules_pass_their_promtool_tests() {
    let tests = ["alerts_test.yml", "alerts_days_test.yml", "alerts_jobs_test.yml"];
    promtool(&["test", "rules"], &tests.map(file).each_ref().map(PathBuf::as_path));
    let rules = text("alerts.yml");
    let test_files = tests.map(text).concat();
    let alerts: Vec<_> = rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")).collect();
    assert!(alerts.len() >= 17, "{alerts:?}");
    for alert in alerts {
        assert!(test_files.contains(&format!("alertname=\"{alert}\"")), "{alert} is in no test");
    }
}

/// Returns the panels that show a single number.
fn stat_panels() -> Vec<Value> {
    let dashboard: Value = serde_json::from_str(&text("grafana.json")).unwrap();
    dashboard["panels"].as_array().unwrap().iter().filter(|panel| panel["type"] == "stat").cloned().collect()
}

#[test]
fn grafana_shows_no_old_or_missing_number_as_healthy() {
    for panel in stat_panels() {
        // A range query would keep the last value of a coordinator that is down.
        assert_eq!(panel["targets"][0]["instant"], true, "{}", panel["title"]);
        let missing = &panel["fieldConfig"]["defaults"]["mappings"][0]["options"]["result"];
        assert!(panel["options"]["colorMode"] == "none" || missing["color"] == "gray", "{}", panel["title"]);
    }
}

#[test]
fn the_first_row_in_grafana_counts_stopped_jobs_and_coordinators() {
    // All is well for ten minutes. The parked job's pods then disappear.
    let series = [
        (r#"up{job="ratifyd", instance="a"}"#, "1x30"),
        (r#"up{job="ratifyd", instance="b"}"#, "1x10 0x20"),
        (r#"ratified_job_active{client="healthy", instance="a"}"#, "1x30"),
        (r#"ratified_job_active{client="healthy", instance="b"}"#, "0x30"),
        (r#"ratified_job_active{client="gone"}"#, "1x10 stale"),
        (r#"ratified_job_active{client="parked", instance="a"}"#, "1x10 0x5 stale"),
        (r#"ratified_job_parked{client="parked", instance="a"}"#, "0x10 1x5 stale"),
        (r#"ratified_job_parked{client="parked", instance="b"}"#, "0x10 1x5 stale"),
        (r#"ratified_job_active{client="paused"}"#, "1x10 0x20"),
        (r#"ratified_job_paused{client="paused"}"#, "0x10 1x20"),
    ];
    let mut checks = Vec::new();
    for panel in stat_panels().iter().filter(|panel| panel["gridPos"]["y"] == 0) {
        for (time, count) in [("5m", 0), ("30m", 1)] {
            let samples = json!([{"labels": "{}", "value": count}]);
            checks.push(json!({"expr": panel["targets"][0]["expr"], "eval_time": time, "exp_samples": samples}));
        }
    }
    assert_eq!(checks.len(), 8);
    let series = series.map(|(series, values)| json!({"series": series, "values": values}));
    let test = json!({"tests": [{"interval": "1m", "input_series": series, "promql_expr_test": checks}]});
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, test.to_string()).unwrap();
    promtool(&["test", "rules"], &[file.path()]);
}

#[test]
fn each_alert_names_a_command_that_ratify_accepts() {
    let rules = text("alerts.yml");
    let commands: Vec<_> = rules.lines().filter_map(|line| line.trim().strip_prefix("run: ratify ")).collect();
    assert_eq!(commands.len() + rules.matches("run: JOB ").count(), rules.matches("- alert: ").count());
    for command in commands {
        // The arguments before `--help` are still validated.
        let mut ratify = Command::new(binary::ratify());
        stdout_of("", ratify.args(command.split(' ')).arg("--help"));
    }
}

#[test]
fn each_alert_links_to_a_section_of_the_manual() {
    let rules = text("alerts.yml");
    let links: Vec<_> =
        rules.lines().filter_map(|line| line.trim().strip_prefix("runbook: ")?.split_once('#')).collect();
    assert_eq!(links.len(), rules.matches("- alert: ").count());
    for (page, anchor) in links {
        let text = text(&format!("../../{page}"));
        let mut headings = text.lines().filter_map(|line| line.strip_prefix("##")?.split_once(' '));
        assert!(headings.any(|(_, title)| title.to_lowercase().replace(' ', "-") == anchor), "{page}#{anchor}");
    }
}

/// Starts a coordinator and commits a transaction, so that all of its metrics exist. Returns it with its metrics page.
async fn start_and_scrape() -> (Ratifyd, String) {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let job = Session::open(&ratifyd.raw(), "orders.0", 1).await;
    job.begin(1, json!({})).await.ok(201);
    job.commit(1, json!({})).await.ok(200);
    let raw = ratifyd.raw();
    // A background task measures the disk, so this metric may appear later than the others.
    let metrics = poll::until("the metric of free disk space", || async {
        let text = raw.get("/metrics").await.text;
        text.contains("ratified_disk_free_bytes").then_some(text)
    });
    let metrics = metrics.await;
    (ratifyd, metrics)
}

#[tokio::test]
async fn every_metric_in_the_alerts_and_the_dashboard_is_exported() {
    let (ratifyd, metrics) = start_and_scrape().await;
    let metrics_file = ratifyd.scratch_dir().join("metrics");
    fs::write(&metrics_file, &metrics).unwrap();
    let check =
        Command::new("sh").args(["-c", "promtool check metrics < \"$0\" 2>&1"]).arg(&metrics_file).output().unwrap();
    assert_eq!((check.status.code(), String::from_utf8_lossy(&check.stdout).as_ref()), (Some(0), ""));

    let queries = grafana_queries();
    let rules = queries.iter().enumerate().map(|(n, query)| json!({"record": format!("panel:{n}"), "expr": query}));
    let rules = json!({"groups": [{"name": "dashboard", "rules": rules.collect::<Vec<_>>()}]});
    let rules_file = ratifyd.scratch_dir().join("rules.json");
    fs::write(&rules_file, rules.to_string()).unwrap();
    promtool(&["check", "rules"], &[&rules_file]);

    let exported: BTreeSet<_> =
        metrics.lines().filter_map(|line| line.strip_prefix("# HELP ")?.split(' ').next()).collect();
    let monitored = queries.join("\n") + &text("alerts.yml");
    let words = monitored.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    let names = words.filter(|word| word.starts_with("ratified_") || word.starts_with("process_"));
    // Exported only with a certificate or on etcd; the coordinator's own tests cover these.
    let conditional = [
        "ratified_certificate_expires_timestamp_seconds",
        "ratified_etcd_db_bytes",
        "ratified_etcd_problem",
        "ratified_etcd_quota_bytes",
        "ratified_etcd_up",
        "ratified_forwards_total",
        "ratified_partitions",
    ];
    let reference = text("../../docs/operations/monitoring.md");
    for name in names.filter(|name| !conditional.contains(name)) {
        // Jobs export these, not the coordinator, so they are checked against the manual.
        if ["ratified_sdk_", "ratified_job_", "ratified_kafka_"].iter().any(|prefix| name.starts_with(prefix)) {
            let short = name.trim_start_matches("ratified_sdk_");
            assert!(
                ['`', '{'].iter().any(|end| reference.contains(&format!("`{short}{end}"))),
                "{name} is undocumented"
            );
            continue;
        }
        let family = ["_bucket", "_sum", "_count"].iter().find_map(|suffix| name.strip_suffix(suffix));
        assert!(
            exported.contains(name) || family.is_some_and(|family| exported.contains(family)),
            "{name} is not exported"
        );
    }
}

#[test]
fn systemd_unit_has_a_low_exposure_level() {
    // The threshold is in tenths, so the level may be at most 2.0.
    let mut analyze = Command::new("systemd-analyze");
    let stdout = stdout_of(
        "systemd",
        analyze.args(["security", "--offline=true", "--threshold=20"]).arg(file("ratifyd.service")),
    );
    assert!(stdout.contains("Overall exposure level for ratifyd.service: "), "{stdout}");
}

/// Returns the system calls in a systemd filter group such as `@system-service`, including its nested groups.
fn syscall_group(name: &str) -> BTreeSet<String> {
    let listed = stdout_of("systemd", Command::new("systemd-analyze").args(["syscall-filter", name, "--no-pager"]));
    let members =
        listed.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#') && *line != name);
    members
        .flat_map(|member| if member.starts_with('@') { syscall_group(member) } else { [member.to_owned()].into() })
        .collect()
}

#[tokio::test]
async fn systemd_unit_allows_every_system_call_of_the_coordinator() {
    let unit = text("ratifyd.service");
    let mut allowed = BTreeSet::new();
    for filter in unit.lines().filter_map(|line| line.strip_prefix("SystemCallFilter=")) {
        match filter.strip_prefix('~') {
            Some(denied) => denied.split(' ').for_each(|name| allowed = &allowed - &syscall_group(name)),
            None => filter.split(' ').for_each(|name| allowed.extend(syscall_group(name))),
        }
    }
    let mut ratifyd = Ratifyd::stopped(&Config::new());
    let strace = Strace::watch(&ratifyd.scratch_dir().join("strace"), "all", Vec::new());
    ratifyd.run_inside(strace.around());
    ratifyd.start_again().await;
    let job = Session::open(&ratifyd.raw(), "orders.0", 1).await;
    job.begin(1, json!({})).await.ok(201);
    job.commit(1, json!({})).await.ok(200);
    assert_eq!(ratifyd.raw().get("/metrics").await.status, 200);
    assert_eq!(ratifyd.raw().post("/v1/backup", json!({})).await.status, 200);
    ratifyd.signal(Signal::HUP);
    let pid = ratifyd.pid();
    assert_eq!(ratifyd.terminate().await.code(), Some(0));
    let used = strace.calls(pid).await;
    assert!(used.contains("fdatasync") && used.contains("accept4"), "{used:?}");
    // The trace includes the calls that start the process. Under systemd, these run before the filter applies.
    assert_eq!(used.difference(&allowed).collect::<Vec<_>>(), Vec::<&String>::new());
}
