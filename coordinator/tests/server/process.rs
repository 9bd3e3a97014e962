//! The `ratifyd` binary: flags, configuration files, signals and exit codes.
//!
//! It exits with 1 for an invalid configuration or a store that it rejects, and with 3 for an I/O or storage failure.

use std::{
    fs,
    os::{
        linux::net::SocketAddrExt as _,
        unix::net::{SocketAddr, UnixDatagram},
    },
    path::Path,
    process::{Command, Output},
    time::Duration,
};

use ratified_servers::{
    launcher::{Launcher, Signal},
    memory,
};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::{T1, T2};

const BINARY: &str = env!("CARGO_BIN_EXE_ratifyd");

/// A running `ratifyd serve`. Dropping it kills it.
struct Process {
    launcher: Launcher,
    base: String,
    _log_dir: TempDir,
}

impl Process {
    fn start(dir: &Path) -> Self {
        Self::start_with(dir, Command::new(BINARY))
    }

    /// Starts the server on `dir/data`, and waits until it listens.
    fn start_with(dir: &Path, mut command: Command) -> Self {
        let log_dir = tempfile::tempdir().unwrap();
        let mut launcher = Launcher::new(log_dir.path().join("log"));
        command.args(["serve", "--listen", "127.0.0.1:0", "--data-dir"]).arg(dir.join("data"));
        let base = format!("http://{}", launcher.start(&mut command).unwrap());
        Self { launcher, base, _log_dir: log_dir }
    }

    fn terminate(&self) {
        self.launcher.signal(Signal::TERM);
    }

    /// Waits for the process to exit, and returns its exit code and log.
    fn wait(mut self) -> (Option<i32>, String) {
        (self.launcher.wait().unwrap().code(), self.launcher.log())
    }

    /// Returns the response's status and JSON body, or `None` if no such response arrives.
    async fn send(&self, method: &str, path: &str, body: Value) -> Option<(u16, Value)> {
        let client = ratified_servers::http::client().build().unwrap();
        let method = reqwest::Method::from_bytes(method.as_bytes()).unwrap();
        let response = client.request(method, format!("{}{path}", self.base)).json(&body).send().await.ok()?;
        let status = response.status().as_u16();
        Some((status, response.json().await.ok()?))
    }

    async fn wait_until_ready(&self) {
        while self.send("GET", "/readyz", json!({})).await.is_none_or(|(status, _)| status != 200) {}
    }

    /// Opens client `c` at epoch 1.
    async fn open(&self) {
        let body = json!({"incarnation": "6ba7b810-9dad-41d1-80b4-00c04fd430c8", "create": true});
        assert_eq!(self.send("POST", "/v1/clients/c/open", body).await.unwrap().0, 200);
    }

    /// Starts the server with [`memory::CAP_BYTES`], and waits until it is ready.
    async fn start_capped(dir: &Path) -> Self {
        let cap = memory::cap();
        let process = Self::start(dir);
        drop(cap);
        process.wait_until_ready().await;
        process
    }

