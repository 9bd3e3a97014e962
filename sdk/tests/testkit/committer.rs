//! The committer, with one correct way to publish and several that are not atomic.

use std::{
    fs::{self, File},
    io::ErrorKind::NotFound,
    path::{Path, PathBuf},
    sync::{Arc, PoisonError},
};

use async_trait::async_trait;
use ratified::{ClientName, Committed, SinkCommitter, SinkError, TxnContext, TxnId, author::lost};

use crate::{
    fault::Fault,
    sink::{FileSink, files_in, memory},
};

type CommitResult = Result<Committed, SinkError>;

/// One commit, under the directory's lock. The lock keeps every fault correct under concurrent commits.
struct Commit {
    sink: FileSink,
    staged: PathBuf,
    output: PathBuf,
    marker: PathBuf,
    temporary: PathBuf,
    /// The output of the faults that keep all rows in one file.
    table: PathBuf,
}

impl Commit {
    async fn lock(sink: &FileSink, txn: &TxnContext) -> Result<Self, SinkError> {
        let lock = |root: &Path| File::open(root).and_then(|root| root.lock().map(|()| root));
        let lock = Some(Arc::new(sink.run(&sink.root, lock).await?));
        let mut sink = sink.clone();
        sink.lock = lock;
        let [staged, output, marker, temporary] =
            ["staged", "output", "markers", "temporary"].map(|directory| sink.path(directory, txn));
        Ok(Self { table: sink.root.join("output/table"), sink, staged, output, marker, temporary })
    }

    fn rows(&self) -> Result<String, SinkError> {
        match fs::read_to_string(&self.staged) {
            Err(error) if error.kind() == NotFound => Err(lost(&self.staged.display())),
            result => Ok(result?),
        }
    }

    async fn finish(&self, result: Committed) -> CommitResult {
        self.sink.remove(&self.staged).await?;
        Ok(result)
    }

    /// The correct commit: one operation publishes the rows and creates the proof.
    async fn rename(&self) -> CommitResult {
        match self.sink.rename(&self.staged, self.output.clone()).await {
            Ok(()) => Ok(Committed::Now),
            Err(error) if error.kind() != NotFound => Err(error.into()),
            Err(_) if self.output.exists() || self.sink.has(Fault::AlreadyWithoutProof) => Ok(Committed::Already),
            Err(_) => Err(lost(&self.staged.display())),
        }
    }

    async fn publish_from_memory(&self) -> CommitResult {
        if !self.output.exists() && self.staged.exists() {
            let rows = memory().staged.get(&self.staged).cloned().unwrap_or_default();
            self.sink.overwrite(&self.staged, rows).await?;
        }
        self.rename().await
    }

    async fn append_and_remember(&self) -> CommitResult {
        if memory().committed.contains(&self.staged) {
            return Ok(Committed::Already);
        }
        self.sink.append(&self.table, self.rows()?).await?;
        memory().committed.insert(self.staged.clone());
        self.finish(Committed::Now).await
    }

    /// Publishes the rows and writes a marker, as two operations.
    async fn publish_and_mark(&self) -> CommitResult {
        if self.marker.exists() {
            return self.finish(Committed::Already).await;
        }
        let rows = self.rows()?;
        if self.sink.has(Fault::MarksBeforeAppend) {
            self.sink.append(&self.marker, String::new()).await?;
        }
        if self.sink.has(Fault::CountsFilesInMemory) {
            let number = *memory().counters.entry(self.sink.root.clone()).and_modify(|it| *it += 1).or_default();
            self.sink.overwrite(&self.output.with_file_name(format!("part-{number:05}")), rows).await?;
        } else {
            self.sink.append(&self.table, rows).await?;
        }
        self.sink.append(&self.marker, String::new()).await?;
        self.finish(Committed::Now).await
    }

    /// Takes the output file as proof, although it does not replace the staged file in one operation.
    async fn publish_in_steps(&self) -> CommitResult {
        if self.output.exists() && self.sink.has(Fault::LeavesStagedCopy) {
            return Ok(Committed::Already);
        }
        if self.output.exists() {
            return self.finish(Committed::Already).await;
        }
        let rows = self.rows()?;
        match self.sink.fault {
            Some(Fault::CopiesToFinalName) => self.sink.overwrite(&self.output, rows).await?,
            Some(Fault::TrustsFirstPart) => {
                let (first, second) = rows.split_once('\n').unwrap_or_default();
                self.publish(format!("{first}\n"), self.output.clone()).await?;
                self.publish(second.to_owned(), format!("{}+", self.output.display()).into()).await?;
            }
            Some(Fault::RemovesStagedFirst) => {
                self.sink.remove(&self.staged).await?;
                self.publish(rows, self.output.clone()).await?;
            }
            _ => self.publish(rows, self.output.clone()).await?,
        }
        self.finish(Committed::Now).await
    }

