//! A simulated consumer of a topic. It drives a `Reader`, the code under test, and may crash.
//!
//! The topic's log consists of *frames* (batches of items). The `Reader` does no I/O: it requests frames, this file
//! supplies them from a replica that may lag, and the `Reader` returns the committed messages. Its *cursor* says how
//! far it has delivered.
//!
//! From time to time the consumer saves its progress in two places:
//!
//! - Locally, it saves the cursor atomically with the messages that it has received. A crash rolls both back to that
//!   save.
//! - In the log, it records the cursor's position, like a Kafka consumer's committed offset. A *trim*, which deletes
//!   the oldest frames, must then keep the messages that the consumer still needs.

use ratified_protocol::TxnId;
use ratified_topic_core::{Cursor, LaneName, LaneRequest, LaneResponse, Next, Order, Position, Reader, RequestId};

use super::{buffers::Buffers, coordinator::Coordinator, log::Log};
use crate::{
    faults::defects::{self, Defect},
    rng::Rng,
};

pub(crate) struct Consumer {
    /// The planted defect of this run: a deliberate bug that the simulation must detect.
    defect: Option<Defect>,
    /// `Order::Commit` delivers each transaction whole, at its commit marker. `Order::Position` delivers each message
    /// at its own position in the log, so the reader must read ahead to learn the message's outcome.
    pub(crate) order: Order,
    /// The reader may cache very little of what it reads ahead, so it often has to read frames again.
    has_small_read_ahead: bool,
    pub(crate) reader: Reader,
    /// The transaction buffers, which turn the consumer's requests to record its progress into appends to the log.
    buffers: Buffers,
    /// The transaction and payload of each message received, in order.
    pub(crate) delivered: Vec<(TxnId, u64)>,
    /// The cursor that survives a crash.
    saved_cursor: Cursor,
    /// The length of `delivered` at `saved_cursor`.
    saved_count: usize,
    /// The request to record progress that awaits its response.
    pending_request: Option<RequestId>,
    /// Used only with `Order::Position`. Such a reader must stop before the first message of an undecided transaction.
    /// Kafka calls that point the last stable offset, and Pulsar the max read position. After each step,
    /// `check_max_read_position` verifies this for the frames that the reader has passed, and continues from here.
    pub(crate) checked_to: Position,
    /// The log has recorded this consumer's progress at least once, so trims know of the consumer.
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

    /// Discards everything since the last save, and starts a new reader at the saved cursor.
    pub(crate) fn crash_and_restart(&mut self) {
        self.reader = new_reader(self.order, self.has_small_read_ahead, self.saved_cursor);
        self.delivered.truncate(self.saved_count);
        self.buffers = Buffers::new(self.defect);
        self.pending_request = None;
    }

    /// Saves the progress locally. Also requests to record it in the log, unless an earlier request is still pending.
    pub(crate) fn save_position(&mut self, rng: &mut Rng) {
        self.saved_cursor = self.reader.cursor();
        self.saved_count = self.delivered.len();
        if self.pending_request.is_none() {
            // `RecordProgress` means that the consumer has read everything before this position.
            let request = LaneRequest::RecordProgress(self.saved_cursor.at);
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
        // Choose at random how far the replica lags: it has only the frames before `replica_end`.
        let replica_end = log.draw_replica_end(rng, is_fault_free);
        let max_messages = 1 + rng.below(4);
        match self.reader.next(max_messages).map_err(|error| error.to_string())? {
            // The reader delivers messages. Each must belong to a transaction that the coordinator has committed.
            Next::Deliver(messages) => {
                for delivered in messages {
                    coordinator.check_committed(&delivered)?;
                    let payload = u64::from_be_bytes(delivered.message.payload[..].try_into().unwrap());
                    self.delivered.push((delivered.txn_id.unwrap(), payload));
                }
            }
            // The reader needs the consecutive frames from this position on.
            Next::Read(from) => {
                // Read at most 5 frames.
                let mut frames = log.read(from, replica_end, 5);
                // Planted defect: a lagging replica leaves out a frame, and the reader continues after it. The reader
                // thus misses that frame's messages or commit markers, which the checks must notice.
                if self.defect == Some(Defect::SkipsMissingFrame) && replica_end < log.end() && frames.len() > 1 {
                    frames.remove(0);
                }
                // Planted defect: the reader does not wait for a transaction's outcome. A forged abort marker after
                // each chunk of messages makes it skip that chunk, even if the transaction commits later.
                if self.defect == Some(Defect::SkipsOngoing) && self.order == Order::Position {
                    for (at, _, bytes) in &mut frames {
                        *bytes = defects::add_abort_markers(*at, bytes);
                    }
                }
                // `read` feeds the frames to the reader. The log's start lets it detect a trim of unread frames.
                self.reader.read(log.first, frames).map_err(|error| error.to_string())?;
            }
            // The reader needs individual frames, such as the earlier messages of a transaction whose commit marker it
            // has reached. If the replica lacks one, the reader requests it again in a later step.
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
