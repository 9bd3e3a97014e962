//! Runs the `ratify` binary against a coordinator process, and checks its output, its exit codes and its effects.
//!
//! A `Session` stands in for a job: it opens a client and sends transaction requests over HTTP. `id(n)` is the id of
//! the session's transaction `n`.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "a failure here is a failed test")]

use std::{
    io::Write as _,
    process::{Command, Output, Stdio},
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use ratified_servers::Authority;
use ratified_tests::{
    binary,
    config::Config,
    process::Ratifyd,
    session::{Session, id},
};
use serde_json::{Value, json};

/// Runs `ratify` commands as the user `mk`, with `RATIFY_URL` set to `url`.
struct Shell {
    url: String,
}

/// The exit code and output of a command.
#[derive(Debug, PartialEq, Eq)]
struct CommandResult {
    code: i32,
    stdout: String,
    stderr: String,
}

impl CommandResult {
    fn from_output(output: &Output) -> Self {
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        Self { code: output.status.code().unwrap(), stdout: text(&output.stdout), stderr: text(&output.stderr) }
    }
}

impl Shell {
    /// Runs a command without a terminal. `line` has the arguments, separated by single spaces.
    fn run(&self, line: &str) -> CommandResult {
        let mut command = Command::new(binary::ratify());
        command.args(line.split(' ')).stdin(Stdio::null());
        self.set_environment(&mut command);
        CommandResult::from_output(&command.output().unwrap())
    }

    /// Runs a command in a pseudo-terminal, which `script` provides, and types `input` at its prompt.
    fn run_in_terminal(&self, line: &str, input: &str) -> CommandResult {
        let mut command = Command::new("script");
        command.args(["-qec", &format!("{} {line}", binary::ratify().display()), "/dev/null"]).stdin(Stdio::piped());
        self.set_environment(&mut command);
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
        CommandResult::from_output(&child.wait_with_output().unwrap())
    }

    /// Sets the URL and the user, and removes the variables that would override the user in the audit log.
    fn set_environment(&self, command: &mut Command) {
        command.env("RATIFY_URL", &self.url).env("USER", "mk").env_remove("SUDO_USER").env_remove("RATIFY_ACTOR");
    }

    /// Runs a command that must succeed, and returns its stdout.
    fn run_ok(&self, line: &str) -> String {
        let result = self.run(line);
        assert_eq!(result.code, 0, "{line}: {result:?}");
        result.stdout
    }

    /// Runs a command that must succeed with `--output json`, and parses its stdout.
    fn run_json(&self, line: &str) -> Value {
        serde_json::from_str(&self.run_ok(&format!("{line} --output json"))).unwrap()
    }
}

/// Makes output independent of timing: replaces durations such as `3s` with `N`, and column padding with one space.
fn normalize(text: &str) -> String {
    let mask_seconds = |word: &str| match word.strip_suffix('s').map(str::parse::<u64>) {
        Some(Ok(_)) => "N".to_owned(),
        _ => word.to_owned(),
    };
    let normalize_line = |line: &str| line.split_whitespace().map(mask_seconds).collect::<Vec<_>>().join(" ") + "\n";
    text.lines().map(normalize_line).collect()
}

/// Starts a coordinator with the clients `orders.0`, `orders.1` and so on, one for each subtask of a job. Each has one
/// PREPARED transaction, `id(1)`, of checkpoint 42.
async fn start_with_prepared_txns(subtasks: u64) -> (Ratifyd, Shell, Vec<Session>) {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let mut jobs = Vec::new();
    for subtask in 0..subtasks {
        let job = Session::open(&ratifyd.raw(), &format!("orders.{subtask}"), 1).await;
        job.begin(1, json!({})).await.ok(201);
        job.prepare(1, json!({"checkpointId": 42})).await.ok(200);
        jobs.push(job);
    }
    let shell = Shell { url: ratifyd.url() };
    (ratifyd, shell, jobs)
}

#[tokio::test]
async fn register_never_fences_a_job_and_listings_show_its_position() {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let shell = Shell { url: ratifyd.url() };
    assert_eq!(shell.run_ok("register orders"), "orders is registered: start its job\n");
    let job = Session::open(&ratifyd.raw(), "orders", 1).await;
    assert_eq!(shell.run_json("register orders")["created"], false);
    job.begin(1, json!({})).await.ok(201);
    // The payload is in the SDK's format, and holds the source position `<b>in.csv line 7`.
    job.commit(1, json!({"payload": "AQMAAAAAHAAAAAMQAAAAPGI+aW4uY3N2IGxpbmUgNwMAAAACAwc="})).await.ok(200);
    for command in ["clients", "show orders"] {
        assert!(shell.run_ok(command).contains("owner 1  <b>in.csv line 7\n"), "{command}");
    }
}

#[tokio::test]
async fn from_an_alert_to_a_resolved_transaction() {
    let (_ratifyd, shell, jobs) = start_with_prepared_txns(1).await;
    let stuck = shell.run("stuck --older-than 0s --check");
    assert_eq!(stuck.code, 7);
    let id = id(1);
    assert_eq!(
        normalize(&stuck.stdout),
        format!(
            "\
CLIENT TRANSACTION STATE AGE WAITING FOR OWNER LAST SEEN
orders.0 {id} PREPARED N its job to commit owner 1 (127.0.0.1) N ago

next steps, safest first:
START_JOB on restart the job finishes the transaction; nothing is lost or duplicated
COMMIT its data becomes visible once the commit is applied by the job, which must be running
ratify resolve commit orders.0 {id} --reason TEXT
ABORT its staged data is discarded when its sink next runs; a job restored from checkpoint 42 fails because it needs \
  that data
ratify resolve abort orders.0 {id} --reason TEXT
"
        )
    );
    assert_eq!(shell.run("stuck --check").stdout, "no transactions stuck for 1m or longer\n");

    let abort = format!("resolve abort orders.0 {id} --reason gone");
    assert_eq!(
        normalize(&shell.run_ok(&format!("{abort} --dry-run"))),
        format!(
            "\
ABORT orders.0 {id}
current state PREPARED
new state ABORTED
effect its staged data is discarded when its sink next runs; a job restored from checkpoint 42 fails because it needs \
  that data
"
        )
    );
    assert_eq!(shell.run(&abort).code, 2, "confirmation needs a terminal");
    assert_eq!(shell.run_in_terminal(&abort, "no\n").code, 8);
    assert_eq!(jobs[0].get(1).await.ok(200)["state"], "PREPARED", "nothing was changed so far");
    let confirmed = shell.run_in_terminal(&abort, "abort\n");
    assert!(confirmed.code == 0 && confirmed.stdout.contains(&format!("orders.0 {id} is ABORTED")), "{confirmed:?}");

    // Repeating the abort changes nothing, and a commit is rejected. Neither adds an audit record.
    assert!(shell.run_ok(&abort).contains("no change: already in that state"));
    assert_eq!(shell.run_ok(&format!("outcome orders.0 {id}")), "ABORTED\n");
    let commit = shell.run(&format!("resolve commit orders.0 {id} --reason x --yes"));
    assert!(commit.code == 4 && commit.stderr.contains("OUTCOME_ABORTED"), "{commit:?}");
    let records = shell.run_json("audit")["items"].clone();
    assert_eq!(
        (records.as_array().unwrap().len(), &records[0]["reason"], &records[0]["by"]["actor"]),
        (1, &json!("gone"), &json!("mk"))
    );
}

#[tokio::test]
async fn bulk_resolve_applies_only_if_the_expected_count_matches() {
    let (_ratifyd, shell, _) = start_with_prepared_txns(3).await;
    let commit = |expected: u64, flag: &str| {
        shell.run(&format!("resolve commit --prefix orders. --older-than 0s --expect {expected} --reason x {flag}"))
    };
    for expected in [2, 4] {
        let rejected = commit(expected, "--yes");
        assert!(rejected.code == 4 && rejected.stderr.contains("nothing was changed"), "{rejected:?}");
    }
    let preview = commit(3, "--dry-run");
    assert!(preview.stdout.contains("COMMIT these 3 transactions. Effect:\n  its data becomes visible"), "{preview:?}");
    assert_eq!(shell.run_json("txns --state prepared")["items"].as_array().unwrap().len(), 3);
    let committed = commit(3, "--yes");
    let lines: String = (0..3).map(|n| format!("orders.{n} {} is COMMITTED\n", id(1))).collect();
    assert_eq!((committed.code, committed.stdout), (0, lines));
    assert_eq!(shell.run_ok("txns"), "no transactions\n");
}

#[tokio::test]
async fn unresponsive_participant_is_listed_retired_and_reinstated() {
    let (_ratifyd, shell, jobs) = start_with_prepared_txns(1).await;
    jobs[0].begin(2, json!({"participants": ["shard"]})).await.ok(201);
    jobs[0].commit(2, json!({})).await.ok(202);
    assert_eq!(
        normalize(&shell.run_ok("participants")),
        "PARTICIPANT TRANSACTIONS PENDING ACKS OLDEST LAST POLL REASON\nshard active 1 1 N - -\n"
    );
    assert_eq!(shell.run_json("decisions shard")["items"][0]["txn"]["txnId"], id(2));
    assert_eq!(
        shell.run_json("participants")["items"][0]["lastPollMs"],
        Value::Null,
        "`ratify decisions` must not count as a poll"
    );
    assert!(shell.run_ok("stuck --older-than 0s").contains("ratify retire shard --reason TEXT"));
    let retired = shell.run_ok("retire shard --reason gone --yes");
    assert_eq!(retired, "shard is retired; `ratify reinstate shard` reactivates it\n");
    assert_eq!(shell.run_ok("decisions shard"), "shard has nothing to apply\n");
    assert!(shell.run_ok(&format!("show orders.0 {}", id(2))).contains("state        COMMITTED\n"));
    assert_eq!(shell.run_ok("reinstate shard --reason back --yes"), "shard is active again\n");
}

#[tokio::test]
async fn each_kind_of_failure_has_its_exit_code() {
    let (mut ratifyd, shell, _) = start_with_prepared_txns(1).await;
    assert_eq!(shell.run("stuck --older-than soon").code, 2);
    assert_eq!(shell.run("forget orders.0 --reason x --yes").code, 4, "the client has an unfinished transaction");
    assert_eq!(shell.run("show nobody").code, 5);
    assert_eq!(shell.run(&format!("show orders.0 {}", id(9))).code, 5);
    let status = shell.run_ok("status");
    assert!(status.starts_with(&format!("{}: ready, version ", shell.url)), "{status}");
    assert!(status.contains("\nprepared              1    "), "{status}");
    assert!(shell.run_ok("show orders.0").contains("PREPARED"));
    assert!(shell.run_ok("clients --sink orders").contains("orders.0"));
    assert!(shell.run_ok("config").contains("max_audit_records"));
    assert!(shell.run_ok("completions bash").contains("complete -F _ratify"));
    ratifyd.kill();
    let no_response = shell.run("status --timeout 50ms");
    assert!(no_response.code == 3 && no_response.stderr.contains("RATIFY_URL"), "{no_response:?}");
}

#[tokio::test]
async fn an_abort_that_waits_for_a_participant_names_the_next_step() {
    let (_ratifyd, shell, jobs) = start_with_prepared_txns(1).await;
    jobs[0].begin(2, json!({"participants": ["shard"], "timeoutMs": 600_000})).await.ok(201);
    let aborted = shell.run_ok(&format!("resolve abort orders.0 {} --reason gone --yes", id(2)));
    assert!(aborted.contains("ABORTING and stays in `ratify stuck`") && aborted.contains("start shard"), "{aborted}");
}

/// Starts a coordinator whose client `orders` has a PREPARED direct commit. In a direct commit, the commit in the
/// destination `sink` decides the outcome, and the coordinator only records it.
async fn start_with_direct_commit(sink: &str) -> (Ratifyd, Shell, Session) {
    let ratifyd = Ratifyd::start(Config::new()).await;
    // The SDK's payload of a direct commit: a header, then the sink's name, a handle and a position, with lengths.
    let name_length = u32::try_from(sink.len()).unwrap().to_le_bytes();
    let payload = [b"\x02\x02\0\0\0\0", &name_length[..], sink.as_bytes(), b"\x01\0\0\x007\x02\0\0\0\x017"].concat();
    let job = Session::open(&ratifyd.raw(), "orders", 1).await;
    job.begin(1, json!({"participants": ["orders"]})).await.ok(201);
    job.prepare(1, json!({"checkpointId": 42, "payload": STANDARD.encode(payload)})).await.ok(200);
    let shell = Shell { url: ratifyd.url() };
    (ratifyd, shell, job)
}

#[tokio::test]
async fn every_command_explains_that_the_destination_decides_a_direct_commit() {
    let (_ratifyd, shell, _job) = start_with_direct_commit("table t\u{1b}[2J\n").await;
    let id = id(1);
    // The sink's name as it is printed, with its control characters escaped.
    let sink = r"table t\u{1b}[2J\n";
    let check_output = |line: &str, parts: &[&str]| {
        let output = shell.run_ok(line);
        assert!(parts.iter().all(|part| output.contains(part)) && !output.contains('\u{1b}'), "{line}: {output}");
    };
    let waiting = format!("its job to settle it in {sink}");
    let settles = format!("the job will settle the transaction when it starts and reaches {sink};");
    check_output("stuck --older-than 0s", &[&waiting, &settles]);
    check_output(&format!("show orders {id}"), &[&settles]);
    // Older SDKs know the kind `JOB_COMMIT`, and ignore the field `decidingSink`.
    let waits_for = json!({"kind": "JOB_COMMIT", "decidingSink": "table t\u{1b}[2J\n"});
    assert_eq!(shell.run_json("stuck --older-than 0s")["items"][0]["waitsFor"], waits_for);

    let decides = format!("the destination decides, not the coordinator: this changes nothing in {sink}.");
    for (outcome, contradiction) in [("commit", "has not committed"), ("abort", "has committed")] {
        let stops = format!("{contradiction} the transaction, the job stops at once and at every later start");
        for target in [format!("orders {id}"), "--prefix orders --older-than 0s --expect 1".to_owned()] {
            check_output(&format!("resolve {outcome} {target} --reason test --dry-run"), &[&decides, &stops]);
        }
    }
    let forget = shell.run("forget orders --reason test --yes");
    assert!(forget.code == 4 && forget.stderr.contains("start the job once to settle them"), "{forget:?}");

    check_output(&format!("resolve abort orders {id} --reason test --yes"), &["ABORTING"]);
    let compares = format!("compares the forced outcome with the marker in {sink};");
    check_output("stuck --older-than 0s", &[&compares, &format!("neither commits nor undoes it in {sink}.")]);
}

#[tokio::test]
async fn decided_direct_commit_waits_for_an_acknowledgement_and_a_long_sink_name_is_truncated() {
    let (_ratifyd, shell, job) = start_with_direct_commit(&"€".repeat(1000)).await;
    job.commit(1, json!({})).await.ok(202);
    let item = &shell.run_json("stuck --older-than 0s")["items"][0];
    assert_eq!(item["waitsFor"]["decidingSink"], "€".repeat(66));
    assert_eq!(item["choices"][0]["means"], "start orders to apply and acknowledge the outcome");
}

#[tokio::test]
async fn a_client_certificate_is_presented_where_one_is_required() {
    let dir = tempfile::tempdir().unwrap();
    let authority = Authority::new("ca");
    let ca = dir.path().join("ca.pem");
    authority.write(&ca);
    let [server, client] = ["server", "client"].map(|name| authority.issue(dir.path(), name, &["127.0.0.1"]));
    let config = Config::new()
        .with("tls_certificate", format!("{:?}", server.certificate))
        .with("tls_key", format!("{:?}", server.key))
        .with("tls_client_ca", format!("{ca:?}"))
        .with("tls_client_auth", "\"required\"");
    let mut ratifyd = Ratifyd::stopped(&config);
    ratifyd.spawn();
    ratifyd.until_listening().await;
    let shell = Shell { url: ratifyd.url().replace("http:", "https:") };
    let ca = ca.display();
    let cert = client.certificate.display();
    let key = client.key.display();
    // The two flags may be on different sides of the subcommand.
    assert_eq!(shell.run_ok(&format!("--ca {ca} --cert {cert} clients --key {key}")), "no clients\n");
    let without_cert = shell.run(&format!("--ca {ca} --timeout 1s clients"));
    assert!(without_cert.code == 3 && without_cert.stderr.contains("--cert"), "{without_cert:?}");
    // A certificate without a key, or with the key of another certificate, is a usage error.
    for invalid_flags in [format!("--cert {cert}"), format!("--cert {cert} --key {}", server.key.display())] {
        assert_eq!(shell.run(&format!("--ca {ca} {invalid_flags} clients")).code, 2, "{invalid_flags}");
    }
}

pub(crate) mod etcd {
    use ratified_servers::Etcd;

    use super::*;

    /// Starts etcd and one coordinator with four partitions, and waits until it serves all of them.
    pub(crate) async fn cluster() -> (Etcd, Ratifyd) {
        let etcd = Etcd::start(1);
        let config = Config::new()
            .with("store", "'etcd'")
            .with("etcd_endpoints", format!("['{}']", etcd.endpoints()))
            .with("partitions", 4);
        let ratifyd = Ratifyd::start(config).await;
        // A listing needs every partition, so the command retries until all are served.
        Shell { url: ratifyd.url() }.run_ok("clients --timeout 1m");
        (etcd, ratifyd)
    }

    #[tokio::test]
    async fn status_and_config_work_when_one_coordinator_owns_every_partition() {
        let (_etcd, ratifyd) = cluster().await;
        let shell = Shell { url: ratifyd.url() };
        assert_eq!(shell.run_json("status")["ready"], true);
        assert!(shell.run_ok("config").contains("etcd_endpoints"));
        for path in ["/v1/overview", "/v1/config"] {
            assert!(ratifyd.raw().get(path).await.header("ratified-store").is_some(), "older SDKs require it: {path}");
        }
    }

    #[tokio::test]
    async fn each_action_is_one_audit_row_and_backup_is_rejected_as_not_retryable() {
        let (_etcd, ratifyd) = cluster().await;
        let shell = Shell { url: ratifyd.url() };
        let mut cursor = "0".to_owned();
        for (command, audited_action) in [("retire", "RETIRE"), ("reinstate", "REINSTATE"), ("retire", "RETIRE")] {
            shell.run_ok(&format!("{command} shard --reason same --yes"));
            let page = shell.run_json(&format!("audit --limit 1 --after {cursor}"));
            assert_eq!(page["items"][0]["act"], audited_action, "{page}");
            page["cursor"].as_str().unwrap().clone_into(&mut cursor);
        }
        assert_eq!(shell.run_json("audit")["items"].as_array().unwrap().len(), 3);

        let problem = ratifyd.raw().post("/v1/backup", json!({})).await.json;
        assert_eq!(problem["retryable"], false);
        let file = ratifyd.scratch_dir().join("copy.rbk");
        let backup = shell.run(&format!("backup {}", file.display()));
        assert!(backup.code == 4 && backup.stderr.contains("etcdctl snapshot save") && !file.exists(), "{backup:?}");
    }
}
