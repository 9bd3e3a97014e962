//! An online backup of a coordinator together with the files that its jobs' commits refer to.

mod references;

use std::{
    collections::BTreeSet,
    ffi::OsString,
    fmt, fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime},
};

use ratified_protocol::BackupSummary;
use uuid::Uuid;

use self::references::Needed;
use super::{
    StateDirectory, StateStore,
    format::{self, Reference},
    hold,
};
use crate::{
    api::{BackupError, CoordinatorApi},
    connector::author::{at, sync_dir},
    disk::private_dirs,
    error::Cause,
    redact::escaped,
};

/// A killed backup stops cleanups for this long. It also covers clocks that differ.
const HOLD_FOR: Duration = Duration::from_secs(600);
const RENEW_EVERY: Duration = Duration::from_secs(60);
/// The subdirectories of a job's state directory, and of a backup's.
const SNAPSHOTS: &str = "state";
const INDEX: &str = "files";

/// Backs up a coordinator and the state of its running jobs.
///
/// The coordinator goes to `FILE`. The snapshot of each job's last commit goes to `FILE.state/state`, so the backup
/// stays complete however long the jobs keep running.
///
/// To back up state in an object store from a shell, write a *hold* yourself. A hold is an empty object named
/// `<expiry in Unix seconds>.hold`, and jobs delete no snapshots until it expires.
///
/// ```sh
/// hold=s3://bucket/state/$(( $(date +%s) + 3600 )).hold    # must outlast the next two commands
/// aws s3 cp - "$hold" < /dev/null
/// ratify backup ratified.rbk
/// aws s3 sync s3://bucket/state ratified.rbk.state/state --exclude '*.hold'
/// aws s3 rm "$hold"
/// ```
#[derive(Clone, Default)]
#[must_use = "a backup does nothing until it is written"]
pub struct JobBackup {
    stores: Vec<Arc<dyn StateStore>>,
    state_dirs: Vec<PathBuf>,
}

impl fmt::Debug for JobBackup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JobBackup").field("state_dirs", &self.state_dirs).finish_non_exhaustive()
    }
}

/// The result of [`JobBackup::write`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct JobBackupReport {
    /// The coordinator's part.
    pub coordinator: BackupSummary,
    /// The number of snapshots in the backup.
    pub snapshots: usize,
    /// The jobs whose snapshots the backup lacks. It is empty if any state store or directory was added.
    pub incomplete: Vec<String>,
}

impl JobBackup {
    /// Adds a job's [state store](crate::job::JobBuilder::state_store).
    pub fn state_store(mut self, store: impl StateStore) -> Self {
        self.stores.push(Arc::new(store));
        self
    }

    /// Adds a job's state directory: its snapshots and its index of finished input files.
    pub fn state_dir(mut self, dir: impl Into<PathBuf>) -> Self {
        let dir = dir.into();
        self.state_dirs.push(dir.clone());
        self.state_store(StateDirectory::new(dir.join(SNAPSHOTS)))
    }

    /// Writes and verifies the backup. An earlier backup of that name stays complete until this one has replaced it.
    ///
    /// # Errors
    /// See [`BackupError`]. Once any store is added, a snapshot that is in none of them is an error.
    pub async fn write(&self, api: &CoordinatorApi, file: &Path) -> Result<JobBackupReport, BackupError> {
        let unfinished = with_suffix(file, ".new");
        let mut holds = Vec::new();
        let written = self.write_held(api, file, &unfinished, &mut holds).await;
        let _already_renamed = fs::remove_file(&unfinished);
        for (store, name) in self.stores.iter().flat_map(|store| holds.iter().map(move |name| (store, name))) {
            if let Err(error) = store.delete(name).await {
                tracing::warn!(error = %escaped(&error), name, "cannot remove the backup's hold; it expires by itself");
            }
        }
        written
    }

    async fn write_held(
        &self,
        api: &CoordinatorApi,
        file: &Path,
        unfinished: &Path,
        holds: &mut Vec<String>,
    ) -> Result<JobBackupReport, BackupError> {
        self.state_dirs.iter().try_for_each(|dir| create_snapshot_dir(dir))?;
        self.hold(holds).await?;
        let mut copying = Box::pin(self.copy(api, file, unfinished));
        loop {
            match tokio::time::timeout(RENEW_EVERY, &mut copying).await {
                Ok(copied) => return copied,
                Err(_) => self.hold(holds).await?,
            }
        }
    }

    async fn hold(&self, holds: &mut Vec<String>) -> Result<(), BackupError> {
        let name = hold::name(SystemTime::now() + HOLD_FOR, &Uuid::new_v4().simple().to_string());
        holds.push(name.clone());
        for store in &self.stores {
            store.put(&name, Vec::new()).await.map_err(BackupError::State)?;
        }
        Ok(())
    }

