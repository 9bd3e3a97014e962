//! The job as half messages, which are prepared first and published only if a local transaction commits.
//!
//! The job's local database is a directory with one symbolic link per decided message.

use std::{fs, future, io, os::unix::fs::symlink, path::Path, process, time::Duration};

use ratified::{BoxError, TxnId, half::HalfMessages, protocol::Verdict};
use ratified_protocol::Check;

use super::{Api, Row, RowSink, Workload};

/// Longer than any test, so that only the messages of killed processes are checked.
const NEVER: Duration = Duration::from_secs(3600);
const SOON: Duration = Duration::from_millis(500);
const COMMIT: &str = "commit";

pub(super) async fn run<S: RowSink>(job: &Workload, sink: S) -> Result<(), BoxError> {
    let spec = &job.spec;
    let control = job.control.clone();
    let database = spec.dir.join("local");
    fs::create_dir_all(&database)?;
    let (instance, first_check) = if spec.api == Api::HalfTakeover { (process::id(), SOON) } else { (0, NEVER) };
    let checked = database.clone();
    let check = move |check: Check| {
        let verdict = if decide(&checked, check.txn_id, "abort") { Verdict::Commit } else { Verdict::Abort };
        future::ready(io::Result::Ok(verdict))
    };
    let messages = HalfMessages::builder(spec.name.parse()?, &instance.to_string(), sink, spec.coordinator()?)
        .checks(first_check, SOON)
        .takeover(SOON)
        .serve_checks(check)
        .on_point(move |point| control.point(point))
        .open()
        .await?;
    loop {
        // Messages are ordered only if they do not overlap, and the output is checked for order.
        messages.until_idle().await?;
        if spec.unfinished().await? > 0 {
            tokio::time::sleep(Duration::from_millis(5)).await;
            continue;
        }
        let committed = fs::read_dir(&database)?.flatten().filter(|entry| is_commit(&entry.path())).count();
        let first = committed as u64 * spec.per_txn;
        if first >= spec.records {
            return Ok(());
        }
        let message = messages.send((first..first + spec.per_txn).map(|n| Row::new(n).into()).collect()).await?;
        if decide(&database, message.txn_id(), COMMIT) {
            message.commit().await?;
        }
    }
}

/// The first link for an id decides it. Returns whether the message is committed.
fn decide(database: &Path, id: TxnId, outcome: &str) -> bool {
    let link = database.join(id.to_string());
    let _ = symlink(outcome, &link);
    is_commit(&link)
}

fn is_commit(link: &Path) -> bool {
    fs::read_link(link).is_ok_and(|outcome| outcome == Path::new(COMMIT))
}
