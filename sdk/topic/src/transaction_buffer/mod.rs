//! The transaction buffer of one lane: it validates requests and batches them into conditional appends.
//!
//! A lane is the frames of one client or named consumer. The path of one request:
//!
//! 1. Queue. The caller submits it (`request.rs`). Messages arrive already encoded, in chunks (`chunk.rs`).
//! 2. Refresh. If the buffer's view of the lane may be stale, it reads the lane's last frame and replays the frames
//!    that it has missed (`recovery.rs`, `lane_view.rs`).
//! 3. Validate. The request is checked against that view (`validate.rs`). A repeated commit may first have to find its
//!    marker in the log (`marker_search.rs`).
//! 4. Batch. Its item joins those of other requests in the next frame (`next_frame.rs`, `limits.rs`).
//! 5. Append. The caller appends the frame, on condition that the lane's last frame is unchanged (`log_command.rs`).
//! 6. Respond. The buffer applies the frame to its view and returns the responses. After a conflict or a lost
//!    response it continues at step 2 instead.

mod chunk;
mod lane_view;
mod limits;
mod log_command;
mod marker_search;
mod next_frame;
mod recovery;
mod request;
mod validate;

use std::collections::VecDeque;

use ratified_protocol::Outcome;
use uuid::Uuid;

pub use self::{
    chunk::{Batch, Chunk, Chunks, TooLarge},
    limits::Limits,
    log_command::{Command, LogResponse, Resume},
    request::{LaneRequest, LaneResponse, Rejection, RequestId, StagedAt},
};
use self::{
    lane_view::LaneView,
    next_frame::{InFlightFrame, NextFrame, QueuedRequest},
    validate::{Action, Validator},
};
use crate::{
    frame::{Damaged, FrameId, Position},
    lane_state::LaneState,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The lane may have frames that were not read.
    Stale,
    /// Reads from here until the frame at `until` was read.
    Replaying { from: Position, until: Position },
    /// Everything that was to be seen was read.
    Ready,
    /// Searches the lane for the outcome that the first of those who wait needs.
    SearchingMarker(Position),
}

/// Appends to one lane, one frame at a time, and batches waiting requests into the next frame.
///
/// Submit requests with [`ask`](Self::ask), execute each [`command`](Self::command), pass its response to
/// [`heard`](Self::heard), and collect results from [`settled`](Self::settled).
#[derive(Debug)]
pub struct Buffer {
    limits: Limits,
    writer: Uuid,
    frame_counter: u64,
    lane: LaneView,
    phase: Phase,
    /// Looks begun, and the newest complete one.
    refreshes_started: u64,
    last_completed_refresh: u64,
    log_end: Position,
    /// It was looked at when it had no frame: what is there now was never read.
    was_seen_empty: bool,
    queue: VecDeque<QueuedRequest>,
    in_flight: Option<InFlightFrame>,
    is_awaiting_log: bool,
    responses: Vec<(RequestId, LaneResponse)>,
}

impl Buffer {
    /// A buffer that has not loaded its lane. `writer` must be random.
    pub fn new(writer: Uuid, limits: Limits) -> Self {
        Self {
            limits,
            writer,
            frame_counter: 0,
            lane: LaneView::default(),
            phase: Phase::Stale,
            refreshes_started: 0,
            last_completed_refresh: 0,
            log_end: Position::default(),
            was_seen_empty: false,
            queue: VecDeque::new(),
            in_flight: None,
            is_awaiting_log: false,
            responses: Vec::new(),
        }
    }

    /// The lane's state as last read.
    pub const fn state(&self) -> &LaneState {
        &self.lane.state
    }

    /// The number of queued requests. Keep it below a few thousand.
    pub fn waiting(&self) -> usize {
        self.queue.len()
    }

    /// Queues a request. A transaction's requests run in order.
    pub fn submit(&mut self, ticket: RequestId, intent: LaneRequest) {
        self.queue.push_back(QueuedRequest {
            id: ticket,
            request: intent,
            refreshes_at_submit: self.refreshes_started,
            searched_to: None,
        });
    }

    /// The results since the last call.
    pub fn take_responses(&mut self) -> Vec<(RequestId, LaneResponse)> {
        std::mem::take(&mut self.responses)
    }

    /// The next command, unless a response is outstanding or the queue is empty.
    pub fn command(&mut self) -> Option<Command> {
        if self.is_awaiting_log || (self.queue.is_empty() && self.in_flight.is_none()) {
            return None;
        }
        let command = match self.phase {
            Phase::Stale => self.start_refresh(),
            Phase::Replaying { from, .. } | Phase::SearchingMarker(from) => Command::Read(from),
            Phase::Ready => {
                if self.in_flight.is_none() {
                    self.build_next_frame();
                }
                match (&self.in_flight, self.phase) {
                    (Some(sent), _) => Command::Append { after: sent.after, frame: sent.bytes.clone() },
                    (None, Phase::Stale) => self.start_refresh(),
                    (None, Phase::SearchingMarker(from)) => Command::Read(from),
                    (None, _) => return None,
                }
            }
        };
        self.is_awaiting_log = true;
        Some(command)
    }

