//! Runs the example as a user would. The program checks its own results.
#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "test code")]

use std::{fs, os::unix::process::ExitStatusExt as _, path::Path, process::Command};

use ratified::testkit::{NetworkFault, Operation, TestCoordinator};
use ratified_servers::program::{record_kills, run, text};

#[test]
fn a_second_process_learns_the_outcome_of_the_persisted_id() {
    let dir = tempfile::tempdir().unwrap();
    let output = run(env!("CARGO_BIN_EXE_quickstart"), dir.path(), &[]);
    let printed = text(&output);
    assert_eq!(output.status.code(), Some(0), "{printed}");
    let id = printed.lines().find_map(|line| line.strip_prefix("  persisted pending id ")).unwrap();
    let recovered = format!("  recovered {id}: committed with \"batch 1\"\n  the preserver reports Committed");
    assert!(printed.contains(&recovered), "{printed}");
}

/// Each file's extension and content.
fn files(dir: &Path) -> Vec<String> {
    let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).filter(|path| path.is_file());
    let mut files: Vec<_> = paths
        .map(|path| format!("{}: {}", path.extension().unwrap().display(), fs::read_to_string(&path).unwrap()))
        .collect();
    files.sort();
    files
}

#[tokio::test]
async fn files_are_published_once_after_a_kill_at_each_system_call() {
    const PROGRAM: &str = env!("CARGO_BIN_EXE_publish-files");
    // Before each request, and at each step of the pending file, the staging and the publishing.
    for call in ["writev", "lseek", "fdatasync", "fsync", "/^rename"] {
        for nth in 1.. {
            let coordinator = TestCoordinator::start().await;
            let dir = tempfile::tempdir().unwrap();
            coordinator.inject(Operation::Commit, NetworkFault::LoseResponse);
            let run = |command: &mut Command| {
                // strace counts the calls of each thread.
                command
                    .env("TOKIO_WORKER_THREADS", "1")
                    .env("RATIFY_URL", coordinator.url())
                    .current_dir(&dir)
                    .output()
                    .unwrap()
            };
            let kill = format!("--inject={call}:signal=KILL:when={nth}");
            let first = run(Command::new("strace").args(["-f", &format!("--trace={call}"), &kill, PROGRAM]));
            coordinator.restart().await;
            let second = run(&mut Command::new(PROGRAM));
            assert!(second.status.success(), "{kill}: {}", text(&second));
            assert_eq!(files(dir.path()), ["txt: batch 0\n", "txt: batch 1\n", "txt: batch 2\n"], "{kill}");
            assert_eq!(coordinator.api().txns(&Default::default()).await.unwrap().items, [], "{kill}");
            if first.status.signal() != Some(9) {
                assert!(first.status.success() && nth > 1, "{kill}: {}", text(&first));
                record_kills(nth - 1);
                break;
            }
        }
    }
}

#[tokio::test]
async fn after_a_restore_the_program_waits_for_an_operator() {
    let [dir, home] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let store = home.path().join("store");
    let backup = home.path().join("backup");
    let coordinator = TestCoordinator::start_with(|config| config.data_dir = store.clone()).await;
    let run = |accepted: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_publish-files"));
        command.env("RATIFY_URL", coordinator.url()).env("RATIFY_ACCEPT_LOST_COMMITS", accepted);
        text(&command.current_dir(&dir).output().unwrap())
    };
    coordinator.api().backup_to(&backup).await.unwrap();
    run("");
    coordinator.stop().await;
    fs::remove_dir_all(&store).unwrap();
    ratified::embedded::backup::restore(&backup, &store).unwrap();
    coordinator.restart().await;
    let accept = ratified::protocol::AcceptRequest::new("disk lost".to_owned().try_into().unwrap());
    coordinator.api().accept(&"batches".parse().unwrap(), &accept).await.unwrap();

    let error = run("");
    // The id of another client accepts nothing, even if it is newer.
    assert!(run("7fffffff-0000-7000-8000-000000000001").contains("lacks the commit"));
    assert!(run("yes").contains("is not a transaction id"));
    assert_eq!(files(dir.path()).len(), 3, "{error}");
    run(error.split_once("RATIFY_ACCEPT_LOST_COMMITS=").unwrap().1);
    assert_eq!(files(dir.path()).len(), 6);
}

#[test]
fn the_guide_shows_that_program() {
    let (_, program) = include_str!("../src/bin/publish-files.rs").split_once('\n').unwrap();
    for part in program.split("\n#[tokio::test]") {
        assert!(include_str!("../../../docs/guides/client.md").contains(part));
    }
}

#[tokio::test]
async fn the_curl_commands_of_the_http_page_replay_a_commit() {
    let (_, script) = include_str!("../../../docs/reference/http-api.md").split_once("```sh\n").unwrap();
    let (script, _) = script.split_once("```").unwrap();
    let coordinator = TestCoordinator::start().await;
    let dir = tempfile::tempdir().unwrap();
    for _ in 0..2 {
        let mut shell = Command::new("bash");
        let output =
            shell.args(["-ec", script]).env("RATIFY_URL", coordinator.url()).current_dir(&dir).output().unwrap();
        assert!(text(&output).contains(r#""state":"COMMITTED","replayed":true,"preserved":true"#), "{}", text(&output));
    }
}
