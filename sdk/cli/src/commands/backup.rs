//! `ratify backup`: writes a backup of the coordinator's database, and optionally of the jobs' state.
//!
//! A stateful job keeps snapshots of its state outside the coordinator, and its last commit refers to one of them. To
//! restore such a job, the backup needs that snapshot too. It is in a `--state-dir`, a job's own working directory, or
//! in a `--state-store`, a directory that jobs are configured to use for their snapshots.
//!
//! With these options, the command copies and verifies one snapshot for each job. If a snapshot is in none of the
//! directories, it fails and leaves the previous backup in place. Without either option, it warns and names the jobs
//! that the backup cannot restore.
//!
//! A running job deletes its superseded snapshots. To prevent that during the copy, `JobBackup::write`, which does the
//! copying, leaves a marker beside the snapshots. If the command is killed, the marker expires within ten minutes.

use std::{fs, path::Path};

use ratified_runtime::{
    ApiOptions, CoordinatorApi, Credential,
    job::{JobBackup, StateDirectory},
};
use serde_json::json;

use crate::{
    args::JobStateArgs,
    failure::{Exit, Failure},
    output::Printer,
};

pub(crate) async fn run(
    api: &CoordinatorApi,
    printer: Printer,
    file: &Path,
    state: &JobStateArgs,
) -> Result<(), Failure> {
    let all_dirs: Vec<_> = state.state_dir.iter().chain(&state.state_store).collect();
    if let Some(dir) = all_dirs.iter().find(|dir| !dir.is_dir()) {
        return Err(Failure::new(Exit::Usage, format!("{} is not a directory; check the path", dir.display())));
    }
    let mut backup = JobBackup::default();
    for dir in &state.state_dir {
        backup = backup.state_dir(dir);
    }
    for dir in &state.state_store {
        backup = backup.state_store(StateDirectory::new(dir));
    }
    let embedded_api = embedded_coordinator_api(state)?;
    let report = backup.write(embedded_api.as_ref().unwrap_or(api), file).await?;
    if !report.incomplete.is_empty() {
        eprintln!(
            "ratify: warning: this backup alone cannot restore {}, whose state is outside the coordinator; add \
             --state-dir or --state-store",
            report.incomplete.join(", ")
        );
    }

    // `store` is the id of the coordinator's database, and `batch` numbers the last write that the backup includes.
    let header = &report.coordinator.header;
    let records = report.coordinator.records;
    let bytes = report.coordinator.bytes;
    let snapshots = report.snapshots;
    let result = json!({
        "file": file, "store": header.store.to_string(), "batch": header.batch, "records": records, "bytes": bytes,
        "snapshots": snapshots, "incomplete": report.incomplete,
    });
    printer.print(&result, |_| {
        let file = file.display();
        let state_line = format!("{file}.state: {snapshots} snapshots, verified; keep this directory with the file\n");
        format!(
            "{file}: {records} records, {bytes} bytes, verified; restore with `ratifyd restore --from {file} \
             --data-dir DIR`\n{}",
            if all_dirs.is_empty() { "" } else { &state_line }
        )
    })
}

/// A client for the coordinator that a job embeds in a `--state-dir`. With `None`, the backup uses `--url`.
fn embedded_coordinator_api(state: &JobStateArgs) -> Result<Option<CoordinatorApi>, Failure> {
    let Some(dir) = state.state_dir.iter().find(|dir| dir.join("coordinator").is_dir()) else { return Ok(None) };
    let usage_error =
        |detail: &str| Failure::new(Exit::Usage, format!("{} has its own coordinator, {detail}", dir.display()));
    if state.state_dir.len() > 1 {
        return Err(usage_error("so back it up without other state directories"));
    }
    // The address in the file `url` is valid only while the job runs. A running job holds `lock` exclusively.
    let is_running = fs::File::open(dir.join("lock")).is_ok_and(|lock| lock.try_lock_shared().is_err());
    let url = match fs::read_to_string(dir.join("url")) {
        Ok(url) if is_running => url,
        _ => return Err(usage_error("and its job is not running; copy the whole directory instead")),
    };
    // Request batching is off, as for every other command.
    let options = ApiOptions::default().credential(Credential::token_file(dir.join("token"))).batching(false);
    Ok(Some(CoordinatorApi::with_options(url.trim(), options)?))
}
