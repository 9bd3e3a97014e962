//! The transaction buffer: it validates one writer's requests, and batches them into conditional appends to the log.
//!
//! Each append is a *frame*, an atomic batch of items. The frames of one client (like a `transactional.id` in Kafka) or
//! of one named consumer form its *lane*. Several processes may append to a lane, so the buffer's cached state of the
//! lane, its *view*, may be stale. A *snapshot* is an item that stores the lane's state, so that a new buffer need not
//! read earlier frames. A *trim* deletes the log's oldest frames.
//!
//! The path of one request:
//!
//! 1. Queue. The caller submits it (`request.rs`). Messages arrive already encoded, in chunks (`chunk.rs`).
//! 2. Refresh. If the view may be stale, the buffer reads the frames that it has missed (`recovery.rs`).
//! 3. Validate. The request is checked against the view (`lane_view.rs`, `validate.rs`). A repeated commit may first
//!    have to find its marker in the log (`marker_search.rs`).
//! 4. Batch. Its item joins those of other requests in the next frame (`next_frame.rs`, `limits.rs`).
//! 5. Append. The caller appends the frame, on condition that the lane's last frame is unchanged (`log_command.rs`).
//! 6. Respond. The buffer applies the frame to its view and returns the responses. After a conflict or a lost response
//!    it continues at step 2 instead.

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
    /// The lane may have frames that the view lacks. The next command starts a refresh.
    Stale,
    /// A refresh is reading the lane. It continues at `from`, and ends with the frame at `until`.
    Replaying { from: Position, until: Position },
    /// The view includes every frame that the buffer knows of. The buffer validates requests and appends.
    Ready,
    /// The first queued request is a repeated commit. The search for its marker continues at this position.
    SearchingMarker(Position),
}

/// Appends to one lane, one frame at a time, and batches waiting requests into the next frame.
///
/// Submit requests with [`submit`](Self::submit). Execute each [`command`](Self::command) on the log, and pass the
/// log's response to [`handle_log_response`](Self::handle_log_response). Collect the results of the requests from
/// [`take_responses`](Self::take_responses).
#[derive(Debug)]
pub struct Buffer {
    limits: Limits,
    /// Together with `frame_counter`, this gives each frame a unique id.
    writer: Uuid,
    frame_counter: u64,
    lane: LaneView,
    phase: Phase,
    /// Refreshes are numbered from 1, so that a request can wait for one that started after it was submitted.
    refreshes_started: u64,
    last_completed_refresh: u64,
    /// The end of the log at the last refresh.
    log_end: Position,
    /// A refresh found the lane empty. The buffer may have begun transactions since, so it must not miss an abort
    /// marker for one of them. `recovery.rs` then reads the lane from its first frame, and skips none.
    was_seen_empty: bool,
    queue: VecDeque<QueuedRequest>,
    /// The frame that was built and whose append is not confirmed yet.
    in_flight: Option<InFlightFrame>,
    /// The caller is executing a command.
    is_awaiting_log: bool,
    responses: Vec<(RequestId, LaneResponse)>,
}

impl Buffer {
    /// Creates a buffer, which loads its lane on the first request. `writer` must be random.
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

    /// Returns the lane's state as last read. It may be stale.
    pub const fn state(&self) -> &LaneState {
        &self.lane.state
    }

    /// Returns the number of queued requests. Keep it below a few thousand.
    pub fn waiting(&self) -> usize {
        self.queue.len()
    }

    /// Queues a request. A transaction's requests run in order.
    pub fn submit(&mut self, id: RequestId, request: LaneRequest) {
        self.queue.push_back(QueuedRequest {
            id,
            request,
            refreshes_at_submit: self.refreshes_started,
            searched_to: None,
        });
    }

    /// Returns the responses that have become available since the last call.
    pub fn take_responses(&mut self) -> Vec<(RequestId, LaneResponse)> {
        std::mem::take(&mut self.responses)
    }

    /// Returns the next command for the log. Returns `None` while the previous command awaits its response, or if no
    /// request needs the log.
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
                // Building the frame changes the phase if the first request needs a read instead.
                match (&self.in_flight, self.phase) {
                    (Some(in_flight), _) => Command::Append { after: in_flight.after, frame: in_flight.bytes.clone() },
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
        Command::Refresh
    }

