//! Reserves disk space in the filler file `RESERVE`, so that a topic on a full disk can still delete its old data.
//!
//! Deleting the oldest segment files (a *trim*) needs two kinds of append first. Consumers append their progress, which
//! shows what may be deleted. The trim then appends a *snapshot* of each writer's state, so that the writer can recover
//! without the deleted data. On a full disk, both would fail, and no space could ever be freed. So when such an append
//! fails, `store.rs` calls `release_for` to shrink the file, and retries.

use std::{fs::OpenOptions, io::Write as _, path::Path};

use ratified_topic_core::{Frame, Item};

const FILE_NAME: &str = "RESERVE";
/// The space that is freed in addition to a frame's size. It allows for block rounding and a new segment's files.
const SLACK_BYTES: u64 = 16 * 1024;

const fn reserve_bytes(segment_bytes: u64) -> u64 {
    segment_bytes / 16
}

/// Grows the reserve to its full size. A failure is only logged: the log needs no reserve until the disk is full.
pub(super) fn fill(dir: &Path, segment_bytes: u64) {
    let filled = OpenOptions::new().append(true).create(true).open(dir.join(FILE_NAME)).and_then(|mut file| {
        let missing = reserve_bytes(segment_bytes).saturating_sub(file.metadata()?.len());
        // The filler's value is arbitrary.
        file.write_all(&vec![0xa5; usize::try_from(missing).unwrap_or(0)])
    });
    if let Err(error) = filled {
        tracing::warn!(%error, "cannot reserve disk space for trimming the topic");
    }
}

/// Shrinks the reserve by enough for one append (`frame`), and returns whether it freed any space. It does nothing for
/// a frame with ordinary data.
///
/// Consumer progress gets no space once half of the reserve is used, so that the rest remains for the snapshots.
pub(super) fn release_for(dir: &Path, segment_bytes: u64, frame: &[u8]) -> bool {
    let is_control = |item: &Item| matches!(item, Item::Snapshot(_) | Item::Progress(_) | Item::Unregister);
    let Some(decoded) = Frame::decode(frame).ok().filter(|frame| frame.items.iter().all(is_control)) else {
        return false;
    };
    // A frame that starts with a snapshot may use the whole reserve.
    let protected_bytes = if decoded.leading_snapshot().is_some() { 0 } else { reserve_bytes(segment_bytes) / 2 };
    let Ok(file) = OpenOptions::new().write(true).open(dir.join(FILE_NAME)) else { return false };
    let length = file.metadata().map_or(0, |metadata| metadata.len());
    if length <= protected_bytes {
        return false;
    }
    file.set_len(length.saturating_sub(frame.len() as u64 + SLACK_BYTES)).is_ok()
}
