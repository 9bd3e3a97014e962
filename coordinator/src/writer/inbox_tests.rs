use ratified_core::Page;

use super::*;
use crate::clock::SystemClock;

/// Each look at it is a millisecond later.
#[derive(Debug, Default)]
struct Ticking(std::sync::atomic::AtomicU64);

impl Clock for Ticking {
    fn now(&self) -> Now {
        let millis = self.0.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        Now { uptime: ratified_core::Uptime::from_millis(millis), ..Now::default() }
    }

    fn resume(&self, _from: ratified_core::Uptime) {}
}

const ROOM: BatchCapacity = BatchCapacity { requests: 10, bytes: 1 << 20 };
const FULL: BatchCapacity = BatchCapacity { requests: 0, bytes: 0 };

fn inbox() -> Inbox {
    Inbox::new(Arc::new(SystemClock::new()), 10, 1 << 20)
}

fn submit(inbox: &Inbox) {
    let request = Request::Txns {
        filter: ratified_core::TxnFilter::default(),
        visible: ratified_protocol::NameSet::all(),
        page: Page::default(),
    };
    inbox.submit(request, 1).unwrap();
}

#[test]
fn queues_of_one_process_have_their_bounds_together() {
    let all = Arc::new(QueueUsage::default());
    let request = || Request::Txns {
        filter: ratified_core::TxnFilter::default(),
        visible: ratified_protocol::NameSet::all(),
        page: Page::default(),
    };
    let [one, other] =
        [(); 2].map(|()| Inbox::new(Arc::new(SystemClock::new()), 3, 100).with_shared_usage(all.clone()));
    let is_full = |inbox: &Inbox, bytes| matches!(inbox.submit(request(), bytes), Err(SubmitError::Full));
    assert!(!is_full(&one, 60) && is_full(&other, 41) && !is_full(&other, 40));
    assert!(!is_full(&other, 0) && is_full(&one, 0), "three wait");
    one.take(ROOM);
    assert!(!is_full(&other, 60) && is_full(&one, 0));
    other.close(Code::ShuttingDown);
    assert!(!is_full(&one, 100));
    drop(one);
    assert_eq!((all.requests(), all.bytes()), (0, 0));
}

fn is_called(inbox: &Inbox) -> bool {
    inbox.lock().is_called
}

#[test]
fn a_request_calls_nobody_while_a_thread_is_awake_and_looks_before_it_sleeps() {
    let inbox = inbox();
    inbox.sleep(ROOM, Duration::ZERO);
    submit(&inbox);
    assert!(!is_called(&inbox));
    // It is there, and so this ends at once.
    inbox.sleep(ROOM, Duration::MAX);
    assert_eq!(inbox.take(ROOM).arrivals.len(), 1);
}

#[test]
fn what_came_before_a_thread_leaves_and_what_comes_after_is_anothers() {
    let inbox = inbox();
    inbox.sleep(ROOM, Duration::ZERO);
    inbox.hand_off();
    assert!(!is_called(&inbox), "there is nothing");
    submit(&inbox);
    assert!(is_called(&inbox));
    inbox.sleep(ROOM, Duration::MAX);
    inbox.hand_off();
    assert!(is_called(&inbox), "the request is still there");
}

#[test]
fn requests_call_nobody_who_has_no_room_for_them_and_everything_else_does() {
    let inbox = inbox();
    inbox.sleep(FULL, Duration::ZERO);
    inbox.lock().is_attended = false;
    submit(&inbox);
    assert!(!is_called(&inbox));
    let _probe = inbox.probe();
    assert!(is_called(&inbox));
    inbox.sleep(FULL, Duration::MAX);
    assert_eq!(inbox.take(FULL).probes.len(), 1);
    inbox.close(Code::ShuttingDown);
    assert!(is_called(&inbox));
}

#[test]
fn a_call_wakes_one_that_sleeps_and_is_not_lost_on_one_that_is_about_to() {
    let inbox = Arc::new(inbox());
    let sleeper = inbox.clone();
    let slept = std::thread::spawn(move || sleeper.sleep(ROOM, Duration::MAX));
    while inbox.lock().asleep == 0 {
        std::thread::yield_now();
    }
    inbox.wake_writer();
    slept.join().unwrap();
    inbox.wake_writer();
    inbox.sleep(ROOM, Duration::MAX);
    assert!(!is_called(&inbox));
}

#[test]
fn a_stop_is_told_once() {
    let inbox = inbox();
    inbox.close(Code::ShuttingDown);
    assert!(inbox.take(ROOM).stop);
    assert!(!inbox.take(ROOM).stop);
}