    async fn publish(&self, rows: String, path: PathBuf) -> Result<(), SinkError> {
        self.sink.overwrite(&self.temporary, rows).await?;
        Ok(self.sink.rename(&self.temporary, path).await?)
    }

    async fn rewrite_table(&self) -> CommitResult {
        let table = fs::read_to_string(&self.table).unwrap_or_default();
        let marker = format!("# {}\n", self.staged.display());
        if table.contains(&marker) {
            return self.finish(Committed::Already).await;
        }
        self.sink.overwrite(&self.table, table + &self.rows()? + &marker).await?;
        self.finish(Committed::Now).await
    }

    async fn rename_under_lock_file(&self) -> CommitResult {
        let lock = self.sink.root.join("commit.lock");
        self.sink.run(&lock, |path| File::create_new(path)).await.map_err(SinkError::determinate)?;
        let result = self.rename().await;
        self.sink.remove(&lock).await?;
        result
    }
}

#[async_trait]
impl SinkCommitter for FileSink {
    type Handle = PathBuf;

    async fn commit(&self, txn: &TxnContext, handle: &PathBuf) -> CommitResult {
        if self.has(Fault::HandleIntoMemory) && !memory().staged.contains_key(handle) {
            return Err(SinkError::rejected("the handle is not in the table of open transactions"));
        }
        if self.has(Fault::CachesCommitEarly)
            && !self.started.lock().unwrap_or_else(PoisonError::into_inner).insert(handle.clone())
        {
            return Ok(Committed::Already);
        }
        let commit = Commit::lock(self, txn).await?;
        match self.fault {
            Some(Fault::StagingInMemory) => commit.publish_from_memory().await,
            Some(Fault::MarkerInMemory) => commit.append_and_remember().await,
            Some(Fault::AppendsBeforeMarker | Fault::MarksBeforeAppend | Fault::CountsFilesInMemory) => {
                commit.publish_and_mark().await
            }
            Some(
                Fault::RemovesStagedFirst | Fault::CopiesToFinalName | Fault::TrustsFirstPart | Fault::LeavesStagedCopy,
            ) => commit.publish_in_steps().await,
            Some(Fault::RewritesInPlace) => commit.rewrite_table().await,
            Some(Fault::LeavesLockFile) => commit.rename_under_lock_file().await,
            _ => commit.rename().await,
        }
    }

    async fn abort(&self, txn: &TxnContext, handle: Option<&PathBuf>) -> Result<(), SinkError> {
        let staged = self.path("staged", txn);
        let tombstone = self.path("markers", txn);
        match self.fault {
            Some(Fault::AbortNeedsHandle) if handle.is_none() => return Ok(()),
            Some(Fault::AbortsFromMemory) if !memory().staged.contains_key(&staged) => return Ok(()),
            Some(Fault::TombstoneBeforeRemoval) if tombstone.exists() => return Ok(()),
            Some(Fault::TombstoneBeforeRemoval) => self.append(&tombstone, String::new()).await?,
            _ => {}
        }
        Ok(self.remove(&staged).await?)
    }

    async fn list_staged(&self, client: &ClientName) -> Result<Vec<TxnId>, SinkError> {
        if self.has(Fault::TearsManifest) {
            for manifest in files_in(&self.root.join("markers"))? {
                fs::read_to_string(manifest)?.parse::<u64>().map_err(SinkError::unusable)?;
            }
        }
        let mut staged = files_in(&self.root.join("staged"))?;
        if self.has(Fault::ListsFromMemory) {
            staged.retain(|path| memory().staged.contains_key(path));
        }
        Ok(self.ids(&staged, client))
    }

    async fn list_visible(&self, client: &ClientName) -> Result<Option<Vec<TxnId>>, SinkError> {
        // Most faults do not name their output after the transaction.
        let output = files_in(&self.root.join("output"))?;
        Ok(self.fault.is_none().then(|| self.ids(&output, client)))
    }

    fn claims(&self, client: &ClientName) -> Vec<ratified::author::Claims> {
        let shared = "all".parse().ok().filter(|_| self.has(Fault::SharesClaims));
        vec![ratified::author::claims_in_directory(&self.root, shared.as_ref().unwrap_or(client))]
    }
}
