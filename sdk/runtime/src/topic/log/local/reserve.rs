//! Disk space set aside for the frames that a trim must write before it can delete anything.

use std::{fs::OpenOptions, io::Write as _, path::Path};

use ratified_topic::{Frame, frame::Item};

const NAME: &str = "RESERVE";
/// Allows for block rounding and a new segment's files.
const SLACK_BYTES: u64 = 16 * 1024;

const fn size(segment_bytes: u64) -> u64 {
    segment_bytes / 16
}

/// Best effort: the log works without a reserve until the disk is full.
pub(super) fn fill(dir: &Path, segment_bytes: u64) {
    let filled = OpenOptions::new().append(true).create(true).open(dir.join(NAME)).and_then(|mut file| {
        let missing = size(segment_bytes).saturating_sub(file.metadata()?.len());
        file.write_all(&vec![0xa5; usize::try_from(missing).unwrap_or(0)])
    });
    if let Err(error) = filled {
        tracing::warn!(%error, "cannot reserve disk space for trimming the topic");
    }
}

/// Frees space for a checkpoint or a consumer's progress, and returns whether it did. Consumers get only half of it.
pub(super) fn release_for(dir: &Path, segment_bytes: u64, frame: &[u8]) -> bool {
    let is_control = |item: &Item| matches!(item, Item::Checkpoint(_) | Item::Seen(_) | Item::Gone);
    let Some(decoded) = Frame::decode(frame).ok().filter(|frame| frame.items.iter().all(is_control)) else {
        return false;
    };
    let kept = if decoded.leading_snapshot().is_some() { 0 } else { size(segment_bytes) / 2 };
    let Ok(file) = OpenOptions::new().write(true).open(dir.join(NAME)) else { return false };
    let length = file.metadata().map_or(0, |metadata| metadata.len());
    length > kept && file.set_len(length.saturating_sub(frame.len() as u64 + SLACK_BYTES)).is_ok()
}
