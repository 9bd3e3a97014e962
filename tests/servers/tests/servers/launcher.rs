//! The launcher, with shell scripts in place of a coordinator.

use std::{os::unix::process::ExitStatusExt as _, process::Command, time::Duration};

use ratified_servers::{
    launcher::{LaunchError, Launcher, Signal},
    process::{WAIT_TIMEOUT, is_alive},
    proxy::{HttpProxy, Response},
};

/// The script gets the port file as `$1`.
fn script(text: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", text]);
    command
}

fn listening_on(port: u16) -> Command {
    script(&format!("echo start {port} >&2; echo 127.0.0.1:{port} > \"$1.new\"; mv \"$1.new\" \"$1\"; exec sleep 600"))
}

#[test]
fn the_address_and_the_log_follow_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let mut launcher = Launcher::new(dir.path().join("log"));
    let address = launcher.address();
    for port in [1, 2] {
        assert_eq!(launcher.start(&mut listening_on(port)).unwrap().port(), port);
        assert_eq!(address.current().unwrap().port(), port);
        assert!(launcher.spawn(&mut script("true")).is_err(), "two processes at once");
        assert_eq!(launcher.kill().unwrap().signal(), Some(Signal::KILL.as_raw()));
        assert_eq!(address.current(), None);
    }
    assert_eq!(launcher.log(), "start 1\nstart 2\n");
}

#[test]
fn an_exit_before_listening_is_reported_with_its_status() {
    let dir = tempfile::tempdir().unwrap();
    let started = Launcher::new(dir.path().join("log")).start(&mut script("exit 3"));
    assert!(matches!(started, Err(LaunchError::Exited(status)) if status.code() == Some(3)), "{started:?}");
}

#[test]
fn only_a_successful_readiness_check_ends_the_wait() {
    let dir = tempfile::tempdir().unwrap();
    for (status, timeout) in [(503, Duration::from_millis(50)), (200, WAIT_TIMEOUT)] {
        let server = HttpProxy::start(move |_| Ok(Response::new(status, "text/plain", "")));
        let mut launcher = Launcher::at(server.address(), dir.path().join("log"));
        launcher.spawn(&mut script("exec sleep 600")).unwrap();
        assert_eq!(launcher.until_ready(timeout).is_ok(), status == 200);
    }
}

#[test]
fn dropping_the_launcher_kills_the_process() {
    let dir = tempfile::tempdir().unwrap();
    let mut launcher = Launcher::new(dir.path().join("log"));
    launcher.start(&mut listening_on(1)).unwrap();
    let id = launcher.id().unwrap();
    drop(launcher);
    assert!(!is_alive(id));
}
