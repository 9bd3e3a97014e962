//! Executes a buffer's commands on the log, and injects stale reads, failed reads, and lost, late or rejected appends.

use ratified_topic::{Command, Frame, LaneName, LogResponse, frame::Item};

use super::defects::{self, Defect};
use crate::{model::log::Log, rng::Rng};

pub(crate) fn execute_with_faults(
    fault: Option<Defect>,
    lane: &LaneName,
    command: Command,
    log: &mut Log,
    rng: &mut Rng,
    is_calm: bool,
) -> LogResponse {
    let horizon = log.draw_replica_end(rng, is_calm);
    let has_trouble = !is_calm && rng.chance_per_mille(200);
    match command {
        Command::Look | Command::Read(_) if has_trouble => LogResponse::Unread,
        Command::Look => LogResponse::Looked { first: log.first, next: log.end(), last: log.last(lane, horizon) },
        Command::Read(from) => LogResponse::Read(log.read_lane(lane, from, horizon)),
        Command::Append { after, frame } => {
            let frame =
                if fault == Some(Defect::WritesSnapshotLast) { defects::move_snapshot_last(&frame) } else { frame };
            if has_trouble {
                match rng.below(4) {
                    0 => drop(log.append(lane, after, &frame)),
                    1 => log.delayed_appends.push((lane.clone(), after, frame.clone())),
                    2 => return LogResponse::NotAppended,
                    _ => {}
                }
                if fault == Some(Defect::RetriesBlindly) {
                    return LogResponse::Appended(log.append_unconditionally(lane, &frame));
                }
                return LogResponse::Unknown;
            }
            let holds_data = || Frame::decode(&frame).unwrap().items.iter().any(|item| matches!(item, Item::Data(_)));
            match log.append(lane, after, &frame) {
                Some(at) => LogResponse::Appended(at),
                None if fault == Some(Defect::AppendsUnconditionally) => {
                    LogResponse::Appended(log.append_unconditionally(lane, &frame))
                }
                None if fault == Some(Defect::IgnoresMarkers) && holds_data() => {
                    LogResponse::Appended(log.append_unconditionally(lane, &frame))
                }
                None => LogResponse::Conflict,
            }
        }
    }
}
