//! Tests each rule of the transaction buffer and of the committed reader, on an in-memory log.
//!
//! The log holds the *frames* (atomic batches of items) of one client, which are called its *lane*. Each [`Buffer`]
//! stands for one process that writes to that lane. It writes a transaction as chunks of messages, a *prepare record*
//! that lists their frames, and a commit or abort marker.
//!
//! Every request has the id 0, because the tests match responses by their order.
#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test harness: a failure here is a failed test"
)]

use bytes::Bytes;
use ratified_protocol::{Epoch, TxnId};
use ratified_topic_core::{
    Batch, Buffer, Chunks, Command, Cursor, Frame, Item, LaneName, LaneRequest, LaneResponse, Limits, LogResponse,
    Message, Next, Order, Position, Reader, ReaderError, Rejection, StagedAt,
};
use uuid::Uuid;

const EPOCH: Epoch = Epoch::FIRST;

fn limits() -> Limits {
    Limits::of_log(1 << 20)
}

fn id(number: u64) -> TxnId {
    format!("0190f2c4-7a61-7c3e-9d0a-{number:012x}").parse().unwrap()
}

fn lane() -> LaneName {
    LaneName::Client("a".parse().unwrap())
}

/// A log with one lane and no faults. The frame at index 0 has position 1.
#[derive(Default)]
struct Log {
    frames: Vec<Bytes>,
}

impl Log {
    fn entries(&self) -> impl Iterator<Item = (Position, Bytes)> {
        self.frames.iter().zip(1..).map(|(frame, at)| (Position::new(at), frame.clone()))
    }

    fn execute(&mut self, command: Command) -> LogResponse {
        let next = Position::new(self.frames.len() as u64 + 1);
        match command {
            // `Refresh` reads the log's bounds and the lane's last frame.
            Command::Refresh => LogResponse::Refreshed { first: Position::new(1), next, last: self.entries().last() },
            Command::Read(from) => LogResponse::Read(self.entries().filter(|(at, _)| *at >= from).collect()),
            // An append succeeds only if the last frame is the one that the buffer expects.
            Command::Append { after, frame } if after == self.entries().last().map(|(at, _)| at) => {
                self.frames.push(frame);
                LogResponse::Appended(next)
            }
            Command::Append { .. } => LogResponse::Conflict,
        }
    }

    /// Executes the buffer's commands until it has none, and returns its responses.
    fn run_until_idle(&mut self, buffer: &mut Buffer) -> Vec<LaneResponse> {
        while let Some(command) = buffer.command() {
            buffer.handle_log_response(self.execute(command)).unwrap();
        }
        buffer.take_responses().into_iter().map(|(_, response)| response).collect()
    }

    /// Submits a request, runs the buffer, and returns the request's response.
    fn request(&mut self, buffer: &mut Buffer, request: LaneRequest) -> LaneResponse {
        buffer.submit(0, request);
        self.run_until_idle(buffer).pop().unwrap()
    }

    fn items_per_frame(&self) -> Vec<usize> {
        self.frames.iter().map(|frame| Frame::decode(frame).unwrap().items.len()).collect()
    }
}

fn buffer(writer_id: u128) -> Buffer {
    Buffer::new(Uuid::from_u128(writer_id), limits())
}