    fn start_refresh(&mut self) -> Command {
        self.refreshes_started += 1;
        Command::Look
    }

    /// Makes a frame of what waits, or finds what must be known before.
    fn build_next_frame(&mut self) {
        let id = FrameId { writer: self.writer, counter: self.frame_counter };
        let mut draft = NextFrame::new(id, &self.lane, self.limits.max_frame_bytes);
        while let Some(asked) = self.queue.pop_front() {
            let judge = Validator {
                lane: &self.lane,
                limits: &self.limits,
                next_frame: &draft,
                last_completed_refresh: self.last_completed_refresh,
                log_end: self.log_end,
            };
            match judge.validate(&asked) {
                Action::Respond(settled) => {
                    self.track_unwritten_request(&asked.request, &settled);
                    self.responses.push((asked.id, settled));
                    continue;
                }
                Action::Append(item, fact) => {
                    if draft.is_empty() && self.lane.is_snapshot_due(&self.limits) {
                        draft.push_snapshot(&self.lane.state);
                    }
                    if draft.has_capacity_for(&item) {
                        draft.push_item(&item, fact);
                        draft.add_request(asked);
                        continue;
                    }
                }
                Action::AppendSnapshot(state) if draft.is_empty() => {
                    draft.push_snapshot(&state);
                    draft.add_request(asked);
                    continue;
                }
                Action::Refresh if draft.is_empty() => self.phase = Phase::Stale,
                Action::SearchMarker(from) if draft.is_empty() => self.phase = Phase::SearchingMarker(from),
                _ => {}
            }
            self.queue.push_front(asked);
            break;
        }
        if !draft.is_empty() {
            self.frame_counter += 1;
            self.in_flight = Some(draft.finish());
        }
    }

    /// What follows for a transaction that takes messages from something that is settled without being written.
    fn track_unwritten_request(&mut self, intent: &LaneRequest, settled: &LaneResponse) {
        match (intent, settled) {
            (LaneRequest::Begin(txn_id, _), LaneResponse::Done) => self.lane.begin_txn(*txn_id),
            (LaneRequest::Data(chunk), _) => self.lane.close_txn(&chunk.txn_id),
            (LaneRequest::Prepare { txn_id, .. }, _) => self.lane.close_txn(txn_id),
            _ => {}
        }
    }

    /// Supplies the response to the last command.
    ///
    /// # Errors
    /// The log is damaged or was replaced. The caller must stop.
    pub fn handle_log_response(&mut self, heard: LogResponse) -> Result<Resume, Damaged> {
        self.is_awaiting_log = false;
        match heard {
            LogResponse::Looked { first, next, last } => self.handle_lane_head(first, next, last),
            LogResponse::Read(frames) => self.handle_frames(&frames),
            LogResponse::Appended(at) => {
                if self.lane.head_position() >= Some(at) {
                    return Err(Damaged::rollback(at));
                }
                self.complete_append(at);
                Ok(Resume::Now)
            }
            LogResponse::Conflict => {
                self.phase = Phase::Stale;
                Ok(Resume::Now)
            }
            LogResponse::NotAppended if self.in_flight.as_ref().is_some_and(|sent| !sent.may_be_appended) => {
                for asked in self.in_flight.take().into_iter().flat_map(|sent| sent.requests) {
                    self.track_unwritten_request(&asked.request, &LaneResponse::NotWritten);
                    self.responses.push((asked.id, LaneResponse::NotWritten));
                }
                Ok(Resume::Now)
            }
            LogResponse::Unknown | LogResponse::NotAppended => {
                self.phase = Phase::Stale;
                self.in_flight.iter_mut().for_each(|sent| sent.may_be_appended = true);
                Ok(Resume::Later)
            }
            LogResponse::Unread => Ok(Resume::Later),
        }
    }

    /// The frame under way stands in the log, at this position.
    fn complete_append(&mut self, at: Position) {
        let Some(sent) = self.in_flight.take() else { return };
        self.lane.apply_changes(at, sent.id, sent.bytes.len(), &sent.changes);
        for asked in sent.requests {
            let settled = match &asked.request {
                LaneRequest::Data(chunk) => {
                    self.lane.record_chunk(&chunk.txn_id, at, chunk.message_count);
                    LaneResponse::Done
                }
                LaneRequest::Prepare { txn_id, .. } => self.lane.finish_prepare(txn_id),
                LaneRequest::Trim(_) => LaneResponse::Trimmable(at),
                LaneRequest::Commit(txn_id, _) => match self.lane.recent_outcome(txn_id) {
                    Some(Outcome::Committed) => LaneResponse::CommittedNow,
                    _ => LaneResponse::Refused(Rejection::Lost),
                },
                _ => LaneResponse::Done,
            };
            self.responses.push((asked.id, settled));
        }
    }
}