    /// Posts a batch of these operations. They are text, because a parsed form would be far larger.
    async fn post_batch(&self, path: &str, operations: &str) -> (u16, Value) {
        let client = ratified_servers::http::client().build().unwrap();
        let request = client.post(format!("{}{path}", self.base)).header("content-type", "application/json");
        let response = request.body(format!(r#"{{"operations":[{operations}]}}"#)).send().await.unwrap();
        (response.status().as_u16(), response.json().await.unwrap())
    }
}

/// Runs `ratifyd` until it exits.
fn run(args: &[&str]) -> Output {
    Command::new(BINARY).args(args).output().unwrap()
}

fn dir() -> TempDir {
    tempfile::tempdir().unwrap()
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[tokio::test]
async fn sigterm_exits_cleanly_and_sigkill_loses_no_acknowledged_commit() {
    let dir = dir();
    let process = Process::start(dir.path());
    process.wait_until_ready().await;
    process.open().await;
    let txn = |id: &str| format!("/v1/clients/c/txns/{id}");
    assert_eq!(process.send("PUT", &txn(T1), json!({"epoch": 1})).await.unwrap().0, 201);
    process.terminate();
    let (code, log) = process.wait();
    assert_eq!(code, Some(0), "{log}");
    for line in ["listening address=127.0.0.1:", "loaded store=", "ready", "stopped"] {
        assert!(log.contains(line), "{line}: {log}");
    }
    assert!(log.contains(&format!("transaction client=c txn={T1} from=\"-\" to=\"OPEN\" reason=\"-\"")), "{log}");

    let process = Process::start(dir.path());
    process.wait_until_ready().await;
    let commit = process.send("POST", &format!("{}/commit", txn(T1)), json!({"epoch": 1})).await.unwrap();
    assert_eq!((commit.0, commit.1["state"].as_str()), (200, Some("COMMITTED")));
    drop(process);

    let process = Process::start(dir.path());
    process.wait_until_ready().await;
    let replay = process.send("POST", &format!("{}/commit", txn(T1)), json!({"epoch": 1})).await.unwrap();
    assert_eq!((replay.0, replay.1["replayed"].as_bool()), (200, Some(true)));
}

#[tokio::test]
async fn systemd_is_notified_of_readiness_liveness_and_shutdown() {
    let dir = dir();
    let name = format!("ratified-{}", dir.path().display());
    let socket = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    let next_message = || {
        let mut buffer = [0; 256];
        let length = socket.recv(&mut buffer).unwrap();
        String::from_utf8(buffer[..length].to_vec()).unwrap()
    };
    let mut command = Command::new(BINARY);
    command.env("NOTIFY_SOCKET", format!("@{name}")).env("WATCHDOG_USEC", "30000").env_remove("WATCHDOG_PID");
    let process = Process::start_with(dir.path(), command);
    assert_eq!(next_message(), "READY=1\nSTATUS=serving");
    assert_eq!(process.send("GET", "/readyz", json!({})).await.unwrap().0, 200);
    assert_eq!(next_message(), "WATCHDOG=1");
    process.terminate();
    let last = std::iter::repeat_with(next_message).find(|message| message != "WATCHDOG=1");
    assert_eq!(last.as_deref(), Some("STOPPING=1\nSTATUS=stopping"));
    assert_eq!(process.wait().0, Some(0));
}

/// The restored copy is started as often as the original was, so both have the same load count. Only the random nonce
/// of each start distinguishes them.
#[tokio::test]
async fn rolled_back_directory_rejects_callers_that_saw_a_later_start() {
    let dir = dir();
    // Returns the status, the store's id, and the `Ratified-Known` value that a caller would send next.
    let serve_one_request = async |known: Option<String>| {
        let process = Process::start(dir.path());
        process.wait_until_ready().await;
        let client = ratified_servers::http::client().build().unwrap();
        let mut request = client.get(format!("{}/v1/clients", process.base));
        if let Some(known) = known {
            request = request.header("ratified-known", known);
        }
        let response = request.send().await.unwrap();
        let header = |name: &str| response.headers()[name].to_str().unwrap().to_owned();
        let store = header("ratified-store");
        let load = header("ratified-load");
        let status = response.status().as_u16();
        process.terminate();
        assert_eq!(process.wait().0, Some(0));
        (status, store.clone(), format!("{store}.{load}"))
    };
    let copy = |from: &str, to: &str| {
        let status = Command::new("cp").arg("-a").arg(dir.path().join(from)).arg(dir.path().join(to)).status();
        assert!(status.unwrap().success());
    };
    let (_, _, first) = serve_one_request(None).await;
    copy("data", "backup");
    let (status, store, second) = serve_one_request(Some(first.clone())).await;
    assert_eq!(status, 200);
    fs::remove_dir_all(dir.path().join("data")).unwrap();
    copy("backup", "data");
    let (status, restored_store, _) = serve_one_request(Some(second)).await;
    assert_eq!((status, restored_store), (409, store), "the load count is equal, but the history differs");
    assert_eq!(serve_one_request(Some(first)).await.0, 200);
}

#[tokio::test]
async fn second_process_on_the_same_directory_is_rejected() {
    let dir = dir();
    let process = Process::start(dir.path());
    process.wait_until_ready().await;
    let data = dir.path().join("data");
    let second = run(&["serve", "--listen", "127.0.0.1:0", "--data-dir", data.to_str().unwrap()]);
    assert_eq!(second.status.code(), Some(1));
    let message = format!("ratifyd: {} is in use by another coordinator; stop that one first", data.display());
    assert!(stderr(&second).contains(&message), "{}", stderr(&second));
    process.open().await;
}

/// The test limits files to 1 MiB. The first log segment stays writable, but the next one cannot be allocated.
#[tokio::test]
async fn store_out_of_space_rejects_begins_and_exits_with_3_when_its_reserve_is_used() {
    let dir = dir();
    let process = Process::start(dir.path());
    process.wait_until_ready().await;
    process.open().await;
    let id = |n: usize| format!("0190f2c4-7a61-7c3e-9d0a-{n:012x}");
    let begin = |n| json!({"op": "begin", "txnId": id(n), "epoch": 1});
    let batch = json!({"operations": (0..100).map(begin).collect::<Vec<_>>()});
    assert_eq!(process.send("POST", "/v1/clients/c/batch", batch).await.unwrap().0, 200);
    process.terminate();
    assert_eq!(process.wait().0, Some(0));

    let mut limited = Command::new("bash");
    limited.args(["-c", "trap '' XFSZ; ulimit -f 1024; exec \"$0\" \"$@\"", BINARY]);
    let process = Process::start_with(dir.path(), limited);
    process.wait_until_ready().await;
    // A background thread allocates the next segment, so retry until its failure is noticed.
    let mut rejected = (0, Value::Null);
    for _ in 0..10_000 {
        rejected = process.send("PUT", &format!("/v1/clients/c/txns/{T1}"), json!({"epoch": 1})).await.unwrap();
        if rejected.0 == 429 {
            break;
        }
    }
    assert_eq!((rejected.0, rejected.1["code"].as_str()), (429, Some("OVERLOADED")));
    let payload = "AAAA".repeat(16_000);
    let mut acknowledged = 0;
    let rejected = loop {
        let body = json!({"epoch": 1, "payload": payload});
        match process.send("POST", &format!("/v1/clients/c/txns/{}/prepare", id(acknowledged)), body).await {
            Some((200, _)) => acknowledged += 1,
            other => break other,
        }
        assert!(acknowledged < 100, "the file size limit was never reached");
    };
    // The process may exit before it responds.
    if let Some((status, problem)) = rejected {
        assert_eq!((status, problem["code"].as_str()), (503, Some("STORAGE_UNAVAILABLE")));
    }
    let (code, log) = process.wait();
    assert_eq!(code, Some(3), "{log}");
    let last_line = log.lines().last().unwrap_or_default();
    let next_segment = dir.path().join("data/log/next");
    assert!(
        last_line
            .starts_with(&format!("ratifyd: the store failed: allocate {}: File too large", next_segment.display())),
        "{log}"
    );

    let process = Process::start(dir.path());
    process.wait_until_ready().await;
    assert!(acknowledged > 10, "{acknowledged}");
    for n in 0..acknowledged {
        let (status, txn) = process.send("GET", &format!("/v1/clients/c/txns/{}", id(n)), json!({})).await.unwrap();
        assert_eq!((status, txn["state"].as_str()), (200, Some("PREPARED")), "{n} of {acknowledged}");
    }
}

#[tokio::test]
async fn nothing_is_acknowledged_after_the_data_directory_is_removed() {
    let dir = dir();
    let process = Process::start(dir.path());
    process.wait_until_ready().await;
    process.open().await;
    // Wait for the preallocated segment. Otherwise the begin could be rejected for lack of space instead.
    while !dir.path().join("data/log/next").exists() {
        std::thread::yield_now();
    }
    fs::remove_dir_all(dir.path().join("data")).unwrap();
    let begun = process.send("PUT", &format!("/v1/clients/c/txns/{T1}"), json!({"epoch": 1})).await;
    assert_ne!(begun.map(|(status, _)| status), Some(201));
    let (code, log) = process.wait();
    assert_eq!(code, Some(3), "{log}");
    assert!(log.contains("the segment was removed while it was in use"), "{log}");
}

#[tokio::test]
async fn damaged_store_exits_with_1() {
    let dir = dir();
    let process = Process::start(dir.path());
    process.wait_until_ready().await;
    process.open().await;
    assert_eq!(process.send("PUT", &format!("/v1/clients/c/txns/{T2}"), json!({"epoch": 1})).await.unwrap().0, 201);
    process.terminate();
    let (code, log) = process.wait();
    assert_eq!(code, Some(0));
    assert!(log.contains("created a new, empty store data_dir="), "{log}");
    let segment = dir.path().join("data/log/00000000000000000001.seg");
    let mut bytes = fs::read(&segment).unwrap();
    bytes[0] = 9;
    fs::write(&segment, bytes).unwrap();
    let data = dir.path().join("data");
    let failed_start = || {
        let output = run(&["serve", "--listen", "127.0.0.1:0", "--data-dir", data.to_str().unwrap()]);
        assert_eq!(output.status.code(), Some(1));
        stderr(&output)
    };
    let prefix = format!("ratifyd: the load was rejected: damaged or unknown data at {}", segment.display());
    let message = format!("{prefix} at byte 0: the segment header is corrupt");
    assert!(failed_start().contains(&message));
    // However many files are missing, the coordinator never starts with an empty store.
    fs::remove_file(data.join("MARK")).unwrap();
    fs::remove_file(&segment).unwrap();
    assert!(failed_start().contains("/log: no segments found; restore a backup"));
    fs::remove_dir_all(data.join("log")).unwrap();
    assert!(failed_start().contains("/log: the segment directory is missing"));
}

#[test]
fn unrelated_directory_exits_with_1_and_is_left_unchanged() {
    let dir = dir();
    fs::create_dir(dir.path().join("photos")).unwrap();
    let output = run(&["serve", "--listen", "127.0.0.1:0", "--data-dir", dir.path().to_str().unwrap()]);
    assert_eq!(output.status.code(), Some(1));
    let message = format!("ratifyd: {} is not a Ratified data directory: it contains photos", dir.path().display());
    assert!(stderr(&output).contains(&message), "{}", stderr(&output));
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
}

#[test]
fn non_loopback_address_requires_tls() {
    let output = run(&["serve", "--data-dir", "/nowhere", "--listen", "0.0.0.0:0"]);
    assert_eq!(output.status.code(), Some(1));
    let message = "ratifyd: listen: 0.0.0.0:0 can be reached from other machines and requires TLS";
    assert!(stderr(&output).starts_with(message), "{}", stderr(&output));
}

/// The documented exit codes at startup.
#[test]
fn startup_exits_with_3_for_file_system_errors_and_1_for_configuration_errors() {
    let dir = dir();
    let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    fs::write(path("file"), "").unwrap();
    let serve = |data: &str, extra_args: &[&str]| {
        let output = run(&[&["serve", "--listen", "127.0.0.1:0", "--data-dir", data], extra_args].concat());
        (output.status.code(), stderr(&output))
    };
    let (code, log) = serve(&path("file"), &[]);
    assert_eq!(code, Some(3), "{log}");
    let not_a_directory = "the path exists and is not a directory; move it or change data_dir";
    assert!(log.contains(&format!("ratifyd: create the data directory {}: {not_a_directory}", path("file"))), "{log}");
    std::os::unix::fs::symlink("nowhere", path("link")).unwrap();
    let (code, log) = serve(&path("link"), &[]);
    assert_eq!(code, Some(3), "{log}");
    assert!(log.contains(not_a_directory), "{log}");
    let (code, log) = serve(&path("file/below"), &[]);
    assert_eq!(code, Some(3), "{log}");
    let (code, log) = serve(&path("data"), &["--port-file", &path("absent/port")]);
    assert_eq!(code, Some(3), "{log}");
    assert!(log.contains(&format!("ratifyd: cannot write {}: No such file", path("absent/port"))), "{log}");

    let occupied = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = occupied.local_addr().unwrap().to_string();
    let output = run(&["serve", "--listen", &address, "--data-dir", &path("data")]);
    assert_eq!(output.status.code(), Some(1), "{}", stderr(&output));
    assert!(stderr(&output).contains(&format!("ratifyd: cannot listen on {address}: ")), "{}", stderr(&output));
    let (code, log) = serve(&path("data"), &["--config", &path("absent.toml")]);
    assert_eq!(code, Some(1), "{log}");
    assert!(log.starts_with(&format!("ratifyd: {}: No such file", path("absent.toml"))), "{log}");
}

/// These names could be mistaken for a number or a boolean, or are not UTF-8.
#[tokio::test]
async fn data_directory_name_is_taken_literally() {
    use std::os::unix::ffi::OsStrExt;
    for name in [b"7117".as_slice(), b"true", b"1e5", b"bad\xff"] {
        let dir = dir();
        let name = std::ffi::OsStr::from_bytes(name);
        let mut command = Command::new(BINARY);
        command.current_dir(dir.path()).arg("serve").arg("--data-dir").arg(name);
        let log_dir = tempfile::tempdir().unwrap();
        let mut launcher = Launcher::new(log_dir.path().join("log"));
        launcher.start(command.args(["--listen", "127.0.0.1:0"])).unwrap();
        launcher.kill().unwrap();
        let created: Vec<_> = fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(created, [name]);
    }
}

#[test]
fn unknown_environment_variable_warns_and_invalid_value_fails() {
    use std::os::unix::ffi::OsStrExt;
    let check = |name: &str, value: &[u8]| {
        let mut command = Command::new(BINARY);
        command.arg("check-config").env(name, std::ffi::OsStr::from_bytes(value)).output().unwrap()
    };
    let misspelt = check("RATIFIED_MAX_CLIENT", b"5");
    assert_eq!(misspelt.status.code(), Some(0));
    let warning =
        "ratifyd: warning: RATIFIED_MAX_CLIENT: ignoring an environment variable that matches no configuration key\n";
    assert_eq!(stderr(&misspelt), warning);
    let invalid = check("RATIFIED_MAX_CLIENTS", b"\xff");
    assert_eq!(invalid.status.code(), Some(1));
    let error = "ratifyd: environment variable RATIFIED_MAX_CLIENTS: max_clients: takes a whole number of clients";
    assert!(stderr(&invalid).starts_with(error), "{}", stderr(&invalid));
    let misspelt = check("RATIFIED_MAX_CLIENT", b"\xff");
    assert_eq!((misspelt.status.code(), stderr(&misspelt)), (Some(0), warning.to_owned()));
}

#[test]
fn check_config_prints_the_effective_values() {
    let dir = dir();
    let file = dir.path().join("r.toml");
    fs::write(&file, "max_queue = 5\nmax_waiting = 6\n").unwrap();
    let file = file.to_str().unwrap();
    let output = Command::new(BINARY)
        .args(["check-config", "--config", file, "--set", "max_clients=7", "--insecure-allow-remote"])
        .env("RATIFIED_MAX_WAITING", "8")
        .output()
        .unwrap();
    let printed = String::from_utf8(output.stdout).unwrap();
    for line in ["max_queue = 5", "max_waiting = 8", "max_clients = 7", "insecure_allow_remote = true"] {
        assert!(printed.lines().any(|actual| actual == line), "{line}: {printed}");
    }
}

#[test]
fn configuration_error_names_the_file_and_key() {
    let dir = dir();
    let file = dir.path().join("r.toml");
    fs::write(&file, "gc_interval = 5\n").unwrap();
    let file = file.to_str().unwrap();
    for command in ["check-config", "serve"] {
        let output = run(&[command, "--config", file]);
        assert_eq!(output.status.code(), Some(1));
        let expected = format!("ratifyd: {file}: gc_interval: unknown key; valid keys are listen, ");
        assert!(stderr(&output).starts_with(&expected), "{}", stderr(&output));
    }
}

#[test]
fn configuration_must_be_a_regular_file_of_at_most_1_mib() {
    let dir = dir();
    let pipe = dir.path().join("pipe");
    let long = dir.path().join("long.toml");
    assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    fs::write(&long, "#".repeat((1 << 20) + 1)).unwrap();
    let not_a_file = "not a regular file";
    for (path, problem) in [
        (pipe.as_path(), not_a_file),
        (dir.path(), not_a_file),
        (Path::new("/dev/zero"), not_a_file),
        (&long, "configuration file exceeds the limit of 1048576 bytes"),
    ] {
        let output = run(&["check-config", "--config", path.to_str().unwrap()]);
        assert_eq!(output.status.code(), Some(1));
        assert_eq!(stderr(&output), format!("ratifyd: {}: {problem}\n", path.display()));
    }
    fs::write(&long, "#".repeat(1 << 20)).unwrap();
    assert_eq!(run(&["check-config", "--config", long.to_str().unwrap()]).status.code(), Some(0));
}

#[test]
fn version_flag_prints_the_package_version() {
    let output = run(&["--version"]);
    assert_eq!(String::from_utf8_lossy(&output.stdout), format!("ratifyd {}\n", env!("CARGO_PKG_VERSION")));
}

#[tokio::test]
async fn prepared_payloads_are_rejected_before_the_memory_ends_and_survive_a_restart() {
    if !memory::is_alone() {
        return;
    }
    let dir = dir();
    let process = Process::start_capped(dir.path()).await;
    process.open().await;
    let id = |number: usize| format!("0190f2c4-7a61-7c3e-9d0a-{number:012x}");
    let payload = "AAAA".repeat(21_845);
    let begin_and_prepare = |number: usize| {
        let fields = format!(r#""txnId":"{}","epoch":1"#, id(number));
        format!(r#"{{"op":"begin",{fields}}},{{"op":"prepare",{fields},"payload":"{payload}"}}"#)
    };
    let mut sent = 0;
    let problem = loop {
        let operations: Vec<_> = (sent..sent + 50).map(begin_and_prepare).collect();
        let (status, batch) = process.post_batch("/v1/clients/c/batch", &operations.join(",")).await;
        assert_eq!(status, 200, "{batch}");
        sent += 50;
        if !batch["stoppedAt"].is_null() {
            break batch["results"].as_array().unwrap().last().unwrap()["problem"].clone();
        }
    };
    assert_eq!((sent, problem["code"].as_str()), (1050, Some("OVERLOADED")), "{problem}");
    assert!(problem["detail"].as_str().unwrap().contains("max_transaction_bytes"), "{problem}");
    drop(process);

    let process = Process::start_capped(dir.path()).await;
    let txn = |number| format!("/v1/clients/c/txns/{}", id(number));
    assert_eq!(process.send("PUT", &txn(sent), json!({"epoch": 1})).await.unwrap().0, 429);
    for number in 0..2 {
        assert_eq!(process.send("POST", &format!("{}/commit", txn(number)), json!({})).await.unwrap().0, 200);
    }
    assert_eq!(process.send("PUT", &txn(sent), json!({"epoch": 1})).await.unwrap().0, 201);
}

#[tokio::test]
async fn an_oversized_batch_is_rejected_before_it_fills_the_memory() {
    if !memory::is_alone() {
        return;
    }
    let dir = dir();
    let process = Process::start_capped(dir.path()).await;
    let objects = format!("{}0", r#"{"":0},"#.repeat(1_190_000));
    for operations in [format!("[{objects}]"), objects] {
        for path in ["/v1/clients/c/batch", "/v1/batch"] {
            let (status, problem) = process.post_batch(path, &operations).await;
            assert_eq!((status, problem["code"].as_str()), (413, Some("TOO_LARGE")), "{problem}");
            assert!(problem["detail"].as_str().unwrap().starts_with("operations"), "{problem}");
        }
    }
}