    /// Validates queued requests in order, and batches their items into the frame in flight.
    fn build_next_frame(&mut self) {
        let id = FrameId { writer: self.writer, counter: self.frame_counter };
        let mut next_frame = NextFrame::new(id, &self.lane, self.limits.max_frame_bytes);
        while let Some(queued) = self.queue.pop_front() {
            let validator = Validator {
                lane: &self.lane,
                limits: &self.limits,
                next_frame: &next_frame,
                last_completed_refresh: self.last_completed_refresh,
                log_end: self.log_end,
            };
            match validator.validate(&queued) {
                Action::Respond(response) => {
                    self.track_unwritten_request(&queued.request, &response);
                    self.responses.push((queued.id, response));
                    continue;
                }
                Action::Append(item, change) => {
                    // A snapshot stores the state before its own frame, so it must be that frame's first item.
                    if next_frame.is_empty() && self.lane.is_snapshot_due(&self.limits) {
                        next_frame.push_snapshot(&self.lane.state);
                    }
                    if next_frame.has_capacity_for(&item) {
                        next_frame.push_item(&item, change);
                        next_frame.add_request(queued);
                        continue;
                    }
                }
                Action::AppendSnapshot(state) if next_frame.is_empty() => {
                    next_frame.push_snapshot(&state);
                    next_frame.add_request(queued);
                    continue;
                }
                // A read can start only if there is no frame to append first.
                Action::Refresh if next_frame.is_empty() => self.phase = Phase::Stale,
                Action::SearchMarker(from) if next_frame.is_empty() => self.phase = Phase::SearchingMarker(from),
                // The request must wait until the frame that is being filled has been appended.
                _ => {}
            }
            // The request is validated again after the append or the read.
            self.queue.push_front(queued);
            break;
        }
        if !next_frame.is_empty() {
            self.frame_counter += 1;
            self.in_flight = Some(next_frame.finish());
        }
    }

    /// Opens or closes a transaction after a request that wrote nothing. This buffer accepts chunks only for an open
    /// transaction, so one whose chunk or prepare was not written cannot continue with missing messages.
    fn track_unwritten_request(&mut self, request: &LaneRequest, response: &LaneResponse) {
        match (request, response) {
            (LaneRequest::Begin(txn_id, _), LaneResponse::Done) => self.lane.begin_txn(*txn_id),
            (LaneRequest::Data(chunk), _) => self.lane.close_txn(&chunk.txn_id),
            (LaneRequest::Prepare { txn_id, .. }, _) => self.lane.close_txn(txn_id),
            _ => {}
        }
    }

    /// Handles the log's response to the last command, and returns when to execute the next one.
    ///
    /// # Errors
    /// The log is damaged or was replaced. The caller must stop.
    pub fn handle_log_response(&mut self, log_response: LogResponse) -> Result<Resume, Damaged> {
        self.is_awaiting_log = false;
        match log_response {
            LogResponse::Refreshed { first, next, last } => self.handle_lane_head(first, next, last),
            LogResponse::Read(frames) => self.handle_frames(&frames),
            LogResponse::Appended(at) => {
                // The new frame must come after every frame that the buffer has seen. If it does not, the log was
                // rolled back, and has reused a position.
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
            // The log rejected the frame, and no earlier attempt can still succeed.
            LogResponse::NotAppended if self.in_flight.as_ref().is_some_and(|in_flight| !in_flight.may_be_appended) => {
                self.fail_append();
                Ok(Resume::Now)
            }
            // This attempt or an earlier one may have succeeded. A refresh finds out.
            LogResponse::Unknown | LogResponse::NotAppended => {
                self.phase = Phase::Stale;
                if let Some(in_flight) = &mut self.in_flight {
                    in_flight.may_be_appended = true;
                }
                Ok(Resume::Later)
            }
            // A read failed temporarily. The phase is unchanged, so the next command repeats that read.
            LogResponse::Unread => Ok(Resume::Later),
        }
    }

    fn fail_append(&mut self) {
        let Some(in_flight) = self.in_flight.take() else { return };
        for queued in in_flight.requests {
            self.track_unwritten_request(&queued.request, &LaneResponse::NotWritten);
            self.responses.push((queued.id, LaneResponse::NotWritten));
        }
    }

    fn complete_append(&mut self, at: Position) {
        let Some(in_flight) = self.in_flight.take() else { return };
        self.lane.apply_changes(at, in_flight.id, in_flight.bytes.len(), &in_flight.changes);
        for queued in in_flight.requests {
            let response = match &queued.request {
                LaneRequest::Data(chunk) => {
                    self.lane.record_chunk(&chunk.txn_id, at, chunk.message_count);
                    LaneResponse::Done
                }
                LaneRequest::Prepare { txn_id, .. } => self.lane.finish_prepare(txn_id),
                // The trim may proceed, because this frame's snapshot has the lane's state.
                LaneRequest::Trim(_) => LaneResponse::Trimmable(at),
                LaneRequest::Commit(txn_id, _) => match self.lane.recent_outcome(txn_id) {
                    Some(Outcome::Committed) => LaneResponse::CommittedNow,
                    // The view had no trace of this transaction, so `validate.rs` chose to append a snapshot instead of
                    // a marker, as a test. A conditional append succeeds only if the view includes the lane's last
                    // frame. This one succeeded, so the view missed nothing, and the transaction is really lost.
                    _ => LaneResponse::Rejected(Rejection::Lost),
                },
                _ => LaneResponse::Done,
            };
            self.responses.push((queued.id, response));
        }
    }
}
