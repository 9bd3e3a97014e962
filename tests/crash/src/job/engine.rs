//! A small engine: barriers, checkpoints on disk, lost notifications, and attempts that supersede each other.

use std::{
    fs::{self, File},
    io,
    path::Path,
};

use ratified::{
    Barrier, BoxError, CheckpointId, EngineSinkBuilder, RuntimeError, Snapshot,
    engine::{Lost, LostPolicy, UnnamedPolicy},
};
use ratified_coordinator::{Config, Coordinator};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{JobSpec, Row, RowSink, Workload};

/// A completed checkpoint.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Completed {
    id: u64,
    position: u64,
    snapshot: Option<Vec<u8>>,
}

/// Runs the engine. A state directory holds its coordinator, its pending store and its checkpoints.
pub(super) async fn run<S: RowSink>(job: &Workload, sink: S) -> Result<(), BoxError> {
    let Some(dir) = &job.spec.state_dir else { return supervise(job, &job.spec.dir, sink).await };
    fs::create_dir_all(dir)?;
    let coordinator = Coordinator::start(Config::local(dir.join("coordinator"))).await?;
    let spec = JobSpec { url: coordinator.base_url(), pending: dir.join("pending"), ..job.spec.clone() };
    supervise(&Workload { spec, ..job.clone() }, dir, sink).await?;
    Ok(coordinator.shutdown().await?)
}

/// An operated engine restarts once after a temporary error. Others must not, because a zombie would supersede its
/// successor.
async fn supervise<S: RowSink>(job: &Workload, home: &Path, sink: S) -> Result<(), BoxError> {
    let builder = job.builder(sink)?;
    let is_operated = job.spec.arguments.is_some();
    match attempt(job, home, builder.clone()).await {
        Err(error) if is_operated && error.downcast_ref().is_some_and(RuntimeError::is_temporary) => {
            attempt(job, home, builder).await
        }
        result => result,
    }
}

/// Every fifth checkpoint is declined, and every fourth notification is lost.
async fn attempt<S: RowSink>(job: &Workload, home: &Path, mut builder: EngineSinkBuilder<S>) -> Result<(), BoxError> {
    let Workload { spec, control } = job;
    if spec.accepts_unknown {
        builder = builder.on_lost(Lost::Expired, LostPolicy::Skip).on_unnamed(UnnamedPolicy::Commit);
    }
    let dir = home.join(if spec.renames == 0 { "engine".to_owned() } else { spec.sink_name() });
    fs::create_dir_all(&dir)?;
    let attempt = load::<u64>(&dir, "attempt")? + 1;
    // Removing the predecessor's drafts fences it, even if it was suspended in the middle of storing a checkpoint.
    let drafts = dir.join(format!("drafts-{attempt}"));
    fs::create_dir_all(&drafts)?;
    if let Err(error) = fs::remove_dir_all(dir.join(format!("drafts-{}", attempt - 1)))
        && error.kind() != io::ErrorKind::NotFound
    {
        return Err(error.into());
    }
    store(&drafts, &dir, "attempt", &attempt)?;
    let Completed { mut id, mut position, snapshot } = load(&dir, "completed")?;
    let snapshot = snapshot.as_deref().map(Snapshot::from_bytes).transpose()?;
    let mut sink = builder.open(spec.sink_name().parse()?, Some(CheckpointId::new(id)), snapshot).await?;
    let checkpoints = async {
        let mut is_last = false;
        while !is_last {
            let end = spec.records.min(position + spec.per_txn);
            for n in position..end {
                sink.write(Row::new(n).into()).await?;
            }
            id += 1;
            position = end;
            is_last = end == spec.records;
            let checkpoint = CheckpointId::new(id);
            let barrier = if is_last { Barrier::last(checkpoint) } else { Barrier::checkpoint(checkpoint) };
            let snapshot = Some(sink.pre_commit(barrier).await?.to_bytes().to_vec());
            if id.is_multiple_of(5) && !is_last {
                sink.checkpoint_aborted(checkpoint)?;
                continue;
            }
            let stored = store(&drafts, &dir, "completed", &Completed { id, position, snapshot });
            let newest: u64 = load(&dir, "attempt")?;
            if newest != attempt {
                return Err(format!("attempt {attempt} was superseded by attempt {newest}").into());
            }
            stored?;
            control.pass_named("stored");
            if !id.is_multiple_of(4) || is_last {
                sink.checkpoint_completed(checkpoint)?;
                control.pass_named("notified");
            }
        }
        Ok::<_, BoxError>(sink.flush_commits().await?)
    };
    let result = checkpoints.await;
    // A copy that has lost to one with another coordinator must remove its own staged data.
    let closed = sink.close().await;
    result.and(closed.map_err(Into::into))
}

fn load<T: DeserializeOwned + Default>(dir: &Path, name: &str) -> io::Result<T> {
    match fs::read(dir.join(name)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(T::default()),
        bytes => Ok(serde_json::from_slice(&bytes?)?),
    }
}

fn store(drafts: &Path, dir: &Path, name: &str, value: &impl Serialize) -> io::Result<()> {
    let draft = drafts.join("draft");
    fs::write(&draft, serde_json::to_vec(value)?)?;
    File::open(&draft)?.sync_all()?;
    fs::rename(&draft, dir.join(name))?;
    File::open(dir)?.sync_all()
}