/// Submits a whole transaction: its begin, one chunk for each payload, and its prepare.
fn submit_txn(buffer: &mut Buffer, txn_id: TxnId, payloads: &[&'static str]) {
    buffer.submit(0, LaneRequest::Begin(txn_id, EPOCH));
    let mut chunks = Chunks::new(txn_id, EPOCH, limits());
    for payload in payloads {
        chunks.push(Message::new(*payload)).unwrap();
        buffer.submit(0, LaneRequest::Data(chunks.take().unwrap()));
    }
    submit_prepare(buffer, txn_id, &chunks);
}

fn submit_prepare(buffer: &mut Buffer, txn_id: TxnId, chunks: &Chunks) {
    let request = LaneRequest::Prepare { txn_id, epoch: EPOCH, chunks: chunks.chunks(), messages: chunks.messages() };
    buffer.submit(0, request);
}

/// Returns the location of the prepare record, which a commit needs. The last response must be a successful prepare's.
fn staged_at(responses: &[LaneResponse]) -> StagedAt {
    match responses.last() {
        Some(LaneResponse::Prepared(Some(staged))) => *staged,
        other => panic!("expected a prepared transaction, but got {other:?}"),
    }
}

#[test]
fn queued_requests_are_batched_into_one_frame() {
    let mut log = Log::default();
    let mut buffer = buffer(1);
    for number in 1..=3 {
        submit_txn(&mut buffer, id(number), &["x", "y"]);
    }
    let responses = log.run_until_idle(&mut buffer);
    // Each transaction has three items (two chunks and a prepare record) and four requests (those and its begin).
    assert_eq!((log.items_per_frame(), responses.len()), (vec![9], 12));
    let staged = responses.into_iter().filter_map(|response| match response {
        LaneResponse::Prepared(Some(staged)) => Some(staged),
        _ => None,
    });
    // Commit all three. Their markers must share a second frame.
    for (staged, number) in staged.zip(1..) {
        buffer.submit(0, LaneRequest::Commit(id(number), staged));
    }
    assert_eq!(
        log.run_until_idle(&mut buffer),
        [LaneResponse::CommittedNow, LaneResponse::CommittedNow, LaneResponse::CommittedNow]
    );
    assert_eq!(log.items_per_frame(), [9, 3]);
}

#[test]
fn transaction_without_messages_writes_nothing() {
    let mut log = Log::default();
    let mut buffer = buffer(1);
    submit_txn(&mut buffer, id(1), &[]);
    // The begin succeeds, and the prepare returns no location.
    assert_eq!(log.run_until_idle(&mut buffer), [LaneResponse::Done, LaneResponse::Prepared(None)]);
    assert!(log.frames.is_empty());
}

#[test]
fn frame_with_a_lost_response_is_appended_exactly_once() {
    for was_appended in [true, false] {
        let mut log = Log::default();
        let mut buffer = buffer(1);
        // This first request loads the lane, so that the buffer's next command is the append.
        log.request(&mut buffer, LaneRequest::Fence(EPOCH));
        let batch = Batch::cut([Message::new("x")], &limits()).unwrap().pop().unwrap();
        buffer.submit(0, LaneRequest::Plain(batch));
        // The append of a message without a transaction (`Plain`) reaches the log or not, but gets no response.
        let sent = buffer.command().unwrap();
        if was_appended {
            log.execute(sent.clone());
        }
        buffer.handle_log_response(LogResponse::Unknown).unwrap();
        // The buffer must read the lane's last frame to find out. It resends the same frame only if that is missing.
        assert_eq!(buffer.command(), Some(Command::Refresh));
        buffer.handle_log_response(log.execute(Command::Refresh)).unwrap();
        if !was_appended {
            assert_eq!(buffer.command(), Some(sent.clone()));
            buffer.handle_log_response(log.execute(sent)).unwrap();
        }
        // In both cases the log has two frames of one item: the fence, and the message.
        assert_eq!((log.run_until_idle(&mut buffer), log.items_per_frame()), (vec![LaneResponse::Done], vec![1, 1]));
    }
}

#[test]
fn commit_distinguishes_prepared_committed_aborted_and_lost_transactions() {
    let mut log = Log::default();
    let mut writer = buffer(1);
    submit_txn(&mut writer, id(1), &["x"]);
    // Transaction 1 will be committed, and 2 aborted. Transaction 3 is never written.
    let committed = staged_at(&log.run_until_idle(&mut writer));
    submit_txn(&mut writer, id(2), &["y"]);
    let aborted = staged_at(&log.run_until_idle(&mut writer));
    // A commit of transaction 1 that names the location of transaction 2 must be rejected.
    assert_eq!(
        log.request(&mut writer, LaneRequest::Commit(id(1), aborted)),
        LaneResponse::Rejected(Rejection::StagedElsewhere)
    );
    assert_eq!(log.request(&mut writer, LaneRequest::Commit(id(1), committed)), LaneResponse::CommittedNow);
    assert_eq!(log.request(&mut writer, LaneRequest::Abort(id(2))), LaneResponse::Done);
    // A new buffer must recover each outcome from the log. `number` is that buffer's writer id. The first new buffer
    // replays the whole lane, and so sees both markers. Its last request appends a *snapshot* of the lane's state. The
    // second buffer starts from that snapshot, which holds no outcomes, so it has to search the log for the markers.
    for number in 2..=3 {
        let mut other = buffer(number);
        assert_eq!(log.request(&mut other, LaneRequest::Commit(id(1), committed)), LaneResponse::CommittedBefore);
        assert_eq!(
            log.request(&mut other, LaneRequest::Commit(id(2), aborted)),
            LaneResponse::Rejected(Rejection::Aborted)
        );
        // Transaction 3 is not in the log, so its commit must report a loss. But the buffer might have read a lagging
        // replica. It therefore first appends a snapshot, which succeeds only if it has seen the lane's last frame.
        let frames = log.frames.len();
        assert_eq!(
            log.request(&mut other, LaneRequest::Commit(id(3), committed)),
            LaneResponse::Rejected(Rejection::Lost)
        );
        assert_eq!(log.frames.len(), frames + 1, "the buffer must append a frame before it reports a loss");
    }
}

#[test]
fn abort_before_the_first_chunk_rejects_that_chunk() {
    let mut log = Log::default();
    let mut writer = buffer(1);
    let mut other = buffer(2);
    // One process begins the transaction, and another aborts it before it has any messages.
    assert_eq!(log.request(&mut writer, LaneRequest::Begin(id(1), EPOCH)), LaneResponse::Done);
    assert_eq!(log.request(&mut other, LaneRequest::Abort(id(1))), LaneResponse::Done);
    let mut chunks = Chunks::new(id(1), EPOCH, limits());
    chunks.push(Message::new("x")).unwrap();
    assert_eq!(
        log.request(&mut writer, LaneRequest::Data(chunks.take().unwrap())),
        LaneResponse::Rejected(Rejection::Closed)
    );
    // The late chunk has not made the transaction ongoing: the list of ongoing transactions is empty.
    assert_eq!(log.request(&mut writer, LaneRequest::List), LaneResponse::Staged(Vec::new()));
}

#[test]
fn fenced_owner_cannot_write_but_can_still_commit() {
    let mut log = Log::default();
    let mut writer = buffer(1);
    let mut new_owner = buffer(2);
    submit_txn(&mut writer, id(1), &["x"]);
    let staged = staged_at(&log.run_until_idle(&mut writer));
    // A newer process fences the writer's epoch 1. The writer's next chunk and prepare must be rejected.
    log.request(&mut new_owner, LaneRequest::Fence(Epoch::new(2)));
    submit_txn(&mut writer, id(2), &["y"]);
    let fenced = LaneResponse::Rejected(Rejection::Fenced(Epoch::new(2)));
    // The begin succeeds, because it writes nothing and the writer has not seen the fence yet.
    assert_eq!(log.run_until_idle(&mut writer), [LaneResponse::Done, fenced.clone(), fenced]);
    // A commit only applies the coordinator's decision, so the fence does not stop it.
    assert_eq!(log.request(&mut writer, LaneRequest::Commit(id(1), staged)), LaneResponse::CommittedNow);
}

#[test]
fn fence_after_a_reset_is_stored() {
    let fenced = LaneResponse::Rejected(Rejection::Fenced(Epoch::new(3)));
    let mut log = Log::default();
    let mut writer = buffer(1);
    // The reset and the requests that follow it are queued together.
    log.request(&mut writer, LaneRequest::Fence(Epoch::new(10)));
    writer.submit(0, LaneRequest::ResetFence);
    writer.submit(0, LaneRequest::Fence(Epoch::new(3)));
    writer.submit(0, LaneRequest::CheckFence(Epoch::new(3)));
    writer.submit(0, LaneRequest::Begin(id(1), Epoch::new(3)));
    assert_eq!(log.run_until_idle(&mut writer), vec![LaneResponse::Done; 4]);
    assert_eq!(log.request(&mut buffer(2), LaneRequest::CheckFence(Epoch::new(2))), fenced);
    // Another process resets the fence, which the writer has not seen.
    assert_eq!(log.request(&mut buffer(3), LaneRequest::ResetFence), LaneResponse::Done);
    assert_eq!(log.request(&mut writer, LaneRequest::Fence(Epoch::new(3))), LaneResponse::Done);
    assert_eq!(log.request(&mut buffer(4), LaneRequest::CheckFence(Epoch::new(2))), fenced);
}

#[test]
fn frames_of_a_transaction_are_limited_to_what_its_prepare_record_can_list() {
    let mut log = Log::default();
    let mut writer = Buffer::new(Uuid::from_u128(1), Limits { max_item_bytes: 200, ..limits() });
    log.request(&mut writer, LaneRequest::Begin(id(1), EPOCH));
    let mut chunks = Chunks::new(id(1), EPOCH, limits());
    let rejection = (0..200).find_map(|_| {
        chunks.push(Message::new("x")).unwrap();
        let response = log.request(&mut writer, LaneRequest::Data(chunks.take().unwrap()));
        (response != LaneResponse::Done).then_some(response)
    });
    assert_eq!(rejection, Some(LaneResponse::Rejected(Rejection::TooManyFrames)));
    // Each frame takes one byte of the record, of which 84 bytes are reserved.
    assert_eq!(log.frames.len(), 117);
}

#[test]
fn ongoing_transactions_are_limited_and_fit_in_one_snapshot() {
    let mut log = Log::default();
    let mut writer = buffer(1);
    let max_ongoing = limits().max_ongoing as u64;
    // A transaction is ongoing until it has a marker. Prepare as many as the limit allows. The next begin must fail.
    for number in 1..=max_ongoing {
        submit_txn(&mut writer, id(number), &["x"]);
    }
    assert!(log.run_until_idle(&mut writer).iter().all(|response| !matches!(response, LaneResponse::Rejected(_))));
    assert_eq!(
        log.request(&mut writer, LaneRequest::Begin(id(max_ongoing + 1), EPOCH)),
        LaneResponse::Rejected(Rejection::Full(10_000))
    );
    // A snapshot, one item that stores the lane's state, is due every 10,000 items. The abort's frame therefore begins
    // with one, which must hold all transactions that were ongoing before the abort.
    log.request(&mut writer, LaneRequest::Abort(id(1)));
    let frames: Vec<_> = log.frames.iter().map(|frame| Frame::decode(frame).unwrap()).collect();
    let snapshot = frames.iter().rev().find_map(Frame::leading_snapshot).unwrap();
    assert_eq!(snapshot.ongoing().len(), 10_000);
    // The abort has made room for one transaction. A new buffer lists all but the aborted one as ongoing.
    assert_eq!(log.request(&mut writer, LaneRequest::Begin(id(max_ongoing + 1), EPOCH)), LaneResponse::Done);
    let mut other = buffer(2);
    let LaneResponse::Staged(ongoing) = log.request(&mut other, LaneRequest::List) else { panic!() };
    assert_eq!((ongoing.len(), ongoing[0]), (9_999, id(2)));
}

#[test]
fn buffer_detects_a_rolled_back_log() {
    let mut log = Log::default();
    let mut writer = buffer(1);
    // The fences only serve to append three frames. The log then loses the last two.
    for epoch in 1..=3 {
        log.request(&mut writer, LaneRequest::Fence(Epoch::new(epoch)));
    }
    log.frames.truncate(1);
    // The next append conflicts, so the buffer reads the log, and must notice that its frame 3 is gone.
    writer.submit(0, LaneRequest::Fence(Epoch::new(4)));
    let mut step = || {
        let command = writer.command()?;
        Some(writer.handle_log_response(log.execute(command)))
    };
    let error = std::iter::from_fn(&mut step).find_map(Result::err);
    let message = error.unwrap().to_string();
    assert!(message.starts_with("the frame read at 3 is missing"), "{message}");
}

/// Returns the payload and transaction of the reader's next messages, at most `max_messages` of them. The result is
/// empty if the reader has reached the end of the log or is blocked.
fn read(log: &Log, reader: &mut Reader, max_messages: usize) -> Vec<(String, Option<TxnId>)> {
    loop {
        match reader.next(max_messages).unwrap() {
            // The reader delivers messages.
            Next::Deliver(messages) => {
                let text = |payload: &Bytes| String::from_utf8(payload.to_vec()).unwrap();
                return messages.iter().map(|delivered| (text(&delivered.message.payload), delivered.txn_id)).collect();
            }
            // The reader needs consecutive frames, and `reader.read` feeds them to it. Position 1 is the log's start.
            Next::Read(from) => {
                let frames: Vec<_> = log.entries().filter(|(at, _)| *at >= from).collect();
                if frames.is_empty() {
                    return Vec::new();
                }
                let frames = frames.into_iter().map(|(at, frame)| (at, lane(), frame)).collect();
                reader.read(Position::new(1), frames).unwrap();
            }
            // The reader needs individual frames.
            Next::Get(positions) => {
                for at in positions {
                    let frame = log.entries().find(|(found, _)| *found == at).map(|(_, frame)| frame);
                    reader.supply_frame(at, frame, Position::new(1)).unwrap();
                }
            }
        }
    }
}

#[test]
fn commit_order_delivers_at_the_marker_and_resumes_within_a_transaction() {
    let mut log = Log::default();
    let mut writer = buffer(1);
    submit_txn(&mut writer, id(1), &["a", "b", "c"]);
    let first = staged_at(&log.run_until_idle(&mut writer));
    submit_txn(&mut writer, id(2), &["never"]);
    log.run_until_idle(&mut writer);
    let batch = Batch::cut([Message::new("plain")], &limits()).unwrap().pop().unwrap();
    log.request(&mut writer, LaneRequest::Plain(batch));
    log.request(&mut writer, LaneRequest::Commit(id(1), first));
    let of_first = |text: &str| (text.to_owned(), Some(id(1)));

    let mut reader = Reader::new(Order::Commit, Cursor::before(Position::new(1)));
    // A reader in *commit order* delivers a whole transaction at its marker. The four frames are transaction 1, the
    // undecided transaction 2, "plain" (which has no transaction), and transaction 1's commit marker. So "plain" comes
    // first. Here and below, a limit of 9 messages is more than any read returns.
    assert_eq!(read(&log, &mut reader, 9), [("plain".to_owned(), None)]);
    assert_eq!(read(&log, &mut reader, 2), [of_first("a"), of_first("b")]);
    // The cursor is at the marker, after two of its messages. A new reader resumes there.
    assert_eq!(reader.cursor(), Cursor { at: Position::new(4), item: 0, skip: 2 });
    let mut reader = Reader::new(Order::Commit, reader.cursor());
    assert_eq!(read(&log, &mut reader, 2), [of_first("c")]);
    assert_eq!(reader.cursor(), Cursor::before(Position::new(5)));
    assert_eq!(read(&log, &mut reader, 2), []);
}

#[test]
fn reader_fails_if_its_position_was_trimmed() {
    let mut reader = Reader::new(Order::Commit, Cursor::before(Position::new(4)));
    // `read` feeds the reader frames (none here), and its first argument is the start of the log. A start at the
    // reader's position is fine, but a later start means that unread frames were deleted.
    reader.read(Position::new(4), Vec::new()).unwrap();
    let at = Position::new(4);
    let first = Position::new(5);
    assert_eq!(reader.read(first, Vec::new()), Err(ReaderError::Trimmed { at, first }));
}

#[test]
fn commit_order_detects_a_missing_chunk() {
    let mut log = Log::default();
    let mut writer = buffer(1);
    submit_txn(&mut writer, id(1), &["a", "b"]);
    let staged = staged_at(&log.run_until_idle(&mut writer));
    log.request(&mut writer, LaneRequest::Commit(id(1), staged));
    // Frame 1 holds two chunks and the prepare record. Remove the second chunk.
    let mut frame = Frame::decode(&log.frames[0]).unwrap();
    assert!(matches!(frame.items.remove(1), Item::Data(_)));
    // Insert an item that readers ignore, so that the prepare record keeps the index that the commit marker points to.
    frame.items.insert(0, Item::Unregister);
    let mut reader = Reader::new(Order::Commit, Cursor::before(Position::new(1)));
    let frames = [frame.encode(), log.frames[1].clone()];
    let frames = frames.into_iter().zip(1..).map(|(frame, at)| (Position::new(at), lane(), frame)).collect();
    reader.read(Position::new(1), frames).unwrap();
    let expected = format!("the frame at 1 is damaged: {} has 1 messages, and was prepared with 2", id(1));
    assert_eq!(reader.next(9).unwrap_err().to_string(), expected);
}

/// Submits one chunk with these payloads, for a transaction that was begun.
fn submit_chunk(buffer: &mut Buffer, chunks: &mut Chunks, payloads: &[&'static str]) {
    for payload in payloads {
        chunks.push(Message::new(*payload)).unwrap();
    }
    buffer.submit(0, LaneRequest::Data(chunks.take().unwrap()));
}

fn prepare(log: &mut Log, buffer: &mut Buffer, txn_id: TxnId, chunks: &Chunks) -> StagedAt {
    submit_prepare(buffer, txn_id, chunks);
    staged_at(&log.run_until_idle(buffer))
}

/// Returns the payloads of all messages that the reader can deliver.
fn read_all(log: &Log, reader: &mut Reader) -> Vec<String> {
    let mut payloads = Vec::new();
    loop {
        let more = read(log, reader, 9);
        if more.is_empty() {
            return payloads;
        }
        payloads.extend(more.into_iter().map(|(text, _)| text));
    }
}

#[test]
fn log_order_delivers_up_to_the_first_ongoing_transaction() {
    let mut log = Log::default();
    let mut writer = buffer(1);
    // A reader in *log order* (`Order::Position`) delivers each message at its own position. Write these messages: a 1,
    // a 2, a 3, b 1, a 4, plain, b 2, never, last. Transaction 1 has the "a" messages, 2 has the "b" messages, 3 has
    // "never" and 4 has "last". All four are prepared.
    let [mut first, mut second] = [id(1), id(2)].map(|txn_id| Chunks::new(txn_id, EPOCH, limits()));
    writer.submit(0, LaneRequest::Begin(id(1), EPOCH));
    writer.submit(0, LaneRequest::Begin(id(2), EPOCH));
    submit_chunk(&mut writer, &mut first, &["a 1", "a 2", "a 3"]);
    submit_chunk(&mut writer, &mut second, &["b 1"]);
    log.run_until_idle(&mut writer);
    submit_chunk(&mut writer, &mut first, &["a 4"]);
    let first = prepare(&mut log, &mut writer, id(1), &first);
    let batch = Batch::cut([Message::new("plain")], &limits()).unwrap().pop().unwrap();
    log.request(&mut writer, LaneRequest::Plain(batch));
    submit_chunk(&mut writer, &mut second, &["b 2"]);
    let second = prepare(&mut log, &mut writer, id(2), &second);
    submit_txn(&mut writer, id(3), &["never"]);
    log.run_until_idle(&mut writer);
    submit_txn(&mut writer, id(4), &["last"]);
    let last = staged_at(&log.run_until_idle(&mut writer));

    let start = Cursor::before(Position::new(1));
    let mut reader = Reader::new(Order::Position, start);
    // Commit transactions 2 and 4. Their messages come after "a 1", whose outcome is still unknown.
    log.request(&mut writer, LaneRequest::Commit(id(2), second));
    log.request(&mut writer, LaneRequest::Commit(id(4), last));
    assert_eq!(read_all(&log, &mut reader), [""; 0], "the ongoing first transaction must block the reader");
    // The reader has not moved. `has_delivered_until` is true up to the log's end, because the reader has searched that
    // far for transaction 1's marker. It is false beyond the end, where the marker may yet appear.
    let end = Position::new(log.frames.len() as u64 + 1);
    assert_eq!(
        (reader.cursor(), reader.has_delivered_until(end), reader.has_delivered_until(end.next())),
        (start, true, false)
    );
    assert_eq!(reader.waits_for(), Some((lane().name(), id(1))));

    log.request(&mut writer, LaneRequest::Commit(id(1), first));
    // Transaction 1's commit unblocks the reader. A new reader resumes within a chunk, and stops at transaction 3.
    assert_eq!(read(&log, &mut reader, 2), [("a 1".to_owned(), Some(id(1))), ("a 2".to_owned(), Some(id(1)))]);
    assert_eq!(reader.cursor(), Cursor { skip: 2, ..start });
    let mut reader = Reader::new(Order::Position, reader.cursor());
    assert_eq!(read_all(&log, &mut reader), ["a 3", "b 1", "a 4", "plain", "b 2"]);

    // The abort lets the reader skip "never" and reach transaction 4.
    log.request(&mut writer, LaneRequest::Abort(id(3)));
    assert_eq!(read_all(&log, &mut reader), ["last"]);
    assert_eq!(reader.waits_for(), None);
    let all_committed = ["a 1", "a 2", "a 3", "b 1", "a 4", "plain", "b 2", "last"];
    // The reader reads ahead to find markers, and caches those markers and frames. The result must be the same with
    // large caches and with minimal ones.
    for (max_markers, max_bytes) in [(100, 1 << 20), (1, 0)] {
        let mut reader = Reader::new(Order::Position, start).read_ahead_limits(max_markers, max_bytes);
        assert_eq!(read_all(&log, &mut reader), all_committed);
        assert!(reader.has_delivered_until(Position::new(log.frames.len() as u64 + 1)));
    }
}

#[test]
fn log_order_reads_frames_again_beyond_the_read_ahead_limit() {
    let mut log = Log::default();
    let mut writer = buffer(1);
    submit_txn(&mut writer, id(1), &["a"]);
    let staged = staged_at(&log.run_until_idle(&mut writer));
    let batch = Batch::cut([Message::new("plain")], &limits()).unwrap().pop().unwrap();
    log.request(&mut writer, LaneRequest::Plain(batch));
    log.request(&mut writer, LaneRequest::Commit(id(1), staged));
    // The log is: 1 the transaction, 2 "plain", and 3 the commit marker. The reader must read ahead to frame 3 before
    // it can deliver frame 1. It queues the frames on the way only while it holds fewer bytes than its limit, and must
    // read the others again.
    //
    // Each read returns one frame, and `expected` lists the positions that the reader requests. If the limit is the
    // size of frame 1, that frame fills the queue, so 2 and 3 are read again. With one more byte, 2 is queued too, and
    // only 3 is read again. The reader then polls the end of the log at 4.
    for (extra_bytes, expected) in [(0, [1, 2, 3, 2, 3, 4]), (1, [1, 2, 3, 3, 4, 4])] {
        let start = Cursor::before(Position::new(1));
        let mut reader = Reader::new(Order::Position, start).read_ahead_limits(9, log.frames[0].len() + extra_bytes);
        let mut read_positions = Vec::new();
        while read_positions.len() < expected.len() {
            let Next::Read(from) = reader.next(9).unwrap() else { continue };
            read_positions.push(from.as_u64());
            let frame = log.entries().find(|(at, _)| *at == from);
            let frames = frame.map(|(at, frame)| (at, lane(), frame)).into_iter().collect();
            reader.read(Position::new(1), frames).unwrap();
        }
        assert_eq!(read_positions, expected);
    }
}

#[test]
fn log_order_detects_a_missing_chunk() {
    let mut log = Log::default();
    let mut writer = buffer(1);
    let mut chunks = Chunks::new(id(1), EPOCH, limits());
    writer.submit(0, LaneRequest::Begin(id(1), EPOCH));
    submit_chunk(&mut writer, &mut chunks, &["a"]);
    log.run_until_idle(&mut writer);
    submit_chunk(&mut writer, &mut chunks, &["b"]);
    let staged = prepare(&mut log, &mut writer, id(1), &chunks);
    log.request(&mut writer, LaneRequest::Commit(id(1), staged));
    let missing = format!("part 0 of {} is missing: there is part 1", id(1));
    let too_few = format!("{} has 1 parts, and was prepared with 2", id(1));
    // Replace the first or the second chunk with an item that readers ignore. The errors call a chunk a part.
    for (damaged_index, reason) in [(0, missing), (1, too_few)] {
        let mut frames = log.frames.clone();
        let mut frame = Frame::decode(&frames[damaged_index]).unwrap();
        assert!(matches!(std::mem::replace(&mut frame.items[0], Item::Unregister), Item::Data(_)));
        frames[damaged_index] = frame.encode();
        let mut reader = Reader::new(Order::Position, Cursor::before(Position::new(1)));
        let frames = frames.into_iter().zip(1..).map(|(frame, at)| (Position::new(at), lane(), frame)).collect();
        reader.read(Position::new(1), frames).unwrap();
        let error = std::iter::from_fn(|| Some(reader.next(9))).find_map(Result::err).unwrap();
        assert_eq!(error.to_string(), format!("the frame at 2 is damaged: {reason}"));
    }
}
