//! Executes a transaction buffer's commands on the simulated log, and injects faults.
//!
//! The buffer is the code under test. It reads and appends *frames* (atomic batches of items) in its *lane*: the frames
//! of one client or consumer. An append succeeds only if the lane's last frame is at the position `after`.
//!
//! - A read may fail, or come from a lagging replica.
//! - An append may be rejected, lost or delayed, or its response may be lost.
//!
//! This file also injects the *planted defects* that concern appends: deliberate bugs that the simulation must detect
//! (`defects.rs`).

use bytes::Bytes;
use ratified_topic_core::{Command, Frame, Item, LaneName, LogResponse, Position};

use super::defects::{self, Defect};
use crate::{
    model::log::{DelayedAppend, Log},
    rng::Rng,
};

/// Executes one command. Unless `is_fault_free` is set, one command in five gets a fault.
pub(crate) fn execute_with_faults(
    defect: Option<Defect>,
    lane: &LaneName,
    command: Command,
    log: &mut Log,
    rng: &mut Rng,
    is_fault_free: bool,
) -> LogResponse {
    // Reads see only the frames before `replica_end`, as on a lagging replica.
    let replica_end = log.draw_replica_end(rng, is_fault_free);
    let has_fault = !is_fault_free && rng.chance_per_mille(200);
    match command {
        // `Refresh` reads the log's bounds and the lane's last frame. `Unread` reports that a read has failed.
        Command::Refresh | Command::Read(_) if has_fault => LogResponse::Unread,
        Command::Refresh => {
            LogResponse::Refreshed { first: log.first, next: log.end(), last: log.last(lane, replica_end) }
        }
        Command::Read(from) => LogResponse::Read(log.read_lane(lane, from, replica_end)),
        Command::Append { after, mut frame } => {
            if defect == Some(Defect::WritesSnapshotLast) {
                // Planted defect: the snapshot of the lane's state, which must be a frame's first item, becomes its
                // last.
                frame = defects::move_snapshot_last(&frame);
            }
            if has_fault {
                append_with_fault(defect, lane, after, &frame, log, rng)
            } else {
                append(defect, lane, after, &frame, log)
            }
        }
    }
}

/// Executes an append with one of four equally likely faults.
fn append_with_fault(
    defect: Option<Defect>,
    lane: &LaneName,
    after: Option<Position>,
    frame: &Bytes,
    log: &mut Log,
    rng: &mut Rng,
) -> LogResponse {
    match rng.below(4) {
        // The log executes the append, but its response is lost.
        0 => {
            log.append(lane, after, frame);
        }
        // The append reaches the log later.
        1 => log.delayed_appends.push(DelayedAppend { lane: lane.clone(), after, frame: frame.clone() }),
        // The log rejects the append, and says so.
        2 => return LogResponse::NotAppended,
        // The append never reaches the log.
        _ => {}
    }
    // Planted defect: the writer resends without a condition, which duplicates the frame if the first attempt succeeds.
    if defect == Some(Defect::RetriesBlindly) {
        return LogResponse::Appended(log.append_unconditionally(lane, frame));
    }
    // The buffer gets no response, so it cannot tell which of the other three faults has occurred.
    LogResponse::Unknown
}

/// Executes an append without a fault.
fn append(
    defect: Option<Defect>,
    lane: &LaneName,
    after: Option<Position>,
    frame: &Bytes,
    log: &mut Log,
) -> LogResponse {
    if let Some(at) = log.append(lane, after, frame) {
        return LogResponse::Appended(at);
    }
    // The condition has failed. Two planted defects store the frame anyway: one always, and one if the frame has a
    // transaction's messages (`Item::Data`). These may then follow a marker that has already aborted the transaction.
    let ignores_conflict = match defect {
        Some(Defect::AppendsUnconditionally) => true,
        Some(Defect::IgnoresMarkers) => {
            Frame::decode(frame).unwrap().items.iter().any(|item| matches!(item, Item::Data(_)))
        }
        _ => false,
    };
    if ignores_conflict {
        LogResponse::Appended(log.append_unconditionally(lane, frame))
    } else {
        LogResponse::Conflict
    }
}
