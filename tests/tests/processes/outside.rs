//! What `examples/deploy` gives to those who run a coordinator: each file is looked at by the program that it is for.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    process::{Command, Output},
};

use ratified_tests::{binary, config::Config, poll, process::Ratifyd, session::Session, strace::Strace};
use rustix::process::Signal;
use serde_json::{Value, json};

fn file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples/deploy").join(name)
}

fn text(name: &str) -> String {
    fs::read_to_string(file(name)).unwrap()
}

/// Runs a program of a Debian package.
fn run(package: &str, command: &mut Command) -> Output {
    let ended = command.output();
    ended.unwrap_or_else(|e| panic!("{command:?}: {e}; install the package {package}, or run scripts/test downloads"))
}

/// What it prints when it finds nothing wrong.
fn passes(package: &str, command: &mut Command) -> String {
    let output = run(package, command);
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{command:?}: {said}{}", String::from_utf8_lossy(&output.stderr));
    said
}

pub(crate) fn promtool(arguments: &[&str], files: &[&Path]) -> String {
    passes("prometheus", Command::new("promtool").args(arguments).args(files))
}

/// The queries of the dashboard, as they are when somebody looks at it.
fn queries() -> Vec<String> {
    let dashboard: Value = serde_json::from_str(&text("grafana.json")).unwrap();
    let panels = dashboard["panels"].as_array().unwrap().iter();
    let targets = panels.flat_map(|panel| panel["targets"].as_array().into_iter().flatten());
    let started = &dashboard["annotations"]["list"][0];
    let written = targets.chain([started]).map(|target| target["expr"].as_str().unwrap());
    written.map(|query| query.replace("$__rate_interval", "5m").replace("$__interval", "5m")).collect()
}

#[test]
fn alerts_are_told_when_they_should_and_not_before() {
    let tests = ["alerts_test.yml", "alerts_days_test.yml", "alerts_jobs_test.yml"];
    promtool(&["test", "rules"], &tests.map(file).each_ref().map(PathBuf::as_path));
    let (rules, sick) = (text("alerts.yml"), tests.map(text).concat());
    let alerts: Vec<_> = rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")).collect();
    assert!(alerts.len() >= 17, "{alerts:?}");
    for alert in alerts {
        assert!(sick.contains(&format!("alertname=\"{alert}\"")), "{alert} is in no test");
    }
}

