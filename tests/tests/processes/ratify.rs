//! `ratify` as an operator types it, against a real coordinator.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "a failure here is a failed test")]

use std::{
    io::Write as _,
    process::{Command, Stdio},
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

/// A shell with `RATIFY_URL` set, and nothing else that `ratify` looks at.
struct Shell {
    url: String,
}

/// How a command ended, and what it said.
#[derive(Debug, PartialEq, Eq)]
struct Ended {
    code: i32,
    stdout: String,
    stderr: String,
}

impl Shell {
    fn run(&self, line: &str) -> Ended {
        let mut command = Command::new(binary::ratify());
        command.args(line.split(' ')).stdin(Stdio::null());
        self.end(command)
    }

    /// With a terminal, where somebody types this.
    fn type_at(&self, line: &str, typed: &str) -> Ended {
        let mut command = Command::new("script");
        command.args(["-qec", &format!("{} {line}", binary::ratify().display()), "/dev/null"]).stdin(Stdio::piped());
        let mut child = self.settle(&mut command).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(typed.as_bytes()).unwrap();
        Self::ended(&child.wait_with_output().unwrap())
    }

    fn settle<'a>(&self, command: &'a mut Command) -> &'a mut Command {
        command.env("RATIFY_URL", &self.url).env("USER", "mk").env_remove("SUDO_USER").env_remove("RATIFY_ACTOR")
    }

    fn end(&self, mut command: Command) -> Ended {
        Self::ended(&self.settle(&mut command).output().unwrap())
    }

    fn ended(output: &std::process::Output) -> Ended {
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        Ended { code: output.status.code().unwrap(), stdout: text(&output.stdout), stderr: text(&output.stderr) }
    }

    /// What a command that succeeds prints.
    fn told(&self, line: &str) -> String {
        let ended = self.run(line);
        assert_eq!(ended.code, 0, "{line}: {ended:?}");
        ended.stdout
    }

    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.told(&format!("{line} --output json"))).unwrap()
    }
}

/// The same text whatever the time: seconds are `N`, and columns are as wide as a space.
fn timeless(text: &str) -> String {
    let word = |word: &str| match word.strip_suffix('s').map(str::parse::<u64>) {
        Some(Ok(_)) => "N".to_owned(),
        _ => word.to_owned(),
    };
    text.lines().map(|line| line.split_whitespace().map(word).collect::<Vec<_>>().join(" ") + "\n").collect()
}

