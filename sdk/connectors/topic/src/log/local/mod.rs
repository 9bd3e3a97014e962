//! A topic's log in a directory, for the processes of one machine.
//!
//! The log stores *frames*: batches that are appended atomically. The frames of one writer form its *lane*. As in
//! Kafka, the log is split into *segment* files, and only the last (*active*) one receives appends. Offsets count bytes
//! across all segments, and each file is named after its *base*: the offset of its first byte.
//!
//! An append (`store.rs`) is conditional, and has these steps:
//!
//! 1. Take the directory's file lock, and read the records that other processes have appended.
//! 2. Check that the lane's last frame is the one that the writer expects (`lane_heads.rs`).
//! 3. Write the frame as a record (`record.rs`) to the newest segment file (`segment.rs`), and sync it.
//! 4. Publish the new end in the file `END` (`end_file.rs`). Readers take no file lock, and never read beyond that end.
//!
//! A *trim* deletes the oldest segments. `reserve.rs` keeps disk space so that a trim can run on a full disk, and
//! `directory.rs` creates the log.

mod directory;
mod end_file;
mod lane_heads;
mod record;
mod reserve;
mod segment;
mod store;
#[cfg(test)]
mod tests;

use std::{
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use async_trait::async_trait;
use bytes::Bytes;
use ratified_protocol::ClientName;
use ratified_runtime::{
    SinkError,
    author::{Claims, Place, blocking, claims_in_directory},
};
use ratified_topic_core::{LaneName, Position};

use self::store::Store;
use super::{AppendError, Bounds, Log, ReadFrame};

/// The size at which a new segment file is started. A trim deletes only whole segments.
const SEGMENT_BYTES: u64 = 64 * 1024 * 1024;
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A log in a directory on a local disk, shared by the processes of one machine.
///
/// Appends take a file lock, and are synced before they return or become readable. After a kill, a complete last record
/// is kept and a torn one is truncated. Other damage is an error that names the file and offset.
#[derive(Clone)]
pub struct LocalLog {
    dir: Arc<Path>,
    place: Place,
    store: Arc<Store>,
}

impl fmt::Debug for LocalLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LocalLog").field("dir", &self.dir).finish_non_exhaustive()
    }
}

impl LocalLog {
    /// Opens or creates the log in this directory.
    ///
    /// # Errors
    /// [`SinkError::Rejected`] if the directory holds other files, is damaged, or has a newer format.
    pub async fn open(dir: impl Into<PathBuf>) -> Result<Self, SinkError> {
        Self::with_segments(dir, SEGMENT_BYTES).await
    }

    async fn with_segments(dir: impl Into<PathBuf>, segment_bytes: u64) -> Result<Self, SinkError> {
        let dir: Arc<Path> = dir.into().into();
        blocking(move || {
            let store = Arc::new(Store::open(&dir, segment_bytes)?);
            Ok(Self { place: Place::directory(&dir), dir, store })
        })
        .await
    }

    async fn with_store<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Store) -> Result<T, SinkError> + Send + 'static,
    ) -> Result<T, SinkError> {
        let store = self.store.clone();
        blocking(move || work(&store)).await
    }
}

#[async_trait]
impl Log for LocalLog {
    fn id(&self) -> &str {
        self.store.id()
    }

    fn location(&self) -> Option<String> {
        Some(self.place.to_string())
    }

    fn local_directory(&self) -> Option<&std::path::Path> {
        Some(&self.dir)
    }

    fn claims(&self, client: &ClientName) -> Option<Claims> {
        Some(claims_in_directory(&self.dir, client))
    }

    fn max_frame_bytes(&self) -> usize {
        record::MAX_FRAME_BYTES
    }

    async fn append(&self, lane: &LaneName, after: Option<Position>, frame: Bytes) -> Result<Position, AppendError> {
        let lane = lane.clone();
        let task_result = self.with_store(move |store| Ok(store.append(&lane, after, &frame))).await;
        // If the blocking task itself failed, it may have written the frame first.
        task_result.map_err(AppendError::Unknown)?
    }

    async fn last(&self, lane: &LaneName) -> Result<Option<(Position, Bytes)>, SinkError> {
        let lane = lane.clone();
        self.with_store(move |store| store.last(&lane)).await
    }

    async fn get(&self, at: Position) -> Result<Option<Bytes>, SinkError> {
        self.with_store(move |store| store.get(at)).await
    }

    async fn read(
        &self,
        from: Position,
        lane: Option<&LaneName>,
        max_bytes: usize,
        wait: Duration,
    ) -> Result<Vec<ReadFrame>, SinkError> {
        let started = Instant::now();
        loop {
            let lane = lane.cloned();
            let read = self.with_store(move |store| match lane {
                Some(lane) => store.read_lane(&lane, from, max_bytes),
                None => store.read(from, max_bytes),
            });
            let frames = read.await?;
            if !frames.is_empty() || started.elapsed() >= wait {
                return Ok(frames);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn lanes(&self) -> Result<Vec<LaneName>, SinkError> {
        self.with_store(Store::lanes).await
    }

    async fn bounds(&self) -> Result<Bounds, SinkError> {
        self.with_store(Store::bounds).await
    }

    async fn trim(&self, below: Position) -> Result<(), SinkError> {
        self.with_store(move |store| store.trim(below)).await
    }
}
