//! Somebody who trims the log.

use ratified_topic::{Frame, LaneName, LaneResponse, Position, Rejection, RequestId, Trim, TrimStep, frame::Item};

use super::{buffers::Buffers, log::Log};
use crate::{faults::defects::Defect, rng::Rng};

pub(crate) struct Trimmer {
    defect: Option<Defect>,
    trim: Trim,
    buffers: Buffers,
    asked: Option<RequestId>,
}

impl Trimmer {
    pub(crate) fn new(log: &Log, fault: Option<Defect>) -> Self {
        Self { defect: fault, trim: Trim::new(log.lanes(), log.end()), buffers: Buffers::new(fault), asked: None }
    }

    /// Whether it is done.
    pub(crate) fn step(&mut self, log: &mut Log, rng: &mut Rng, is_calm: bool) -> Result<bool, String> {
        if self.asked.is_some() {
            for (_, settled) in self.buffers.step(log, rng, is_calm)? {
                self.asked = None;
                self.trim.handle_response(&settled);
            }
            return Ok(false);
        }
        match self.trim.step() {
            TrimStep::Ask(lane, intent) => match self.shortcut(&lane, log) {
                Some(settled) => self.trim.handle_response(&settled),
                None => self.asked = Some(self.buffers.submit(&lane, intent, rng)),
            },
            TrimStep::Read(from) => {
                let mut frames = log.read(from, log.draw_replica_end(rng, is_calm), 5);
                if self.defect == Some(Defect::TrimsUnread) {
                    for (_, _, bytes) in &mut frames {
                        let frame = Frame::decode(bytes).unwrap();
                        *bytes = Frame { items: vec![Item::Gone], ..frame }.encode();
                    }
                }
                self.trim.read(&frames).map_err(|damaged| damaged.to_string())?;
            }
            TrimStep::Cut(below) => {
                log.first = log.first.max(below);
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// What a trim that does not ask the lane makes of it.
    fn shortcut(&mut self, lane: &LaneName, log: &Log) -> Option<LaneResponse> {
        let last = log.frames.last()?.at;
        match (self.defect, lane) {
            (Some(Defect::TrimsOngoing), LaneName::Client(_)) => Some(LaneResponse::Trimmable(last)),
            // It reads the lane, as it is now, and leaves no word.
            (Some(Defect::TrimsWithoutSnapshots), _) => {
                let mut state = ratified_topic::LaneState::default();
                for frame in log.frames.iter().filter(|frame| frame.lane == *lane) {
                    state.apply_frame(frame.at, &Frame::decode(&frame.bytes).unwrap());
                }
                let TrimStep::Ask(_, ratified_topic::LaneRequest::Trim(below)) = self.trim.step() else { return None };
                Some(match state.needed_from() {
                    Some(needed) if needed < below => LaneResponse::Refused(Rejection::NeededFrom(needed)),
                    _ => LaneResponse::Trimmable(Position::new(last.as_u64())),
                })
            }
            _ => None,
        }
    }
}
