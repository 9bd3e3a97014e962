//! Names of earlier releases. Programs that use them keep compiling.

use bytes::Bytes;
use ratified_protocol::TxnId;

use crate::{
    Backlog, Buffer, Damaged, Frame, Gaps, LaneName, LaneRequest, LaneResponse, LaneState, LogResponse, Place,
    Position, Reader, ReaderError, RequestId, Resume, Trim, frame::TxnMarker, invariants::Invariants,
};

#[cfg_attr(not(released_paths), doc(hidden))]
pub use crate::{
    LaneRequest as Intent, LaneResponse as Settled, LogResponse as Heard, Rejection as Refusal, RequestId as Ticket,
    Resume as Pace,
};

impl Buffer {
    /// The former name of [`Self::submit`].
    #[deprecated(since = "0.8.0", note = "use `submit`")]
    pub fn ask(&mut self, ticket: RequestId, intent: LaneRequest) {
        self.submit(ticket, intent)
    }

    /// The former name of [`Self::handle_log_response`].
    #[deprecated(since = "0.8.0", note = "use `handle_log_response`")]
    pub fn heard(&mut self, heard: LogResponse) -> Result<Resume, Damaged> {
        self.handle_log_response(heard)
    }

    /// The former name of [`Self::take_responses`].
    #[deprecated(since = "0.8.0", note = "use `take_responses`")]
    pub fn settled(&mut self) -> Vec<(RequestId, LaneResponse)> {
        self.take_responses()
    }
}

impl Reader {
    /// The former name of [`Self::supply_frame`].
    #[deprecated(since = "0.8.0", note = "use `supply_frame`")]
    pub fn got(&mut self, at: Position, frame: Option<Bytes>, first: Position) -> Result<Resume, ReaderError> {
        self.supply_frame(at, frame, first)
    }

    /// The former name of [`Self::has_delivered_until`].
    #[deprecated(since = "0.8.0", note = "use `has_delivered_until`")]
    pub fn is_behind(&self, end: Position) -> bool {
        self.has_delivered_until(end)
    }

    /// The former name of [`Self::read_ahead_limits`].
    #[deprecated(since = "0.8.0", note = "use `read_ahead_limits`")]
    #[must_use]
    pub fn remembering(self, outcomes: usize, bytes: usize) -> Self {
        self.read_ahead_limits(outcomes, bytes)
    }
}

impl Backlog {
    /// The former name of [`Self::count_frame`].
    #[deprecated(since = "0.8.0", note = "use `count_frame`")]
    pub fn take(&mut self, at: Position, frame: &Frame) -> Vec<(TxnId, Place)> {
        self.count_frame(at, frame)
    }

    /// The former name of [`Self::count_prepared`].
    #[deprecated(since = "0.8.0", note = "use `count_prepared`")]
    pub fn list(&mut self, txn_id: TxnId, list: Place, frame: &Frame) -> Result<(), Damaged> {
        self.count_prepared(txn_id, list, frame)
    }
}

impl Gaps {
    /// The former name of [`Self::has_lost_frames_of`].
    #[deprecated(since = "0.8.0", note = "use `has_lost_frames_of`")]
    pub fn damages(&self, end: &TxnMarker) -> bool {
        self.has_lost_frames_of(end)
    }
}

impl Trim {
    /// The former name of [`Self::handle_response`].
    #[deprecated(since = "0.8.0", note = "use `handle_response`")]
    pub fn settled(&mut self, settled: &LaneResponse) {
        self.handle_response(settled)
    }
}

impl LaneState {
    /// The former name of [`Self::apply_frame`].
    #[deprecated(since = "0.8.0", note = "use `apply_frame`")]
    pub fn take(&mut self, at: Position, frame: &Frame) {
        self.apply_frame(at, frame)
    }
}

impl Invariants {
    /// The former name of [`Self::check_frame`].
    #[deprecated(since = "0.8.0", note = "use `check_frame`")]
    pub fn take(&mut self, at: Position, name: &LaneName, frame: &Frame) -> Result<(), String> {
        self.check_frame(at, name, frame)
    }
}

impl Frame {
    /// The former name of [`Self::leading_snapshot`].
    #[deprecated(since = "0.8.0", note = "use `leading_snapshot`")]
    pub fn leading_checkpoint(&self) -> Option<&LaneState> {
        self.leading_snapshot()
    }
}