/// A coordinator with so many subtasks of a job, each with one PREPARED transaction of checkpoint 42.
async fn prepared(subtasks: u64) -> (Ratifyd, Shell, Vec<Session>) {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let mut jobs = Vec::new();
    for n in 0..subtasks {
        let job = Session::open(&ratifyd.raw(), &format!("orders.{n}"), 1).await;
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
    assert_eq!(shell.told("register orders"), "orders is registered: start its job\n");
    let job = Session::open(&ratifyd.raw(), "orders", 1).await;
    assert_eq!(shell.json("register orders")["created"], false);
    job.begin(1, json!({})).await.ok(201);
    job.commit(1, json!({"payload": "AQMAAAAAHAAAAAMQAAAAPGI+aW4uY3N2IGxpbmUgNwMAAAACAwc="})).await.ok(200);
    for command in ["clients", "show orders"] {
        assert!(shell.told(command).contains("owner 1  <b>in.csv line 7\n"), "{command}");
    }
}

#[tokio::test]
async fn from_an_alert_to_a_resolved_transaction() {
    let (_ratifyd, shell, jobs) = prepared(1).await;
    let stuck = shell.run("stuck --older-than 0s --check");
    assert_eq!(stuck.code, 7);
    let id = id(1);
    assert_eq!(
        timeless(&stuck.stdout),
        format!(
            "\
CLIENT TRANSACTION STATE AGE WAITING FOR OWNER LAST SEEN
orders.0 {id} PREPARED N its job to commit owner 1 (127.0.0.1) N ago

next steps, safest first:
START_JOB on restart the job finishes the transaction; nothing is lost or duplicated
COMMIT its data becomes visible once the commit is applied by the job, which must be running
ratify resolve commit orders.0 {id} --reason TEXT
ABORT its staged data is discarded when its sink next runs; a job restored from checkpoint 42 fails because it needs that data
ratify resolve abort orders.0 {id} --reason TEXT
"
        )
    );
    assert_eq!(shell.run("stuck --check").stdout, "no transactions stuck for 1m or longer\n");

    let abort = format!("resolve abort orders.0 {id} --reason gone");
    assert_eq!(
        timeless(&shell.told(&format!("{abort} --dry-run"))),
        format!(
            "\
ABORT orders.0 {id}
current state PREPARED
new state ABORTED
effect its staged data is discarded when its sink next runs; a job restored from checkpoint 42 fails because it needs that data
"
        )
    );
    assert_eq!(shell.run(&abort).code, 2, "there is nobody to ask");
    assert_eq!(shell.type_at(&abort, "no\n").code, 8);
    assert_eq!(jobs[0].get(1).await.ok(200)["state"], "PREPARED", "nothing was changed so far");
    let typed = shell.type_at(&abort, "abort\n");
    assert!(typed.code == 0 && typed.stdout.contains(&format!("orders.0 {id} is ABORTED")), "{typed:?}");

    assert!(shell.told(&abort).contains("no change: already in that state"));
    assert_eq!(shell.told(&format!("outcome orders.0 {id}")), "ABORTED\n");
    let commit = shell.run(&format!("resolve commit orders.0 {id} --reason x --yes"));
    assert!(commit.code == 4 && commit.stderr.contains("OUTCOME_ABORTED"), "{commit:?}");
    let acts = shell.json("audit")["items"].clone();
    assert_eq!(
        (acts.as_array().unwrap().len(), &acts[0]["reason"], &acts[0]["by"]["actor"]),
        (1, &json!("gone"), &json!("mk"))
    );
}

#[tokio::test]
async fn many_are_decided_together_only_if_there_are_as_many_as_expected() {
    let (_ratifyd, shell, _) = prepared(3).await;
    let commit = |expected: u64, more: &str| {
        shell.run(&format!("resolve commit --prefix orders. --older-than 0s --expect {expected} --reason x {more}"))
    };
    for expected in [2, 4] {
        let refused = commit(expected, "--yes");
        assert!(refused.code == 4 && refused.stderr.contains("nothing was changed"), "{refused:?}");
    }
    let tried = commit(3, "--dry-run");
    assert!(tried.stdout.contains("COMMIT these 3 transactions. Effect:\n  its data becomes visible"), "{tried:?}");
    assert_eq!(shell.json("txns --state prepared")["items"].as_array().unwrap().len(), 3);
    let done = commit(3, "--yes");
    let lines: String = (0..3).map(|n| format!("orders.{n} {} is COMMITTED\n", id(1))).collect();
    assert_eq!((done.code, done.stdout), (0, lines));
    assert_eq!(shell.told("txns"), "no transactions\n");
}

#[tokio::test]
async fn a_participant_that_is_gone_is_found_and_retired() {
    let (_ratifyd, shell, jobs) = prepared(1).await;
    jobs[0].begin(2, json!({"participants": ["shard"]})).await.ok(201);
    jobs[0].commit(2, json!({})).await.ok(202);
    assert_eq!(
        timeless(&shell.told("participants")),
        "PARTICIPANT TRANSACTIONS PENDING ACKS OLDEST LAST POLL REASON\nshard active 1 1 N - -\n"
    );
    assert_eq!(shell.json("decisions shard")["items"][0]["txn"]["txnId"], id(2));
    assert_eq!(shell.json("participants")["items"][0]["lastPollMs"], Value::Null, "looking is not asking");
    assert!(shell.told("stuck --older-than 0s").contains("ratify retire shard --reason TEXT"));
    let retired = shell.told("retire shard --reason gone --yes");
    assert_eq!(retired, "shard is retired; `ratify reinstate shard` reactivates it\n");
    assert_eq!(shell.told("decisions shard"), "shard has nothing to apply\n");
    assert!(shell.told(&format!("show orders.0 {}", id(2))).contains("state        COMMITTED\n"));
    assert_eq!(shell.told("reinstate shard --reason back --yes"), "shard is active again\n");
}

#[tokio::test]
async fn each_way_to_fail_has_its_exit_code() {
    let (mut ratifyd, shell, _) = prepared(1).await;
    assert_eq!(shell.run("stuck --older-than soon").code, 2);
    assert_eq!(shell.run("forget orders.0 --reason x --yes").code, 4, "it has a transaction");
    assert_eq!(shell.run("show nobody").code, 5);
    assert_eq!(shell.run(&format!("show orders.0 {}", id(9))).code, 5);
    let status = shell.told("status");
    assert!(status.starts_with(&format!("{}: ready, version ", shell.url)), "{status}");
    assert!(status.contains("\nprepared              1    "), "{status}");
    assert!(shell.told("show orders.0").contains("PREPARED"));
    assert!(shell.told("clients --sink orders").contains("orders.0"));
    assert!(shell.told("config").contains("max_audit_records"));
    assert!(shell.told("completions bash").contains("complete -F _ratify"));
    ratifyd.kill();
    let unanswered = shell.run("status --timeout 50ms");
    assert!(unanswered.code == 3 && unanswered.stderr.contains("RATIFY_URL"), "{unanswered:?}");
}

#[tokio::test]
async fn an_abort_that_waits_for_a_participant_names_the_next_step() {
    let (_ratifyd, shell, jobs) = prepared(1).await;
    jobs[0].begin(2, json!({"participants": ["shard"], "timeoutMs": 600_000})).await.ok(201);
    let aborted = shell.told(&format!("resolve abort orders.0 {} --reason gone --yes", id(2)));
    assert!(aborted.contains("ABORTING and stays in `ratify stuck`") && aborted.contains("start shard"), "{aborted}");
}

/// A PREPARED direct commit of the client `orders`, which this sink decides.
async fn direct_commit(sink: &str) -> (Ratifyd, Shell, Session) {
    let ratifyd = Ratifyd::start(Config::new()).await;
    let length = u32::try_from(sink.len()).unwrap().to_le_bytes();
    let payload = [b"\x02\x02\0\0\0\0", &length[..], sink.as_bytes(), b"\x01\0\0\x007\x02\0\0\0\x017"].concat();
    let job = Session::open(&ratifyd.raw(), "orders", 1).await;
    job.begin(1, json!({"participants": ["orders"]})).await.ok(201);
    job.prepare(1, json!({"checkpointId": 42, "payload": STANDARD.encode(payload)})).await.ok(200);
    let shell = Shell { url: ratifyd.url() };
    (ratifyd, shell, job)
}

#[tokio::test]
async fn every_view_of_a_direct_commit_says_that_its_destination_decides() {
    let (_ratifyd, shell, _job) = direct_commit("table t\u{1b}[2J\n").await;
    let (id, sink) = (id(1), r"table t\u{1b}[2J\n");
    let expect = |line: &str, parts: &[&str]| {
        let output = shell.told(line);
        assert!(parts.iter().all(|part| output.contains(part)) && !output.contains('\u{1b}'), "{line}: {output}");
    };
    let waiting = format!("its job to settle it in {sink}");
    let settles = format!("the job will settle the transaction when it starts and reaches {sink};");
    expect("stuck --older-than 0s", &[&waiting, &settles]);
    expect(&format!("show orders {id}"), &[&settles]);
    // Earlier clients know this kind, and ignore the new field.
    let waits_for = json!({"kind": "JOB_COMMIT", "decidingSink": "table t\u{1b}[2J\n"});
    assert_eq!(shell.json("stuck --older-than 0s")["items"][0]["waitsFor"], waits_for);

    let decides = format!("the destination decides, not the coordinator: this changes nothing in {sink}.");
    for (outcome, contradiction) in [("commit", "has not committed"), ("abort", "has committed")] {
        let stops = format!("{contradiction} the transaction, the job stops at once and at every later start");
        for which in [format!("orders {id}"), "--prefix orders --older-than 0s --expect 1".to_owned()] {
            expect(&format!("resolve {outcome} {which} --reason test --dry-run"), &[&decides, &stops]);
        }
    }
    let forget = shell.run("forget orders --reason test --yes");
    assert!(forget.code == 4 && forget.stderr.contains("start the job once to settle them"), "{forget:?}");

    expect(&format!("resolve abort orders {id} --reason test --yes"), &["ABORTING"]);
    let compares = format!("compares the forced outcome with the marker in {sink};");
    expect("stuck --older-than 0s", &[&compares, &format!("neither commits nor undoes it in {sink}.")]);
}

#[tokio::test]
async fn a_settled_direct_commit_waits_like_any_other_and_a_long_sink_name_is_cut() {
    let (_ratifyd, shell, job) = direct_commit(&"€".repeat(1000)).await;
    job.commit(1, json!({})).await.ok(202);
    let item = &shell.json("stuck --older-than 0s")["items"][0];
    assert_eq!(item["waitsFor"]["decidingSink"], "€".repeat(66));
    assert_eq!(item["choices"][0]["means"], "start orders to apply and acknowledge the outcome");
}

#[tokio::test]
async fn a_client_certificate_is_presented_where_one_is_required() {
    let (dir, authority) = (tempfile::tempdir().unwrap(), Authority::new("ca"));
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
    let (ca, cert, key) = (ca.display(), client.certificate.display(), client.key.display());
    assert_eq!(shell.told(&format!("--ca {ca} --cert {cert} clients --key {key}")), "no clients\n");
    let without = shell.run(&format!("--ca {ca} --timeout 1s clients"));
    assert!(without.code == 3 && without.stderr.contains("--cert"), "{without:?}");
    for wrong in [format!("--cert {cert}"), format!("--cert {cert} --key {}", server.key.display())] {
        assert_eq!(shell.run(&format!("--ca {ca} {wrong} clients")).code, 2, "{wrong}");
    }
}

pub(crate) mod etcd {
    use ratified_servers::Etcd;

    use super::*;

    /// A coordinator with four partitions, all of them served.
    pub(crate) async fn cluster() -> (Etcd, Ratifyd) {
        let etcd = Etcd::start(1);
        let config = Config::new()
            .with("store", "'etcd'")
            .with("etcd_endpoints", format!("['{}']", etcd.endpoints()))
            .with("partitions", 4);
        let ratifyd = Ratifyd::start(config).await;
        Shell { url: ratifyd.url() }.told("clients --timeout 1m");
        (etcd, ratifyd)
    }

    #[tokio::test]
    async fn status_and_config_work_when_one_coordinator_owns_every_partition() {
        let (_etcd, ratifyd) = cluster().await;
        let shell = Shell { url: ratifyd.url() };
        assert_eq!(shell.json("status")["ready"], true);
        assert!(shell.told("config").contains("etcd_endpoints"));
        for path in ["/v1/overview", "/v1/config"] {
            assert!(ratifyd.raw().get(path).await.header("ratified-store").is_some(), "older SDKs require it: {path}");
        }
    }

    #[tokio::test]
    async fn each_action_is_one_audit_row_and_backup_is_rejected_for_good() {
        let (_etcd, ratifyd) = cluster().await;
        let shell = Shell { url: ratifyd.url() };
        let mut cursor = "0".to_owned();
        for (action, listed) in [("retire", "RETIRE"), ("reinstate", "REINSTATE"), ("retire", "RETIRE")] {
            shell.told(&format!("{action} shard --reason same --yes"));
            let page = shell.json(&format!("audit --limit 1 --after {cursor}"));
            assert_eq!(page["items"][0]["act"], listed, "{page}");
            page["cursor"].as_str().unwrap().clone_into(&mut cursor);
        }
        assert_eq!(shell.json("audit")["items"].as_array().unwrap().len(), 3);

        let problem = ratifyd.raw().post("/v1/backup", json!({})).await.json;
        assert_eq!(problem["retryable"], false);
        let file = ratifyd.side_dir().join("copy.rbk");
        let backup = shell.run(&format!("backup {}", file.display()));
        assert!(backup.code == 4 && backup.stderr.contains("etcdctl snapshot save") && !file.exists(), "{backup:?}");
    }
}
