//! The way back to 0.8.0, as `docs/upgrading.md` gives it.

use std::fs;

use serde_json::json;

use super::{
    Place, Setup, Sink,
    job::{LiveJob, start_committing},
};
use crate::process::run;

const DELETE_FROM_SQL_SINK: &str = "DELETE FROM ratified_sqlx_markers WHERE name IN ('JOB', 'at/JOB', 'letters/JOB')";
const DELETE_FROM_POSTGRES_SINK: &str = "
    DELETE FROM ratified.staged WHERE sink = 'claims:main:JOB';
    DELETE FROM ratified.marker WHERE client = 'JOB';
    DELETE FROM ratified.owner WHERE client = 'JOB';";

pub(super) async fn follow_the_notes(setup: &Setup) -> usize {
    let job = LiveJob::create(setup);
    job.migrate().await.stop().await;
    let status = run(job.current().env("COMMAND", "status"));
    // `status` shows the last line that was read, and `seek` takes the next one.
    let line = last_line(&status) + 1;

    let delete = if setup.sink == Sink::Tables { DELETE_FROM_POSTGRES_SINK } else { DELETE_FROM_SQL_SINK };
    setup.server().sql(&delete.replace("JOB", &job.name));
    if setup.place == Place::Directory {
        fs::remove_dir_all(job.dir.join("state")).unwrap();
    }
    if setup.has_coordinator() {
        setup.coordinator().post(&format!("/v1/clients/{}/forget", job.name), json!({"reason": "rollback"})).await;
    }

    run(job.old().env("COMMAND", format!("seek --to {line} --yes")));
    start_committing(&mut job.old()).await.stop().await;
    // The job can then migrate again.
    job.migrate().await.stop().await;
    let new = job.current();
    job.finish(new).await;
    1
}

fn last_line(status: &str) -> u64 {
    let (_, rest) = status.split_once("input.txt line ").unwrap_or_else(|| panic!("no line in {status}"));
    rest.split(|c: char| !c.is_ascii_digit()).next().unwrap().parse().unwrap()
}