/// The panels that show one number.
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
fn each_alert_names_a_command_that_ratify_takes() {
    let rules = text("alerts.yml");
    let commands: Vec<_> = rules.lines().filter_map(|line| line.trim().strip_prefix("run: ratify ")).collect();
    assert_eq!(commands.len() + rules.matches("run: JOB ").count(), rules.matches("- alert: ").count());
    for command in commands {
        // What comes before --help is judged all the same.
        let mut ratify = Command::new(binary::ratify());
        passes("", ratify.args(command.split(' ')).arg("--help"));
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

/// A coordinator of which each part has something to count.
async fn busy() -> (Ratifyd, String) {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let job = Session::open(&ratifyd.raw(), "orders.0", 1).await;
    job.begin(1, json!({})).await.ok(201);
    job.commit(1, json!({})).await.ok(200);
    let raw = ratifyd.raw();
    // The disk is looked at by a task of its own.
    let numbers = poll::until("the room of the disk", || async {
        let text = raw.get("/metrics").await.text;
        text.contains("ratified_disk_free_bytes").then_some(text)
    });
    let numbers = numbers.await;
    (ratifyd, numbers)
}

#[tokio::test]
async fn every_number_that_is_watched_is_one_that_is_told() {
    let (ratifyd, numbers) = busy().await;
    let found = ratifyd.side_dir().join("metrics");
    fs::write(&found, &numbers).unwrap();
    let check = Command::new("sh").args(["-c", "promtool check metrics < \"$0\" 2>&1"]).arg(&found).output().unwrap();
    assert_eq!((check.status.code(), String::from_utf8_lossy(&check.stdout).as_ref()), (Some(0), ""));

    let queries = queries();
    let rules = queries.iter().enumerate().map(|(n, query)| json!({"record": format!("panel:{n}"), "expr": query}));
    let rules = json!({"groups": [{"name": "dashboard", "rules": rules.collect::<Vec<_>>()}]});
    let written = ratifyd.side_dir().join("rules.json");
    fs::write(&written, rules.to_string()).unwrap();
    promtool(&["check", "rules"], &[&written]);

    let told: BTreeSet<_> =
        numbers.lines().filter_map(|line| line.strip_prefix("# HELP ")?.split(' ').next()).collect();
    let watched = queries.join("\n") + &text("alerts.yml");
    let words = watched.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    let names = words.filter(|word| word.starts_with("ratified_") || word.starts_with("process_"));
    // Exported only with a certificate or on etcd; the coordinator's own tests cover these.
    let of_some = [
        "ratified_certificate_expires_timestamp_seconds",
        "ratified_etcd_db_bytes",
        "ratified_etcd_problem",
        "ratified_etcd_quota_bytes",
        "ratified_etcd_up",
        "ratified_forwards_total",
        "ratified_partitions",
    ];
    let reference = text("../../docs/operations/monitoring.md");
    for name in names.filter(|name| !of_some.contains(name)) {
        if ["ratified_sdk_", "ratified_job_", "ratified_kafka_"].iter().any(|of_jobs| name.starts_with(of_jobs)) {
            let short = name.trim_start_matches("ratified_sdk_");
            assert!(
                ['`', '{'].iter().any(|end| reference.contains(&format!("`{short}{end}"))),
                "{name} is undocumented"
            );
            continue;
        }
        let family = ["_bucket", "_sum", "_count"].iter().find_map(|suffix| name.strip_suffix(suffix));
        assert!(told.contains(name) || family.is_some_and(|family| told.contains(family)), "{name} is not told");
    }
}

#[test]
fn the_unit_leaves_the_service_little() {
    // Tenths of the exposure level.
    let mut analyze = Command::new("systemd-analyze");
    let said =
        passes("systemd", analyze.args(["security", "--offline=true", "--threshold=20"]).arg(file("ratifyd.service")));
    assert!(said.contains("Overall exposure level for ratifyd.service: "), "{said}");
}

/// The calls of the groups, with those of the groups in them.
fn group(name: &str) -> BTreeSet<String> {
    let listed = passes("systemd", Command::new("systemd-analyze").args(["syscall-filter", name, "--no-pager"]));
    let members =
        listed.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#') && *line != name);
    members
        .flat_map(|member| if member.starts_with('@') { group(member) } else { [member.to_owned()].into() })
        .collect()
}

#[tokio::test]
async fn the_unit_lets_every_system_call_through_that_the_coordinator_makes() {
    let unit = text("ratifyd.service");
    let mut allowed = BTreeSet::new();
    for filter in unit.lines().filter_map(|line| line.strip_prefix("SystemCallFilter=")) {
        match filter.strip_prefix('~') {
            Some(taken) => taken.split(' ').for_each(|name| allowed = &allowed - &group(name)),
            None => filter.split(' ').for_each(|name| allowed.extend(group(name))),
        }
    }
    let mut ratifyd = Ratifyd::stopped(&Config::new());
    let strace = Strace::watch(&ratifyd.side_dir().join("strace"), "all", Vec::new());
    ratifyd.run_inside(strace.around());
    ratifyd.start_again().await;
    let job = Session::open(&ratifyd.raw(), "orders.0", 1).await;
    job.begin(1, json!({})).await.ok(201);
    job.commit(1, json!({})).await.ok(200);
    assert_eq!(ratifyd.raw().get("/metrics").await.status, 200);
    assert_eq!(ratifyd.raw().post("/v1/backup", json!({})).await.status, 200);
    ratifyd.signal(Signal::HUP);
    let process = ratifyd.pid();
    assert_eq!(ratifyd.terminate().await.code(), Some(0));
    let made = strace.calls(process).await;
    assert!(made.contains("fdatasync") && made.contains("accept4"), "{made:?}");
    // What starts the process is systemd's to call, before the filter is in force.
    assert_eq!(made.difference(&allowed).collect::<Vec<_>>(), Vec::<&String>::new());
}
