//! Tests of the inbox, which is the coordinator's request queue: its limits, its fair order, and when it wakes one of
//! the two writer threads that consume it.
//!
//! `Inbox::new` takes a clock, the maximum number of requests, and their maximum total bytes. No request is ever
//! applied, so the tests use two arbitrary kinds: `Txns`, which names no client, and `Preserver`, which names one.

use ratified_core::Page;

use super::*;
use crate::clock::SystemClock;

/// A clock that advances by one millisecond at each reading.
#[derive(Debug, Default)]
struct TickingClock(std::sync::atomic::AtomicU64);

impl Clock for TickingClock {
    fn now(&self) -> Now {
        let millis = self.0.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        Now { uptime: ratified_core::Uptime::from_millis(millis), ..Now::default() }
    }

    fn resume(&self, _from: ratified_core::Uptime) {}
}

const CAPACITY: BatchCapacity = BatchCapacity { requests: 10, bytes: 1 << 20 };
const NO_CAPACITY: BatchCapacity = BatchCapacity { requests: 0, bytes: 0 };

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
fn inboxes_with_shared_usage_share_their_limits() {
    let total = Arc::new(QueueUsage::default());
    let request = || Request::Txns {
        filter: ratified_core::TxnFilter::default(),
        visible: ratified_protocol::NameSet::all(),
        page: Page::default(),
    };
    // Together, the two inboxes may hold 3 requests and 100 bytes.
    let [one, other] =
        [(); 2].map(|()| Inbox::new(Arc::new(SystemClock::new()), 3, 100).with_shared_usage(total.clone()));
    // This submits a request of `bytes` bytes, which stays queued unless the result is `true`.
    let is_full = |inbox: &Inbox, bytes| matches!(inbox.submit(request(), bytes), Err(SubmitError::Full));
    assert!(!is_full(&one, 60) && is_full(&other, 41) && !is_full(&other, 40));
    assert!(!is_full(&other, 0) && is_full(&one, 0), "three requests are queued in total");
    // Taking the request of 60 bytes frees its space for the other inbox. So does closing or dropping an inbox.
    one.take(CAPACITY);
    assert!(!is_full(&other, 60) && is_full(&one, 0));
    other.close(Code::ShuttingDown);
    assert!(!is_full(&one, 100));
    drop(one);
    assert_eq!((total.requests(), total.bytes()), (0, 0));
}

fn wake_pending(inbox: &Inbox) -> bool {
    inbox.lock().wake_pending
}

#[test]
fn request_wakes_no_thread_while_one_is_awake() {
    let inbox = inbox();
    // A sleep that ends at once leaves the inbox believing that a thread is awake.
    inbox.sleep(CAPACITY, Duration::ZERO);
    submit(&inbox);
    assert!(!wake_pending(&inbox));
    // A request is queued, so this returns at once.
    inbox.sleep(CAPACITY, Duration::MAX);
    assert_eq!(inbox.take(CAPACITY).requests.len(), 1);
}

#[test]
fn requests_queued_before_or_after_a_hand_off_wake_the_other_thread() {
    let inbox = inbox();
    // A sleep that ends at once leaves the inbox believing that a thread is awake.
    inbox.sleep(CAPACITY, Duration::ZERO);
    // That thread is about to block on the store, so it hands the queue over to the other thread.
    inbox.hand_off();
    assert!(!wake_pending(&inbox), "the queue is empty");
    submit(&inbox);
    assert!(wake_pending(&inbox));
    inbox.sleep(CAPACITY, Duration::MAX);
    inbox.hand_off();
    assert!(wake_pending(&inbox), "the request is still queued");
}

#[test]
fn with_a_full_batch_probes_and_closing_wake_a_thread_but_requests_do_not() {
    let inbox = inbox();
    inbox.sleep(NO_CAPACITY, Duration::ZERO);
    // Pretend that the thread is still asleep, so that only the full batch can prevent a wake-up.
    inbox.lock().writer_will_check = false;
    submit(&inbox);
    assert!(!wake_pending(&inbox));
    // A probe is a request for statistics, which needs no space in the batch.
    let _probe = inbox.probe();
    assert!(wake_pending(&inbox));
    inbox.sleep(NO_CAPACITY, Duration::MAX);
    assert_eq!(inbox.take(NO_CAPACITY).probes.len(), 1);
    inbox.close(Code::ShuttingDown);
    assert!(wake_pending(&inbox));
}

#[test]
fn wake_up_reaches_a_thread_that_sleeps_or_is_about_to() {
    let inbox = Arc::new(inbox());
    let thread_inbox = inbox.clone();
    let sleeping_thread = std::thread::spawn(move || thread_inbox.sleep(CAPACITY, Duration::MAX));
    while inbox.lock().sleeping_threads == 0 {
        std::thread::yield_now();
    }
    inbox.wake_writer();
    sleeping_thread.join().unwrap();
    // A wake-up that comes before the sleep ends that sleep at once.
    inbox.wake_writer();
    inbox.sleep(CAPACITY, Duration::MAX);
    assert!(!wake_pending(&inbox));
}