/// A request of a client with a body of this size.
fn of(client: &str, number: usize) -> (Request, usize) {
    let request = Request::Preserver { client: client.parse().unwrap() };
    (request, number)
}

/// The next requests that are carried out, by their clients and the numbers they came with.
fn next(inbox: &Inbox, requests: usize) -> Vec<(String, usize)> {
    let named = |arrival: QueuedRequest| match arrival.request {
        Request::Preserver { client } => (client.to_string(), arrival.bytes),
        _ => panic!("another request"),
    };
    inbox.take(BatchCapacity { requests, bytes: usize::MAX }).arrivals.into_iter().map(named).collect()
}

#[test]
fn a_client_that_floods_delays_no_other_and_each_keeps_its_order() {
    let inbox = Inbox::new(Arc::new(SystemClock::new()), 1000, usize::MAX);
    let send = |client: &str, numbers: std::ops::Range<usize>| {
        for number in numbers {
            let (request, bytes) = of(client, number);
            inbox.submit(request, bytes).unwrap();
        }
    };
    send("flood", 0..500);
    assert_eq!(next(&inbox, 2), [("flood".to_owned(), 0), ("flood".to_owned(), 1)]);
    send("a", 0..2);
    send("b", 0..1);
    let order = next(&inbox, 6);
    let of_others: Vec<_> = order.iter().filter(|(client, _)| client != "flood").cloned().collect();
    assert_eq!(of_others, [("a".to_owned(), 0), ("b".to_owned(), 0), ("a".to_owned(), 1)], "{order:?}");
    let rest = next(&inbox, 1000);
    assert_eq!(rest.first(), Some(&("flood".to_owned(), 5)));
    assert!(rest.iter().map(|(_, number)| *number).is_sorted() && rest.len() == 495);
}

#[test]
fn large_bodies_count_for_more() {
    let inbox = Inbox::new(Arc::new(SystemClock::new()), 1000, usize::MAX);
    for (client, bytes) in [("large", 160 * 1024), ("large", 160 * 1024), ("small", 0), ("small", 1), ("small", 2)] {
        let (request, bytes) = of(client, bytes);
        inbox.submit(request, bytes).unwrap();
    }
    let order: Vec<_> = next(&inbox, 5).into_iter().map(|(client, _)| client).collect();
    assert_eq!(order, ["large", "small", "small", "small", "large"]);
}

#[test]
fn sweeps_are_judged_at_the_oldest_that_waits_and_what_is_given_back_comes_first() {
    let inbox = Inbox::new(Arc::new(Ticking::default()), 1000, usize::MAX);
    for number in 0..3 {
        let (request, bytes) = of("a", number);
        inbox.submit(request, bytes).unwrap();
    }
    let (request, bytes) = of("b", 9);
    inbox.submit(request, bytes).unwrap();
    let taken = inbox.take(BatchCapacity { requests: 2, bytes: usize::MAX }).arrivals;
    assert_eq!(taken.iter().map(|arrival| arrival.bytes).collect::<Vec<_>>(), [0, 9]);
    let oldest = taken[0].now;
    inbox.requeue(taken.into_iter());
    let turn = inbox.take(BatchCapacity { requests: 4, bytes: usize::MAX });
    assert_eq!(turn.sweep_at, oldest);
    assert_eq!(turn.arrivals.iter().map(|arrival| arrival.bytes).collect::<Vec<_>>(), [0, 9, 1, 2]);
}

#[test]
fn a_caller_takes_half_of_the_queue_and_operators_get_in_when_it_is_full() {
    let inbox = inbox();
    let submit = |name: Option<&str>, is_operator: bool| {
        let (request, bytes) = of("a", 0);
        let sender = Sender { name: name.map(|name| name.parse().unwrap()), is_operator, trace: None };
        inbox.submit_as(sender, request, bytes).map(drop)
    };
    for _ in 0..5 {
        submit(Some("x"), false).unwrap();
    }
    assert_eq!(submit(Some("x"), false), Err(SubmitError::TooMany));
    for _ in 0..5 {
        submit(Some("y"), false).unwrap();
    }
    assert_eq!(submit(None, false), Err(SubmitError::Full));
    for _ in 0..64 {
        submit(Some("x"), true).unwrap();
    }
    assert_eq!(submit(Some("x"), true), Err(SubmitError::Full));
    assert_eq!(next(&inbox, 1000).len(), 74);
    submit(Some("x"), false).unwrap();
}
