//! Executes a buffer's commands on the log, and injects stale reads, failed reads, and lost, late or rejected appends.

use ratified_topic::{Command, Frame, Heard, LaneName, frame::Item};

use super::defects::{self, Fault};
use crate::{model::log::Log, rng::Rng};

pub(crate) fn carry_out(
    fault: Option<Fault>,
    lane: &LaneName,
    command: Command,
    log: &mut Log,
    rng: &mut Rng,
    is_calm: bool,
) -> Heard {
    let horizon = log.horizon(rng, is_calm);
    let has_trouble = !is_calm && rng.happens(200);
    match command {
        Command::Look | Command::Read(_) if has_trouble => Heard::Unread,
        Command::Look => Heard::Looked { first: log.first, next: log.next(), last: log.last(lane, horizon) },
        Command::Read(from) => Heard::Read(log.read_lane(lane, from, horizon)),
        Command::Append { after, frame } => {
            let frame = if fault == Some(Fault::CheckpointLast) { defects::checkpoint_last(&frame) } else { frame };
            if has_trouble {
                match rng.below(4) {
                    0 => drop(log.append(lane, after, &frame)),
                    1 => log.late.push((lane.clone(), after, frame.clone())),
                    2 => return Heard::NotAppended,
                    _ => {}
                }
                if fault == Some(Fault::RetriesBlindly) {
                    return Heard::Appended(log.put(lane, &frame));
                }
                return Heard::Unknown;
            }
            let holds_data = || Frame::decode(&frame).unwrap().items.iter().any(|item| matches!(item, Item::Data(_)));
            match log.append(lane, after, &frame) {
                Some(at) => Heard::Appended(at),
                None if fault == Some(Fault::AppendsUnconditionally) => Heard::Appended(log.put(lane, &frame)),
                None if fault == Some(Fault::IgnoresEnds) && holds_data() => Heard::Appended(log.put(lane, &frame)),
                None => Heard::Conflict,
            }
        }
    }
}
