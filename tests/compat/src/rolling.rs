//! Replaces the coordinators of a cluster one at a time while old jobs run.

use std::{fs, time::Duration};

use ratified_servers::{Etcd, process::reserved_port};
use ratified_tests::poll;
use tempfile::TempDir;

use crate::{
    Api, Programs, Release, etcd, input,
    job::Job,
    process::{Coordinator, Process},
    records,
};

const NODES: usize = 3;
const JOBS: usize = 6;
const BATCH: usize = 20;
/// Rows that each job copies during one replacement, and again after it.
const ROWS_PER_PHASE: usize = 160;

/// Upgrades three coordinators of `release`, rolls one back, and upgrades it again.
///
/// # Panics
/// If a job fails or stalls, a row is lost or duplicated, or a coordinator record changes.
pub async fn rolling_upgrade(release: Release, old: &Programs, new: &Programs) {
    let server = Etcd::start(3);
    let dir = TempDir::new().unwrap();
    let (dir, limit_file, responses) = (dir.path(), dir.path().join("limit"), dir.path().join("responses.json"));
    let start = async |programs: &Programs, port: u16| {
        let settings = [etcd::settings(&server), vec![format!("listen=127.0.0.1:{port}")]].concat();
        (port, Coordinator::start(&programs.ratifyd, &dir.join("unused"), &settings).await)
    };
    let mut nodes = Vec::new();
    for _ in 0..NODES {
        nodes.push(start(old, reserved_port()).await);
    }
    records::create(&nodes[0].1, release, 0).await;
    records::create(&nodes[1].1, release, 1).await;
    records::save(&nodes[2].1, &[], &responses).await;

    input::write(dir, usize::MAX);
    let allow = |rows: usize| fs::write(&limit_file, rows.to_string()).unwrap();
    let mut limit = 2 * BATCH;
    allow(limit);
    let urls = nodes.iter().map(|(_, node)| node.url.as_str()).collect::<Vec<_>>().join(",");
    let run = |job: Job| {
        let mut command = job.command(&old.job, Api::Original, &urls, BATCH);
        (job, Process::start(command.env("FIRST_START", "1").env("ROW_LIMIT", &limit_file)))
    };
    let mut jobs: Vec<_> = (0..JOBS).map(|n| run(Job::new(dir, "files", &n.to_string()))).collect();
    wait_for_rows(&mut jobs, limit).await;

    for (index, programs) in [(0, new), (1, new), (2, new), (0, old), (0, new)] {
        allow(limit + ROWS_PER_PHASE);
        let (port, node) = nodes.remove(index);
        node.stop().await;
        nodes.insert(index, start(programs, port).await);
        let node = &nodes[index].1;
        poll::until("the restarted coordinator to serve a partition", || async {
            let cluster = node.get("/v1/cluster").await;
            cluster["owners"].as_array()?.iter().any(|owner| owner["url"] == node.url).then_some(())
        })
        .await;
        limit += 2 * ROWS_PER_PHASE;
        allow(limit);
        wait_for_rows(&mut jobs, limit).await;
        for (_, node) in &nodes {
            records::compare(node, &responses).await;
        }
    }
    allow(usize::MAX);
    for (job, process) in jobs {
        process.succeeds().await;
        assert_eq!(job.published("out"), input::rows(dir), "{}", job.name);
    }
}

async fn wait_for_rows(jobs: &mut [(Job, Process)], limit: usize) {
    for (job, process) in jobs {
        poll::until("a job to publish its rows", || {
            process.assert_running();
            let has_arrived = job.published("out").len() + BATCH >= limit;
            async move {
                tokio::time::sleep(Duration::from_millis(100)).await;
                has_arrived.then_some(())
            }
        })
        .await;
    }
}
