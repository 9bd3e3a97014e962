//! A simulated named consumer, which reads committed messages and may crash.
//!
//! It saves its cursor atomically with the messages that it has received, and a crash rolls back to that save. It also
//! records the saved position in the log (`LaneRequest::Seen`), so that *trims*, which remove the log's beginning, keep
//! the messages that it still needs.
//!
//! The code under test is the `Reader`. It requests *frames* (the log's batches of items), and this file supplies them
//! from a replica that may lag. A `Defect` is a deliberate bug that the simulation must detect.

use ratified_protocol::TxnId;
use ratified_topic::{Cursor, LaneName, LaneRequest, LaneResponse, Next, Order, Position, Reader, RequestId};

use super::{buffers::Buffers, coordinator::Coordinator, log::Log};
use crate::{
    faults::defects::{self, Defect},
    rng::Rng,
};

pub(crate) struct Consumer {
    defect: Option<Defect>,
    pub(crate) order: Order,
    /// The reader has tiny read-ahead limits, so it often has to read markers and frames again.
    has_small_read_ahead: bool,
    pub(crate) reader: Reader,
    buffers: Buffers,
    /// The transaction and payload of each message received, in order.
    pub(crate) delivered: Vec<(TxnId, u64)>,
    /// The cursor that survives a crash.
    saved_cursor: Cursor,
    /// The length of `delivered` at `saved_cursor`.
    saved_count: usize,
    /// The request to record progress that awaits its response.
    pending_request: Option<RequestId>,
    /// A reader in log order (`Order::Position`) must stop at the first message of an undecided transaction, the *max
    /// read position*. This has been checked for the frames before `checked_to`.
    pub(crate) checked_to: Position,
    /// The log has recorded this consumer's progress at least once.
    pub(crate) is_registered: bool,
}

impl Consumer {
    pub(crate) fn new(order: Order, has_small_read_ahead: bool, defect: Option<Defect>) -> Self {
        let cursor = Cursor::before(Position::new(1));
        Self {
            defect,
            order,
            has_small_read_ahead,
            reader: new_reader(order, has_small_read_ahead, cursor),
            buffers: Buffers::new(defect),
            delivered: Vec::new(),
            saved_cursor: cursor,
            saved_count: 0,
            pending_request: None,
            checked_to: Position::new(1),
            is_registered: false,
        }
    }

    /// Returns the name of the sequence of frames in which this consumer records its progress.
    fn lane(&self) -> LaneName {
        let name = if self.order == Order::Commit { "reader.commit" } else { "reader.position" };
        LaneName::Consumer(name.parse().unwrap())
    }

    pub(crate) fn crash_and_restart(&mut self) {
        self.reader = new_reader(self.order, self.has_small_read_ahead, self.saved_cursor);
        self.delivered.truncate(self.saved_count);
        self.buffers = Buffers::new(self.defect);
        self.pending_request = None;
    }

    pub(crate) fn save_position(&mut self, rng: &mut Rng) {
        self.saved_cursor = self.reader.cursor();
        self.saved_count = self.delivered.len();
        if self.pending_request.is_none() {
            let request = LaneRequest::Seen(self.saved_cursor.at);
            self.pending_request = Some(self.buffers.submit(&self.lane(), request, rng));
        }
    }

    /// Advances the request to record progress, and then executes one step of the reader.
    pub(crate) fn step(
        &mut self,
        log: &mut Log,
        coordinator: &Coordinator,
        rng: &mut Rng,
        is_fault_free: bool,
    ) -> Result<(), String> {
        for (request_id, response) in self.buffers.step(log, rng, is_fault_free)? {
            if self.pending_request == Some(request_id) {
                self.pending_request = None;
                if response == LaneResponse::Done {
                    self.is_registered = true;
                }
            }
        }
        let replica_end = log.draw_replica_end(rng, is_fault_free);
        let max_messages = 1 + rng.below(4);
        match self.reader.next(max_messages).map_err(|error| error.to_string())? {
            Next::Tell(messages) => {
                for delivered in messages {
                    coordinator.check_committed(&delivered)?;
                    let payload = u64::from_be_bytes(delivered.message.payload[..].try_into().unwrap());
                    self.delivered.push((delivered.txn_id.unwrap(), payload));
                }
            }
            Next::Read(from) => {
                // Read at most 5 frames, from a replica that has only those before `replica_end`.
                let mut frames = log.read(from, replica_end, 5);
                if self.defect == Some(Defect::SkipsMissingFrame) && replica_end < log.end() && frames.len() > 1 {
                    frames.remove(0);
                }
                if self.defect == Some(Defect::SkipsOngoing) && self.order == Order::Position {
                    for (at, _, bytes) in &mut frames {
                        *bytes = defects::add_abort_markers(*at, bytes);
                    }
                }
                self.reader.read(log.first, frames).map_err(|error| error.to_string())?;
            }
            Next::Get(positions) => {
                for at in positions {
                    let frame = log.get(at, replica_end);
                    self.reader.supply_frame(at, frame, log.first).map_err(|error| error.to_string())?;
                }
            }
        }
        if self.order == Order::Position { self.check_max_read_position(log, coordinator) } else { Ok(()) }
    }

    pub(crate) fn has_read_all(&self, log: &Log) -> bool {
        self.reader.cursor().at >= log.end()
    }
}

fn new_reader(order: Order, has_small_read_ahead: bool, cursor: Cursor) -> Reader {
    let reader = Reader::new(order, cursor);
    // The small limits are 3 commit or abort markers, and 500 bytes of frames.
    if has_small_read_ahead { reader.read_ahead_limits(3, 500) } else { reader }
}
