//! The rules of a lane and of reading, one by one, on a log in memory.
#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test harness: a failure here is a failed test"
)]

use bytes::Bytes;
use ratified_protocol::{Epoch, TxnId};
use ratified_topic::{
    Batch, Buffer, Chunks, Command, Cursor, Frame, LaneName, LaneRequest, LaneResponse, Limits, LogResponse, Message,
    Next, Order, Position, Reader, ReaderError, Rejection, StagedAt, frame::Item,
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

/// One lane, with positions from 1.
#[derive(Default)]
struct Log(Vec<Bytes>);

impl Log {
    fn positions(&self) -> impl Iterator<Item = (Position, Bytes)> {
        self.0.iter().zip(1..).map(|(frame, at)| (Position::new(at), frame.clone()))
    }

    fn answer(&mut self, command: Command) -> LogResponse {
        let next = Position::new(self.0.len() as u64 + 1);
        match command {
            Command::Look => LogResponse::Looked { first: Position::new(1), next, last: self.positions().last() },
            Command::Read(from) => LogResponse::Read(self.positions().filter(|(at, _)| *at >= from).collect()),
            Command::Append { after, frame } if after == self.positions().last().map(|(at, _)| at) => {
                self.0.push(frame);
                LogResponse::Appended(next)
            }
            Command::Append { .. } => LogResponse::Conflict,
        }
    }

    /// Until nobody waits.
    fn settle(&mut self, buffer: &mut Buffer) -> Vec<LaneResponse> {
        while let Some(command) = buffer.command() {
            buffer.handle_log_response(self.answer(command)).unwrap();
        }
        buffer.take_responses().into_iter().map(|(_, settled)| settled).collect()
    }

    fn ask(&mut self, buffer: &mut Buffer, intent: LaneRequest) -> LaneResponse {
        buffer.submit(0, intent);
        self.settle(buffer).pop().unwrap()
    }

    fn items(&self) -> Vec<usize> {
        self.0.iter().map(|frame| Frame::decode(frame).unwrap().items.len()).collect()
    }
}

fn buffer(number: u128) -> Buffer {
    Buffer::new(Uuid::from_u128(number), limits())
}

/// Begins a transaction and asks for its messages and their end.
fn write(buffer: &mut Buffer, txn_id: TxnId, payloads: &[&'static str]) {
    buffer.submit(0, LaneRequest::Begin(txn_id, EPOCH));
    let mut chunks = Chunks::new(txn_id, EPOCH, limits());
    for payload in payloads {
        chunks.push(Message::new(*payload)).unwrap();
        buffer.submit(0, LaneRequest::Data(chunks.take().unwrap()));
    }
    let (chunks, messages) = (chunks.chunks(), chunks.messages());
    buffer.submit(0, LaneRequest::Prepare { txn_id, epoch: EPOCH, chunks, messages });
}

fn staged(settled: &[LaneResponse]) -> StagedAt {
    match settled.last() {
        Some(LaneResponse::Prepared(Some(staged))) => *staged,
        other => panic!("{other:?}"),
    }
}

#[test]
fn all_who_wait_share_one_frame() {
    let (mut log, mut buffer) = (Log::default(), buffer(1));
    (1..=3).for_each(|number| write(&mut buffer, id(number), &["x", "y"]));
    let settled = log.settle(&mut buffer);
    assert_eq!((log.items(), settled.len()), (vec![9], 12));
    let staged = settled.into_iter().filter_map(|settled| match settled {
        LaneResponse::Prepared(Some(staged)) => Some(staged),
        _ => None,
    });
    for (staged, number) in staged.zip(1..) {
        buffer.submit(0, LaneRequest::Commit(id(number), staged));
    }
    assert_eq!(
        log.settle(&mut buffer),
        [LaneResponse::CommittedNow, LaneResponse::CommittedNow, LaneResponse::CommittedNow]
    );
    assert_eq!(log.items(), [9, 3]);
}

#[test]
fn a_transaction_without_messages_leaves_no_trace() {
    let (mut log, mut buffer) = (Log::default(), buffer(1));
    write(&mut buffer, id(1), &[]);
    assert_eq!(log.settle(&mut buffer), [LaneResponse::Done, LaneResponse::Prepared(None)]);
    assert!(log.0.is_empty());
}

#[test]
fn a_frame_without_an_answer_is_sent_again_as_it_is_and_lands_once() {
    for has_landed in [true, false] {
        let (mut log, mut buffer) = (Log::default(), buffer(1));
        log.ask(&mut buffer, LaneRequest::Fence(EPOCH));
        let batch = Batch::cut([Message::new("x")], &limits()).unwrap().pop().unwrap();
        buffer.submit(0, LaneRequest::Plain(batch));
        let sent = buffer.command().unwrap();
        if has_landed {
            log.answer(sent.clone());
        }
        buffer.handle_log_response(LogResponse::Unknown).unwrap();
        assert_eq!(buffer.command(), Some(Command::Look));
        buffer.handle_log_response(log.answer(Command::Look)).unwrap();
        if !has_landed {
            assert_eq!(buffer.command(), Some(sent.clone()));
            buffer.handle_log_response(log.answer(sent)).unwrap();
        }
        assert_eq!((log.settle(&mut buffer), log.items()), (vec![LaneResponse::Done], vec![1, 1]));
    }
}

#[test]
fn a_commit_is_told_apart_by_what_the_lane_says() {
    let (mut log, mut ours) = (Log::default(), buffer(1));
    write(&mut ours, id(1), &["x"]);
    let committed = staged(&log.settle(&mut ours));
    write(&mut ours, id(2), &["y"]);
    let aborted = staged(&log.settle(&mut ours));
    assert_eq!(
        log.ask(&mut ours, LaneRequest::Commit(id(1), aborted)),
        LaneResponse::Refused(Rejection::StagedElsewhere)
    );
    assert_eq!(log.ask(&mut ours, LaneRequest::Commit(id(1), committed)), LaneResponse::CommittedNow);
    assert_eq!(log.ask(&mut ours, LaneRequest::Abort(id(2))), LaneResponse::Done);
    // Neither of these who look at the lane later remembers anything.
    for number in 2..=3 {
        let mut other = buffer(number);
        assert_eq!(log.ask(&mut other, LaneRequest::Commit(id(1), committed)), LaneResponse::CommittedBefore);
        assert_eq!(log.ask(&mut other, LaneRequest::Commit(id(2), aborted)), LaneResponse::Refused(Rejection::Aborted));
        let frames = log.0.len();
        assert_eq!(log.ask(&mut other, LaneRequest::Commit(id(3), committed)), LaneResponse::Refused(Rejection::Lost));
        assert_eq!(log.0.len(), frames + 1, "absence is believed behind a frame of one's own");
    }
}

#[test]
fn an_abort_forestalls_what_was_not_written_yet() {
    let (mut log, mut ours, mut other) = (Log::default(), buffer(1), buffer(2));
    assert_eq!(log.ask(&mut ours, LaneRequest::Begin(id(1), EPOCH)), LaneResponse::Done);
    assert_eq!(log.ask(&mut other, LaneRequest::Abort(id(1))), LaneResponse::Done);
    let mut chunks = Chunks::new(id(1), EPOCH, limits());
    chunks.push(Message::new("x")).unwrap();
    assert_eq!(log.ask(&mut ours, LaneRequest::Data(chunks.take().unwrap())), LaneResponse::Refused(Rejection::Closed));
    assert_eq!(log.ask(&mut ours, LaneRequest::List), LaneResponse::Staged(Vec::new()));
}

#[test]
fn an_older_owner_writes_no_more_and_its_outcomes_still_count() {
    let (mut log, mut ours, mut newer) = (Log::default(), buffer(1), buffer(2));
    write(&mut ours, id(1), &["x"]);
    let staged = staged(&log.settle(&mut ours));
    log.ask(&mut newer, LaneRequest::Fence(Epoch::new(2)));
    write(&mut ours, id(2), &["y"]);
    let fenced = LaneResponse::Refused(Rejection::Fenced(Epoch::new(2)));
    assert_eq!(log.settle(&mut ours), [LaneResponse::Done, fenced.clone(), fenced]);
    assert_eq!(log.ask(&mut ours, LaneRequest::Commit(id(1), staged)), LaneResponse::CommittedNow);
}

#[test]
fn transactions_without_outcome_are_taken_up_to_their_bound() {
    let (mut log, mut ours) = (Log::default(), buffer(1));
    let most = limits().max_ongoing as u64;
    (1..=most).for_each(|number| write(&mut ours, id(number), &["x"]));
    assert!(log.settle(&mut ours).iter().all(|settled| !matches!(settled, LaneResponse::Refused(_))));
    assert_eq!(
        log.ask(&mut ours, LaneRequest::Begin(id(most + 1), EPOCH)),
        LaneResponse::Refused(Rejection::Full(10_000))
    );
    // All of them fit a checkpoint, which is due by now.
    log.ask(&mut ours, LaneRequest::Abort(id(1)));
    let frames: Vec<_> = log.0.iter().map(|frame| Frame::decode(frame).unwrap()).collect();
    let checkpoint = frames.iter().rev().find_map(Frame::leading_snapshot).unwrap();
    assert_eq!(checkpoint.ongoing().len(), 10_000);
    assert_eq!(log.ask(&mut ours, LaneRequest::Begin(id(most + 1), EPOCH)), LaneResponse::Done);
    let mut other = buffer(2);
    let LaneResponse::Staged(staged) = log.ask(&mut other, LaneRequest::List) else { panic!() };
    assert_eq!((staged.len(), staged[0]), (9_999, id(2)));
}

#[test]
fn a_log_that_was_put_back_is_refused() {
    let (mut log, mut ours) = (Log::default(), buffer(1));
    (1..=3).for_each(|epoch| drop(log.ask(&mut ours, LaneRequest::Fence(Epoch::new(epoch)))));
    log.0.truncate(1);
    ours.submit(0, LaneRequest::Fence(Epoch::new(4)));
    let mut step = || {
        let command = ours.command()?;
        Some(ours.handle_log_response(log.answer(command)))
    };
    let refused = std::iter::from_fn(&mut step).find_map(Result::err);
    let told = refused.unwrap().to_string();
    assert!(told.starts_with("the frame read at 3 is missing"), "{told}");
}

/// What a reader tells from here on, so many at once, and where it is then.
fn read(log: &Log, reader: &mut Reader, most: usize) -> Vec<(String, Option<TxnId>)> {
    loop {
        match reader.next(most).unwrap() {
            Next::Tell(told) => {
                let text = |payload: &Bytes| String::from_utf8(payload.to_vec()).unwrap();
                return told.iter().map(|told| (text(&told.message.payload), told.txn_id)).collect();
            }
            Next::Read(from) => {
                let frames: Vec<_> = log.positions().filter(|(at, _)| *at >= from).collect();
                if frames.is_empty() {
                    return Vec::new();
                }
                let frames = frames.into_iter().map(|(at, frame)| (at, lane(), frame)).collect();
                reader.read(Position::new(1), frames).unwrap();
            }
            Next::Get(wanted) => {
                for at in wanted {
                    let frame = log.positions().find(|(found, _)| *found == at).map(|(_, frame)| frame);
                    reader.supply_frame(at, frame, Position::new(1)).unwrap();
                }
            }
        }
    }
}

#[test]
fn a_transaction_is_told_at_its_outcome_and_from_the_middle_after_a_restart() {
    let (mut log, mut ours) = (Log::default(), buffer(1));
    write(&mut ours, id(1), &["a", "b", "c"]);
    let first = staged(&log.settle(&mut ours));
    write(&mut ours, id(2), &["never"]);
    log.settle(&mut ours);
    let batch = Batch::cut([Message::new("plain")], &limits()).unwrap().pop().unwrap();
    log.ask(&mut ours, LaneRequest::Plain(batch));
    log.ask(&mut ours, LaneRequest::Commit(id(1), first));
    let of_first = |text: &str| (text.to_owned(), Some(id(1)));

    let mut reader = Reader::new(Order::Commit, Cursor::before(Position::new(1)));
    assert_eq!(read(&log, &mut reader, 9), [("plain".to_owned(), None)]);
    assert_eq!(read(&log, &mut reader, 2), [of_first("a"), of_first("b")]);
    assert_eq!(reader.cursor(), Cursor { at: Position::new(4), item: 0, skip: 2 });
    let mut reader = Reader::new(Order::Commit, reader.cursor());
    assert_eq!(read(&log, &mut reader, 2), [of_first("c")]);
    assert_eq!(reader.cursor(), Cursor::before(Position::new(5)));
    assert_eq!(read(&log, &mut reader, 2), []);
}

#[test]
fn a_reader_behind_a_trim_says_so() {
    let mut reader = Reader::new(Order::Commit, Cursor::before(Position::new(4)));
    reader.read(Position::new(4), Vec::new()).unwrap();
    let (at, first) = (Position::new(4), Position::new(5));
    assert_eq!(reader.read(first, Vec::new()), Err(ReaderError::Trimmed { at, first }));
}

#[test]
fn a_transaction_that_is_not_whole_is_not_told() {
    let (mut log, mut ours) = (Log::default(), buffer(1));
    write(&mut ours, id(1), &["a", "b"]);
    let staged = staged(&log.settle(&mut ours));
    log.ask(&mut ours, LaneRequest::Commit(id(1), staged));
    let mut frame = Frame::decode(&log.0[0]).unwrap();
    assert!(matches!(frame.items.remove(1), Item::Data(_)));
    // The list has moved up, and the outcome names its place.
    frame.items.insert(0, Item::Gone);
    let mut reader = Reader::new(Order::Commit, Cursor::before(Position::new(1)));
    let frames = [frame.encode(), log.0[1].clone()];
    let frames = frames.into_iter().zip(1..).map(|(frame, at)| (Position::new(at), lane(), frame)).collect();
    reader.read(Position::new(1), frames).unwrap();
    let told = format!("the frame at 1 is damaged: {} has 1 messages, and was prepared with 2", id(1));
    assert_eq!(reader.next(9).unwrap_err().to_string(), told);
}

/// One part of a transaction that was begun.
fn part(buffer: &mut Buffer, chunks: &mut Chunks, payloads: &[&'static str]) {
    payloads.iter().for_each(|payload| drop(chunks.push(Message::new(*payload)).unwrap()));
    buffer.submit(0, LaneRequest::Data(chunks.take().unwrap()));
}

fn prepare(log: &mut Log, buffer: &mut Buffer, txn_id: TxnId, chunks: &Chunks) -> StagedAt {
    let (chunks, messages) = (chunks.chunks(), chunks.messages());
    buffer.submit(0, LaneRequest::Prepare { txn_id, epoch: EPOCH, chunks, messages });
    staged(&log.settle(buffer))
}

/// Everything that is told now.
fn read_all(log: &Log, reader: &mut Reader) -> Vec<String> {
    let mut told = Vec::new();
    loop {
        let more = read(log, reader, 9);
        if more.is_empty() {
            return told;
        }
        told.extend(more.into_iter().map(|(text, _)| text));
    }
}

#[test]
fn by_position_messages_are_told_where_they_stand_up_to_the_first_without_outcome() {
    let (mut log, mut ours) = (Log::default(), buffer(1));
    let [mut first, mut second] = [id(1), id(2)].map(|txn_id| Chunks::new(txn_id, EPOCH, limits()));
    ours.submit(0, LaneRequest::Begin(id(1), EPOCH));
    ours.submit(0, LaneRequest::Begin(id(2), EPOCH));
    part(&mut ours, &mut first, &["a 1", "a 2", "a 3"]);
    part(&mut ours, &mut second, &["b 1"]);
    log.settle(&mut ours);
    part(&mut ours, &mut first, &["a 4"]);
    let first = prepare(&mut log, &mut ours, id(1), &first);
    let batch = Batch::cut([Message::new("plain")], &limits()).unwrap().pop().unwrap();
    log.ask(&mut ours, LaneRequest::Plain(batch));
    part(&mut ours, &mut second, &["b 2"]);
    let second = prepare(&mut log, &mut ours, id(2), &second);
    write(&mut ours, id(3), &["never"]);
    log.settle(&mut ours);
    write(&mut ours, id(4), &["last"]);
    let last = staged(&log.settle(&mut ours));

    let begin = Cursor::before(Position::new(1));
    let mut reader = Reader::new(Order::Position, begin);
    log.ask(&mut ours, LaneRequest::Commit(id(2), second));
    log.ask(&mut ours, LaneRequest::Commit(id(4), last));
    assert_eq!(read_all(&log, &mut reader), [""; 0], "the first has no outcome");
    let end = Position::new(log.0.len() as u64 + 1);
    assert_eq!(
        (reader.cursor(), reader.has_delivered_until(end), reader.has_delivered_until(end.next())),
        (begin, true, false)
    );
    assert_eq!(reader.waits_for(), Some((lane().name(), id(1))));

    log.ask(&mut ours, LaneRequest::Commit(id(1), first));
    assert_eq!(read(&log, &mut reader, 2), [("a 1".to_owned(), Some(id(1))), ("a 2".to_owned(), Some(id(1)))]);
    assert_eq!(reader.cursor(), Cursor { skip: 2, ..begin });
    let mut reader = Reader::new(Order::Position, reader.cursor());
    assert_eq!(read_all(&log, &mut reader), ["a 3", "b 1", "a 4", "plain", "b 2"]);

    log.ask(&mut ours, LaneRequest::Abort(id(3)));
    assert_eq!(read_all(&log, &mut reader), ["last"]);
    assert_eq!(reader.waits_for(), None);
    let whole = ["a 1", "a 2", "a 3", "b 1", "a 4", "plain", "b 2", "last"];
    for (outcomes, bytes) in [(100, 1 << 20), (1, 0)] {
        let mut reader = Reader::new(Order::Position, begin).read_ahead_limits(outcomes, bytes);
        assert_eq!(read_all(&log, &mut reader), whole);
        assert!(reader.has_delivered_until(Position::new(log.0.len() as u64 + 1)));
    }
}

#[test]
fn by_position_frames_are_kept_up_to_their_bound_and_read_again_beyond_it() {
    let (mut log, mut ours) = (Log::default(), buffer(1));
    write(&mut ours, id(1), &["a"]);
    let staged = staged(&log.settle(&mut ours));
    let batch = Batch::cut([Message::new("plain")], &limits()).unwrap().pop().unwrap();
    log.ask(&mut ours, LaneRequest::Plain(batch));
    log.ask(&mut ours, LaneRequest::Commit(id(1), staged));
    for (more, expected) in [(0, [1, 2, 3, 2, 3, 4]), (1, [1, 2, 3, 3, 4, 4])] {
        let begin = Cursor::before(Position::new(1));
        let mut reader = Reader::new(Order::Position, begin).read_ahead_limits(9, log.0[0].len() + more);
        let mut asked = Vec::new();
        while asked.len() < expected.len() {
            let Next::Read(from) = reader.next(9).unwrap() else { continue };
            asked.push(from.as_u64());
            let frame = log.positions().find(|(at, _)| *at == from);
            let frames = frame.map(|(at, frame)| (at, lane(), frame)).into_iter().collect();
            reader.read(Position::new(1), frames).unwrap();
        }
        assert_eq!(asked, expected);
    }
}

#[test]
fn by_position_a_part_that_is_missing_is_noticed() {
    let (mut log, mut ours) = (Log::default(), buffer(1));
    let mut chunks = Chunks::new(id(1), EPOCH, limits());
    ours.submit(0, LaneRequest::Begin(id(1), EPOCH));
    part(&mut ours, &mut chunks, &["a"]);
    log.settle(&mut ours);
    part(&mut ours, &mut chunks, &["b"]);
    let staged = prepare(&mut log, &mut ours, id(1), &chunks);
    log.ask(&mut ours, LaneRequest::Commit(id(1), staged));
    let missing = format!("part 0 of {} is missing: there is part 1", id(1));
    let too_few = format!("{} has 1 parts, and was prepared with 2", id(1));
    for (damaged, told) in [(0, missing), (1, too_few)] {
        let mut frames = log.0.clone();
        let mut frame = Frame::decode(&frames[damaged]).unwrap();
        assert!(matches!(std::mem::replace(&mut frame.items[0], Item::Gone), Item::Data(_)));
        frames[damaged] = frame.encode();
        let mut reader = Reader::new(Order::Position, Cursor::before(Position::new(1)));
        let frames = frames.into_iter().zip(1..).map(|(frame, at)| (Position::new(at), lane(), frame)).collect();
        reader.read(Position::new(1), frames).unwrap();
        let refused = std::iter::from_fn(|| Some(reader.next(9))).find_map(Result::err).unwrap();
        assert_eq!(refused.to_string(), format!("the frame at 2 is damaged: {told}"));
    }
}
