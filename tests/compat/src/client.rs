//! The state of `Client`s, in their pending files and at the coordinator.

use std::{fs, path::Path, process::Command};

use ratified_tests::{poll, process::copy_dir};
use serde_json::json;

use crate::{
    Programs,
    process::{Coordinator, Process, ratifyd, run},
    scenario::expect_stop,
};

fn command(programs: &Programs, dir: &Path, coordinator: &Coordinator, client: &str, step: &str) -> Command {
    let is_standby = ["beat", "close", "take-over"].contains(&step);
    let case = if is_standby { "named-standby-client" } else { "named-client" };
    let mut command = Command::new(&programs.job);
    command.args([case, client]).current_dir(dir).env("COORDINATOR", &coordinator.url).env("COMMAND", step);
    command
}

async fn back_up(coordinator: &Coordinator, dir: &Path) {
    let backup = coordinator.send("POST", "/v1/backup", Some(json!({}))).await.bytes().await.unwrap();
    fs::write(dir.join("backup"), backup).unwrap();
}

/// Replaces the coordinator with one that is restored from the backup.
async fn restore(programs: &Programs, dir: &Path, coordinator: Coordinator) -> Coordinator {
    let data = dir.join("data");
    coordinator.stop().await;
    fs::remove_dir_all(&data).unwrap();
    run(ratifyd(&programs.ratifyd, "restore", &data, &[]).arg("--from").arg(dir.join("backup")));
    Coordinator::start(&programs.ratifyd, &data, &[]).await
}

/// Leaves one pending file with its last commit, and another with an id from before a restore.
pub(crate) async fn start(programs: &Programs, dir: &Path) {
    fs::create_dir(dir).unwrap();
    let data = dir.join("data");
    let coordinator = Coordinator::start(&programs.ratifyd, &data, &[]).await;
    run(&mut command(programs, dir, &coordinator, "refunds", "prepare"));
    back_up(&coordinator, dir).await;
    let coordinator = restore(programs, dir, coordinator).await;
    coordinator.post("/v1/clients/refunds/accept", json!({"reason": "fixture"})).await;
    for client in ["refunds", "orders"] {
        run(&mut command(programs, dir, &coordinator, client, "open"));
    }
    // A snapshot of a running coordinator has the store identity of the original.
    copy_dir(&data, &dir.join("snapshot"));
    run(&mut command(programs, dir, &coordinator, "orders", "commit"));
}

pub(crate) async fn resume(programs: &Programs, dir: &Path) {
    let snapshot = Coordinator::start(&programs.ratifyd, &dir.join("snapshot"), &[]).await;
    expect_stop(&mut command(programs, dir, &snapshot, "orders", "open"), "it lacks the commit").await;

    let coordinator = Coordinator::start(&programs.ratifyd, &dir.join("data"), &[]).await;
    // Without the handle `restored`, the second client would recover a prepared transaction.
    for (client, recovered) in [("orders", "committed second\n"), ("refunds", "outcome lost\n")] {
        let mut recover = command(programs, dir, &coordinator, client, "recover");
        assert_eq!(run(&mut recover), recovered);
        assert_eq!(run(&mut recover), "");
    }
}

/// Leaves a closed client, one whose commits a restore has lost, and the heartbeat of a killed owner.
pub(crate) async fn start_standbys(programs: &Programs, dir: &Path) {
    fs::create_dir(dir).unwrap();
    let coordinator = Coordinator::start(&programs.ratifyd, &dir.join("data"), &[]).await;
    run(&mut command(programs, dir, &coordinator, "lost", "open"));
    back_up(&coordinator, dir).await;
    run(&mut command(programs, dir, &coordinator, "lost", "commit"));
    let coordinator = restore(programs, dir, coordinator).await;
    coordinator.post("/v1/clients/lost/accept", json!({"reason": "fixture"})).await;
    expect_stop(&mut command(programs, dir, &coordinator, "lost", "open"), "it lacks the commit").await;
    // From here on, only the coordinator has a record of the loss.
    fs::remove_dir_all(dir.join("pending")).unwrap();
    run(&mut command(programs, dir, &coordinator, "closed", "close"));
    let _owner = Process::start(&mut command(programs, dir, &coordinator, "killed", "beat"));
    poll::until("a heartbeat", || async { has_heartbeat(&coordinator).await.then_some(()) }).await;
}

pub(crate) async fn resume_standbys(programs: &Programs, dir: &Path) {
    let coordinator = Coordinator::start(&programs.ratifyd, &dir.join("data"), &[]).await;
    assert!(has_heartbeat(&coordinator).await);
    expect_stop(&mut command(programs, dir, &coordinator, "lost", "open"), "it lacks the commit").await;
    for (client, step) in [("closed", "close"), ("killed", "take-over")] {
        Process::start(&mut command(programs, dir, &coordinator, client, step)).succeeds().await;
    }
    assert!(!has_heartbeat(&coordinator).await);
}

async fn has_heartbeat(coordinator: &Coordinator) -> bool {
    coordinator.get("/v1/txns?clientPrefix=killed&state=OPEN").await["items"][0].is_object()
}
