//! The log files after the last checkpoint, which a writer without conditional writes may overwrite.

use delta_kernel::{FileMeta, Snapshot};
use ratified_runtime::TxnId;
use serde::Deserialize;

use crate::actions;

/// Bounds each listing, and the reads at a start, if checkpoints are rare.
const MAX_FILES: usize = 16;

/// The newest log files that no checkpoint covers, with their versions in ascending order.
pub(crate) fn files(snapshot: &Snapshot) -> impl Iterator<Item = (u64, &FileMeta)> {
    let all = &snapshot.log_segment().listed.ascending_commit_files;
    all.iter().skip(all.len().saturating_sub(MAX_FILES)).map(|file| (file.version, &file.location))
}

pub(crate) fn is_unchanged(known: &FileMeta, listed: &[FileMeta]) -> bool {
    // HTTP headers have whole seconds, while listings may have fractions.
    let resolution_ms = if known.location.scheme() == "file" { 1 } else { 1000 };
    listed.iter().any(|file| {
        file.location == known.location
            && file.size == known.size
            && file.last_modified.abs_diff(known.last_modified) < resolution_ms
    })
}

#[derive(Deserialize)]
struct Action {
    txn: Option<ApplicationVersion>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ApplicationVersion {
    app_id: String,
    version: i64,
}

/// The head, or latest transaction id, that a log file sets for this client's key.
pub(crate) fn head_in(log_file: &[u8], key: &str) -> Option<TxnId> {
    let actions = serde_json::Deserializer::from_slice(log_file).into_iter::<Action>();
    let versions: Vec<_> = actions.map_while(Result::ok).filter_map(|action| action.txn).collect();
    let half = |id: String| Some(versions.iter().find(|found| found.app_id == id)?.version);
    let [high, low] = actions::application_ids(key).map(half);
    actions::join([high?, low?])
}
