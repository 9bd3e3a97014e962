//! The coordinator that a job runs in its state directory.
//!
//! It listens on a free loopback port and requires a token that changes with each start, so other users of the machine
//! cannot decide the job's transactions. The files `url` and `token` let `ratify` reach it.

use std::{
    fs::{self, File, TryLockError},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    pin::Pin,
    time::Duration,
};

use ratified_coordinator::{
    Config, Handle, StartError, issue_token,
    spi::{start_on_data_dir, store::StoreError},
};
use ratified_runtime::{
    ApiOptions, BoxError, Cause, CoordinatorApi, Credential,
    job::StopHandle,
    spi::{EmbeddedLauncher, Service, create_private_dir},
};

const PERMISSIONS: &str = "write = [\"*\"]\noperate = [\"*\"]\nmetrics = true\nadmin = true\n";
/// The log takes about three segments beyond twice its live data, and a job has little of that.
const SEGMENT_BYTES: u64 = 2 << 20;
/// A killed process holds its lock until the kernel has finished its I/O.
const LOCK_ATTEMPTS: u32 = 40;
const STORE_ATTEMPTS: u32 = 200;
const LOCK_PAUSE: Duration = Duration::from_millis(50);

pub(crate) const LAUNCHER: EmbeddedLauncher = launch_boxed;

/// A closure would be compiled in the crate of each job.
fn launch_boxed(dir: PathBuf, done: StopHandle) -> Launching {
    Box::pin(launch(dir, done))
}

type Launching = Pin<Box<dyn Future<Output = Result<(CoordinatorApi, Service), Cause>> + Send>>;

async fn launch(dir: PathBuf, done: StopHandle) -> Result<(CoordinatorApi, Service), Cause> {
    let started = start(&dir, done).await;
    started.map_err(|error| Cause::new(format!("cannot use the state directory {}: {error}", dir.display())))
}

async fn start(dir: &Path, done: StopHandle) -> Result<(CoordinatorApi, Service), BoxError> {
    let lock = lock(dir).await?;
    let token = dir.join("token");
    let table = dir.join("tokens.toml");
    write_credentials(&token, &table)?;
    let mut config = Config::local(dir.join("coordinator"));
    config.token_file = Some(table);
    config.is_quiet = true;
    config.log_segment_bytes = SEGMENT_BYTES;
    let coordinator = start_coordinator(config).await?;
    fs::write(dir.join("url"), coordinator.base_url())?;
    let options = ApiOptions::default().credential(Credential::token_file(token));
    let api = CoordinatorApi::with_options(&coordinator.base_url(), options)?;
    let service = async move {
        tokio::select! {
            _ = coordinator.wait() => {}
            () = done.stopped() => {}
        }
        let ended = coordinator.shutdown().await;
        drop(lock);
        ended.map_err(|failure| Cause::new(format!("the embedded coordinator failed: {failure}")))
    };
    Ok((api, Box::pin(service)))
}

/// The coordinator of a job that was dropped keeps its store until it has finished its last write.
pub(crate) async fn start_coordinator(config: Config) -> Result<Handle, StartError> {
    for _ in 0..STORE_ATTEMPTS {
        match start_on_data_dir(config.clone()).await {
            Err(StartError::Store(StoreError::Locked { .. })) => tokio::time::sleep(LOCK_PAUSE).await,
            started => return started,
        }
    }
    start_on_data_dir(config).await
}

async fn lock(dir: &Path) -> Result<File, BoxError> {
    create_durably(&std::path::absolute(dir)?)?;
    let file = File::options().append(true).create(true).open(dir.join("lock"))?;
    let url = File::open(dir.join("url"));
    for _ in 0..LOCK_ATTEMPTS {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(TryLockError::WouldBlock) => {}
            Err(TryLockError::Error(error)) => return Err(error.into()),
        }
        // A command that waits at its prompt watches for a shared lock on `url`, and then gives up the directory.
        // Taking that lock fails while the command tests it, so each attempt tries again.
        if let Ok(url) = &url {
            let _ = url.try_lock_shared();
        }
        tokio::time::sleep(LOCK_PAUSE).await;
    }
    Err("another job is running in it, or a command waits at its prompt; stop that process first. Each job needs one \
        directory of its own"
        .into())
}

/// The store's commits are only as durable as the directories above it.
fn create_durably(dir: &Path) -> io::Result<()> {
    let missing: Vec<_> = dir.ancestors().take_while(|dir| !dir.exists()).collect();
    create_private_dir(dir)?;
    missing.into_iter().filter_map(Path::parent).try_for_each(|parent| File::open(parent)?.sync_all())
}

fn write_credentials(token: &Path, table: &Path) -> Result<(), BoxError> {
    for old in [token, table].into_iter().filter(|file| file.exists()) {
        fs::remove_file(old)?;
    }
    let entry = issue_token(&"job".parse()?, token)?;
    // The issued entry has its own `write` line, which `PERMISSIONS` replaces.
    let identity: String = entry.split_inclusive('\n').filter(|line| !line.starts_with("write")).collect();
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(table)?;
    Ok(write!(file, "{identity}{PERMISSIONS}")?)
}
