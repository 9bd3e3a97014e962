//! A backup of the whole store, and of the jobs' state.
//!
//! With `--state-dir` or `--state-store`, the command also copies one verified snapshot for each job. If a snapshot is in none of
//! the directories, it fails and leaves the previous backup in place. Without either option, it warns and names the jobs that the
//! backup cannot restore.
//!
//! Jobs delete superseded snapshots, so the command writes a hold into each store while it copies. If the command is killed, the
//! hold expires within ten minutes.

use std::{fs, path::Path};

use ratified_runtime::{
    ApiOptions, CoordinatorApi, Credential,
    job::{JobBackup, StateDirectory},
};
use serde_json::json;

use crate::{
    args::JobState,
    failure::{Exit, Failure},
    output::Out,
};

pub(crate) async fn backup(api: &CoordinatorApi, out: &Out, file: &Path, state: &JobState) -> Result<(), Failure> {
    let dirs: Vec<_> = state.state_dir.iter().chain(&state.state_store).collect();
    if let Some(dir) = dirs.iter().find(|dir| !dir.is_dir()) {
        return Err(Failure::new(Exit::Usage, format!("{} is not a directory; check the path", dir.display())));
    }
    let backup = state.state_dir.iter().fold(JobBackup::default(), JobBackup::state_dir);
    let backup = state.state_store.iter().map(StateDirectory::new).fold(backup, JobBackup::state_store);
    let report = backup.write(embedded(state)?.as_ref().unwrap_or(api), file).await?;
    if !report.incomplete.is_empty() {
        eprintln!(
            "ratify: warning: this backup alone cannot restore {}, whose state is outside the coordinator; add \
             --state-dir or --state-store",
            report.incomplete.join(", ")
        );
    }
    let (taken, snapshots) = (report.coordinator, report.snapshots);
    let (store, batch, records, bytes) =
        (taken.header.store.to_string(), taken.header.batch, taken.records, taken.bytes);
    let result = json!({
        "file": file, "store": store, "batch": batch, "records": records, "bytes": bytes,
        "snapshots": snapshots, "incomplete": report.incomplete,
    });
    out.show(&result, |_| {
        let file = file.display();
        let state = format!("{file}.state: {snapshots} snapshots, verified; keep this directory with the file\n");
        format!(
            "{file}: {records} records, {bytes} bytes, verified; restore with `ratifyd restore --from {file} \
             --data-dir DIR`\n{}",
            if dirs.is_empty() { "" } else { &state }
        )
    })
}

/// The coordinator that a job runs in its state directory.
fn embedded(state: &JobState) -> Result<Option<CoordinatorApi>, Failure> {
    let Some(dir) = state.state_dir.iter().find(|dir| dir.join("coordinator").is_dir()) else { return Ok(None) };
    let usage = |why: &str| Failure::new(Exit::Usage, format!("{} has its own coordinator, {why}", dir.display()));
    if state.state_dir.len() > 1 {
        return Err(usage("so back it up without other state directories"));
    }
    let is_running = fs::File::open(dir.join("lock")).is_ok_and(|lock| lock.try_lock_shared().is_err());
    let Some(url) = fs::read_to_string(dir.join("url")).ok().filter(|_| is_running) else {
        return Err(usage("and its job is not running; copy the whole directory instead"));
    };
    let options = ApiOptions::default().credential(Credential::token_file(dir.join("token"))).gather(false);
    Ok(Some(CoordinatorApi::with_options(url.trim(), options)?))
}