    async fn copy(&self, api: &CoordinatorApi, file: &Path, unfinished: &Path) -> Result<JobBackupReport, BackupError> {
        let coordinator = api.backup_to(unfinished).await?;
        let path = unfinished.to_owned();
        let references = tokio::task::spawn_blocking(move || references::read(&path)).await;
        let references = references.map_err(|error| BackupError::State(Cause::new(error)))??;
        if self.stores.is_empty() {
            replace(unfinished, file)?;
            let mut incomplete: Vec<_> = references.into_iter().map(|needed| needed.client).collect();
            incomplete.dedup();
            return Ok(JobBackupReport { coordinator, snapshots: 0, incomplete });
        }
        let dir = with_suffix(file, ".state");
        create_target(&dir)?;
        let target = StateDirectory::new(dir.join(SNAPSHOTS));
        let names = self.copy_snapshots(&references, &target).await.map_err(BackupError::State)?;
        self.copy_indexes(&StateDirectory::new(dir.join(INDEX))).await.map_err(BackupError::State)?;
        replace(unfinished, file)?;
        for name in target.list().await.map_err(BackupError::State)? {
            if format::is_snapshot(&name) && !names.contains(&name) {
                target.delete(&name).await.map_err(BackupError::State)?;
            }
        }
        Ok(JobBackupReport { coordinator, snapshots: names.len(), incomplete: Vec::new() })
    }

    async fn copy_snapshots(&self, references: &[Needed], target: &StateDirectory) -> Result<BTreeSet<String>, Cause> {
        let mut names = BTreeSet::new();
        for Needed { client, reference, is_optional } in references {
            let name = reference.name(&format::prefix(client));
            let Some(snapshot) = self.find(&name, *reference).await? else {
                if *is_optional {
                    continue; // It precedes a direct commit, and the job keeps it only while that is undecided.
                }
                return Err(Cause::new(format!(
                    "snapshot {name} of job {client} is missing or damaged in the given state stores; add that job's \
                     store, or run `ratify forget {client}` if the job was removed"
                )));
            };
            put_if_different(target, &name, snapshot).await?;
            names.insert(name);
        }
        Ok(names)
    }

    async fn find(&self, name: &str, reference: Reference) -> Result<Option<Vec<u8>>, Cause> {
        for store in &self.stores {
            if let Some(snapshot) = store.get(name).await?.filter(|snapshot| reference.matches(snapshot)) {
                return Ok(Some(snapshot));
            }
        }
        Ok(None)
    }

    /// Index pages appear atomically before a commit refers to them, and are never changed or deleted.
    async fn copy_indexes(&self, target: &StateDirectory) -> Result<(), Cause> {
        let is_page = |name: &String| name.strip_prefix('.').is_some_and(|hash| hash.len() == 32);
        for source in self.state_dirs.iter().map(|dir| StateDirectory::new(dir.join(INDEX))) {
            for name in source.list().await?.into_iter().filter(is_page) {
                if let Some(page) = source.get(&name).await? {
                    put_if_different(target, &name, page).await?;
                }
            }
        }
        Ok(())
    }
}

fn create_target(dir: &Path) -> Result<(), BackupError> {
    // Pruning the backup there would delete the snapshots of a running job.
    let mut entries = fs::read_dir(dir.join(SNAPSHOTS)).into_iter().flatten().flatten();
    if entries.any(|entry| hold::expiry(&entry.file_name().to_string_lossy()).is_some()) {
        let why = format!("{} holds a job's own state; choose another name for the backup", dir.display());
        return Err(BackupError::State(Cause::new(why)));
    }
    Ok(private_dirs().recursive(true).create(dir).map_err(at("create", dir))?)
}

/// Rewriting a file that the previous backup needs would damage that backup if this one is killed.
async fn put_if_different(target: &StateDirectory, name: &str, bytes: Vec<u8>) -> Result<(), Cause> {
    if target.get(name).await?.as_ref() == Some(&bytes) { Ok(()) } else { target.put(name, bytes).await }
}

/// A hold needs the directory before the job does. The job must own it even if root takes the backup.
fn create_snapshot_dir(state_dir: &Path) -> Result<(), BackupError> {
    let parent = fs::metadata(state_dir).map_err(at("open", state_dir))?;
    let dir = state_dir.join(SNAPSHOTS);
    if parent.is_dir() && private_dirs().create(&dir).is_ok() {
        #[cfg(unix)]
        {
            use std::os::unix::fs::{MetadataExt as _, chown};
            chown(&dir, Some(parent.uid()), None).map_err(at("set the owner of", &dir))?;
        }
        sync_dir(state_dir)?;
    }
    Ok(())
}

fn replace(unfinished: &Path, file: &Path) -> Result<(), BackupError> {
    fs::rename(unfinished, file).map_err(at("rename to", file))?;
    Ok(sync_dir(file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new(".")))?)
}

fn with_suffix(file: &Path, suffix: &str) -> PathBuf {
    let mut name = OsString::from(file);
    name.push(suffix);
    name.into()
}
