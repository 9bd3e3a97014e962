//! A simulated process that *trims* the log once: it removes as many of the oldest *frames* (batches of items) as it
//! safely can. [`Trim`], the code under test, chooses the position and does no I/O. This file executes its steps:
//!
//! 1. Propose a position to each *lane*, the frames of one client or consumer. A lane that still needs earlier frames
//!    responds with `NeededFrom`, which lowers the position. Otherwise it appends a snapshot of its state, so that it
//!    can be recovered without them, and responds with `Trimmable`.
//! 2. Scan for commit markers that a consumer has not reached. The consumer may fetch a transaction's messages only
//!    when it reaches the marker, so those earlier messages must stay.
//! 3. Remove the frames before the final position.
//!
//! It also injects the *planted defects* that concern trimming: deliberate bugs that the simulation must detect.

use ratified_topic_core::{
    Frame, Item, LaneName, LaneRequest, LaneResponse, LaneState, Rejection, RequestId, Trim, TrimStep,
};

use super::{buffers::Buffers, log::Log};
use crate::{faults::defects::Defect, rng::Rng};

pub(crate) struct Trimmer {
    defect: Option<Defect>,
    trim: Trim,
    /// One transaction buffer for each lane. It validates the proposal and appends the snapshot.
    buffers: Buffers,
    /// The request to a lane that awaits its response.
    pending_request: Option<RequestId>,
}

impl Trimmer {
    /// Starts a trim that tries to remove the whole log.
    pub(crate) fn new(log: &Log, defect: Option<Defect>) -> Self {
        Self { defect, trim: Trim::new(log.lanes(), log.end()), buffers: Buffers::new(defect), pending_request: None }
    }

    /// Executes one step, and returns whether the trim is done.
    pub(crate) fn step(&mut self, log: &mut Log, rng: &mut Rng, is_fault_free: bool) -> Result<bool, String> {
        // A proposal is pending, so run the transaction buffer that handles it until it responds.
        if self.pending_request.is_some() {
            for (_, response) in self.buffers.step(log, rng, is_fault_free)? {
                self.pending_request = None;
                self.trim.handle_response(&response);
            }
            return Ok(false);
        }
        match self.trim.step() {
            // Step 1: propose the position to this lane.
            TrimStep::Send(lane, request) => match self.defective_response(&lane, log) {
                Some(response) => self.trim.handle_response(&response),
                None => self.pending_request = Some(self.buffers.submit(&lane, request, rng)),
            },
            // Step 2: scan up to 5 frames, from a lagging replica that has only those before `replica_end`.
            TrimStep::Read(from) => {
                let replica_end = log.draw_replica_end(rng, is_fault_free);
                let mut frames = log.read(from, replica_end, 5);
                if self.defect == Some(Defect::TrimsUnread) {
                    // Planted defect: hide the commit markers from the trim, so that it removes their unread messages.
                    // `Item::Unregister` is just a filler that the trim ignores.
                    for (_, _, bytes) in &mut frames {
                        let frame = Frame::decode(bytes).unwrap();
                        *bytes = Frame { items: vec![Item::Unregister], ..frame }.encode();
                    }
                }
                // `read` feeds the frames to the trim.
                self.trim.read(&frames).map_err(|damaged| damaged.to_string())?;
            }
            // Step 3: remove the frames, by moving the start of the log.
            TrimStep::Done(below) => {
                log.first = log.first.max(below);
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the response that a defective trim assumes instead of sending its request to the lane. Returns `None` if
    /// no planted defect applies.
    fn defective_response(&mut self, lane: &LaneName, log: &Log) -> Option<LaneResponse> {
        // `Trimmable` carries the position of the lane's snapshot. None is appended here, so use the log's last frame.
        let last_frame = log.frames.last()?.at;
        match (self.defect, lane) {
            // Every client is assumed to accept, so the trim can remove messages of an ongoing transaction.
            (Some(Defect::TrimsOngoing), LaneName::Client(_)) => Some(LaneResponse::Trimmable(last_frame)),
            // The trim computes the lane's true response by replaying its frames, but appends no snapshot. The lane's
            // state is then lost with the removed frames.
            (Some(Defect::TrimsWithoutSnapshots), _) => {
                let mut state = LaneState::default();
                for frame in log.frames.iter().filter(|frame| frame.lane == *lane) {
                    state.apply_frame(frame.at, &Frame::decode(&frame.bytes).unwrap());
                }
                // `step` changes nothing, so calling it again returns the current proposal.
                let TrimStep::Send(_, LaneRequest::Trim(below)) = self.trim.step() else { return None };
                Some(match state.needed_from() {
                    Some(needed) if needed < below => LaneResponse::Rejected(Rejection::NeededFrom(needed)),
                    _ => LaneResponse::Trimmable(last_frame),
                })
            }
            _ => None,
        }
    }
}