#[test]
fn stop_is_reported_in_one_turn_only() {
    let inbox = inbox();
    inbox.close(Code::ShuttingDown);
    assert!(inbox.take(CAPACITY).stop);
    assert!(!inbox.take(CAPACITY).stop);
}

/// Returns a request of this client and its body size. The tests also use the size to identify the request.
fn request_of(client: &str, bytes: usize) -> (Request, usize) {
    let request = Request::Preserver { client: client.parse().unwrap() };
    (request, bytes)
}

/// Takes the next requests, and returns the client and body size of each.
fn take_next(inbox: &Inbox, requests: usize) -> Vec<(String, usize)> {
    let client_and_size = |queued: QueuedRequest| match queued.request {
        Request::Preserver { client } => (client.to_string(), queued.bytes),
        _ => panic!("unexpected kind of request"),
    };
    inbox.take(BatchCapacity { requests, bytes: usize::MAX }).requests.into_iter().map(client_and_size).collect()
}

#[test]
fn flooding_client_delays_no_other_and_each_client_keeps_its_order() {
    let inbox = Inbox::new(Arc::new(SystemClock::new()), 1000, usize::MAX);
    let send = |client: &str, numbers: std::ops::Range<usize>| {
        for number in numbers {
            let (request, bytes) = request_of(client, number);
            inbox.submit(request, bytes).unwrap();
        }
    };
    send("flood", 0..500);
    assert_eq!(take_next(&inbox, 2), [("flood".to_owned(), 0), ("flood".to_owned(), 1)]);
    send("a", 0..2);
    send("b", 0..1);
    let order = take_next(&inbox, 6);
    let of_others: Vec<_> = order.iter().filter(|(client, _)| client != "flood").cloned().collect();
    assert_eq!(of_others, [("a".to_owned(), 0), ("b".to_owned(), 0), ("a".to_owned(), 1)], "{order:?}");
    // Those six included "flood" 2 to 4, so 5 to 499 remain.
    let rest = take_next(&inbox, 1000);
    assert_eq!(rest.first(), Some(&("flood".to_owned(), 5)));
    assert!(rest.iter().map(|(_, number)| *number).is_sorted() && rest.len() == 495);
}

#[test]
fn large_bodies_use_more_of_the_fair_share() {
    let inbox = Inbox::new(Arc::new(SystemClock::new()), 1000, usize::MAX);
    // A request costs 1, plus 1 per 16 KiB. So one large request costs as much as 11 small ones.
    for (client, bytes) in [("large", 160 * 1024), ("large", 160 * 1024), ("small", 0), ("small", 1), ("small", 2)] {
        let (request, bytes) = request_of(client, bytes);
        inbox.submit(request, bytes).unwrap();
    }
    let order: Vec<_> = take_next(&inbox, 5).into_iter().map(|(client, _)| client).collect();
    assert_eq!(order, ["large", "small", "small", "small", "large"]);
}

#[test]
fn requeued_requests_come_first_and_sweeps_use_the_oldest_arrival_time() {
    let inbox = Inbox::new(Arc::new(TickingClock::default()), 1000, usize::MAX);
    for number in 0..3 {
        let (request, bytes) = request_of("a", number);
        inbox.submit(request, bytes).unwrap();
    }
    let (request, bytes) = request_of("b", 9);
    inbox.submit(request, bytes).unwrap();
    // The fair order starts with the first request of each client: 0 of "a", and 9 of "b".
    let taken = inbox.take(BatchCapacity { requests: 2, bytes: usize::MAX }).requests;
    assert_eq!(taken.iter().map(|queued| queued.bytes).collect::<Vec<_>>(), [0, 9]);
    let oldest = taken[0].now;
    inbox.requeue(taken.into_iter());
    let turn = inbox.take(BatchCapacity { requests: 4, bytes: usize::MAX });
    // `sweep_at` is the time at which the scans for timeouts (sweeps) are evaluated.
    assert_eq!(turn.sweep_at, oldest);
    assert_eq!(turn.requests.iter().map(|queued| queued.bytes).collect::<Vec<_>>(), [0, 9, 1, 2]);
}

#[test]
fn caller_may_fill_half_of_the_queue_and_operators_have_extra_slots() {
    let inbox = inbox();
    let submit = |name: Option<&str>, is_operator: bool| {
        let (request, bytes) = request_of("a", 0);
        let sender = Sender { name: name.map(|name| name.parse().unwrap()), is_operator, trace: None };
        inbox.submit_as(sender, request, bytes).map(drop)
    };
    // The queue has 10 slots, and 64 more for operators. "x" and "y" are authenticated callers.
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
    assert_eq!(take_next(&inbox, 1000).len(), 74);
    submit(Some("x"), false).unwrap();
}
