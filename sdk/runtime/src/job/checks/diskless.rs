//! What a job needs before it may continue on another host: with its state in the destination, or as a standby.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use crate::{
    connector::{Capabilities, Place, is_durable},
    disk::check_local,
    error::Cause,
    job::{StateStore, state::MAX_INLINE_LIMIT},
};

/// Fails if a restart on another host would lose a part of the job.
pub(in crate::job) fn check_directories(
    sink: &Capabilities,
    store: Option<&Arc<dyn StateStore>>,
    durable: &[PathBuf],
) -> Result<(), Cause> {
    check_shared("the job keeps its state in the destination", sink, store, durable)
}

/// Fails if the replicas of a job with a coordinator would not share all its state.
pub(in crate::job) fn check_standby(
    state_dir: Option<&Path>,
    durable: &[PathBuf],
    sink: &Capabilities,
    store: Option<&Arc<dyn StateStore>>,
) -> Result<(), Cause> {
    if state_dir.is_some() {
        return Err(Cause::new(
            "a standby cannot use a state_dir, which is private to one copy. Use .state_in_destination(), or \
             .coordinator(url) without a directory",
        ));
    }
    check_shared("the job has a standby", sink, store, durable)
}

fn check_shared(
    reason: &str,
    sink: &Capabilities,
    store: Option<&Arc<dyn StateStore>>,
    durable: &[PathBuf],
) -> Result<(), Cause> {
    let of_sink =
        sink.places.iter().filter_map(Place::as_directory).chain(sink.local_dirs.iter().map(PathBuf::as_path));
    let of_store = store.and_then(|store| store.local_directory());
    let mut dirs = of_sink.map(|dir| ("a sink", dir)).chain(of_store.map(|dir| ("the state store", dir)));
    let Some((user, dir)): Option<(_, &Path)> = dirs.find(|(_, dir)| !is_durable(dir, durable)) else { return Ok(()) };
    // Declaring a URL as durable would not help.
    check_local(dir).map_err(|why| Cause::new(format!("the directory of {user} is invalid: {why}")))?;
    Err(Cause::new(format!(
        "{reason}, but {user} needs the local directory {0} after a restart. Use PostgreSQL or a bucket instead. If \
         every host that runs the job mounts that directory, call .durable_dir({0:?})",
        dir.display()
    )))
}

/// Fails if the state may outgrow a commit record and has no other place. `limit` is the sum of the states' limits.
pub(in crate::job) fn check_state(limit: usize, has_store: bool) -> Result<(), Cause> {
    if has_store || limit <= MAX_INLINE_LIMIT {
        return Ok(());
    }
    Err(Cause::new(format!(
        "the transform's state may grow to {limit} bytes, and this destination can keep only {MAX_INLINE_LIMIT}. Set \
         .state_store to a bucket or a PostgreSQL database, or lower State::max_bytes"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::StateDirectory;

    #[test]
    fn each_local_directory_must_be_declared_durable() {
        let sink = Capabilities::default().local_dir("/mnt/shared/spool");
        let store: Arc<dyn StateStore> = Arc::new(StateDirectory::new("/var/state"));
        let check = |durable: &[&str]| {
            let durable: Vec<_> = durable.iter().map(PathBuf::from).collect();
            check_directories(&sink, Some(&store), &durable).map_err(|error| error.to_string())
        };
        assert!(check(&[]).unwrap_err().contains("a sink needs the local directory /mnt/shared/spool"));
        assert!(check(&["/mnt/share"]).unwrap_err().contains("/mnt/shared/spool"));
        assert!(check(&["/mnt/shared"]).unwrap_err().contains("the state store needs the local directory /var/state"));
        assert_eq!(check(&["/mnt/shared", "/var/state"]), Ok(()));
    }
}
