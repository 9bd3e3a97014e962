//! The pending files of two `Client`s. One has its last commit, and the other has an id from before a restore.

use std::{fs, path::Path, process::Command};

use ratified_tests::process::copy_dir;
use serde_json::json;

use crate::{
    Programs,
    process::{Coordinator, ratifyd, run},
    scenario::expect_stop,
};

fn command(programs: &Programs, dir: &Path, coordinator: &Coordinator, client: &str, step: &str) -> Command {
    let mut command = Command::new(&programs.job);
    command.args(["named-client", client]).current_dir(dir).env("COORDINATOR", &coordinator.url).env("COMMAND", step);
    command
}

pub(crate) async fn start(programs: &Programs, dir: &Path) {
    fs::create_dir(dir).unwrap();
    let data = dir.join("data");
    let coordinator = Coordinator::start(&programs.ratifyd, &data, &[]).await;
    run(&mut command(programs, dir, &coordinator, "refunds", "prepare"));
    let backup = coordinator.send("POST", "/v1/backup", Some(json!({}))).await.bytes().await.unwrap();
    fs::write(dir.join("backup"), backup).unwrap();
    coordinator.stop().await;
    fs::remove_dir_all(&data).unwrap();
    run(ratifyd(&programs.ratifyd, "restore", &data, &[]).arg("--from").arg(dir.join("backup")));

    let coordinator = Coordinator::start(&programs.ratifyd, &data, &[]).await;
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
