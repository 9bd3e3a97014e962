//! The writer's public parts run without its threads and on a manual clock, which deterministic simulations rely on.
//!
//! The writer takes requests from the inbox, applies them to the state machine, syncs the changes, and then responds.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use ratified_coordinator::{
    Config,
    spi::{
        Clock, Frontend, Periods,
        store::{Claim, MemoryStore, Store},
        writer::{BatchCapacity, Inbox, Pipeline, RandomIds, Release, Sweeps, load},
    },
};
use ratified_core::{Input, Limits, Now, Ticket, Uptime};
use ratified_protocol::{LoadNonce, WallTime};
use serde_json::json;

use crate::support::{Response, T1};

const CAPACITY: BatchCapacity = BatchCapacity { requests: 100, bytes: 1 << 20 };
const FIXED_IDS: RandomIds =
    RandomIds { cluster_id: uuid::Uuid::from_bytes([7; 16]), nonce: LoadNonce::new(uuid::Uuid::from_bytes([8; 16])) };

/// A clock, in milliseconds, that only advances when the test sets it.
#[derive(Debug, Default)]
struct ManualClock(AtomicU64);

impl Clock for ManualClock {
    fn now(&self) -> Now {
        let millis = self.0.load(Ordering::SeqCst);
        Now { uptime: Uptime::from_millis(millis), wall: WallTime::from_unix_millis(millis) }
    }

    fn resume(&self, from: Uptime) {
        self.0.fetch_max(from.as_millis(), Ordering::SeqCst);
    }
}

/// Runs a minimal writer as a task. Each iteration runs the due sweeps (periodic expiry), applies the queued requests,
/// and syncs them as one batch.
async fn run_writer(
    mut store: MemoryStore,
    claim: Claim,
    mut pipeline: Pipeline,
    inbox: Arc<Inbox>,
    clock: Arc<ManualClock>,
) {
    let mut sweeps = Sweeps::new(Periods::default(), clock.now().uptime);
    let mut replies = BTreeMap::new();
    let mut last_ticket = 0;
    loop {
        inbox.changed().await;
        let turn = inbox.take(pipeline.remaining_capacity());
        for sweep in sweeps.take_due(turn.sweep_at.uptime, pipeline.machine().next_deadline()) {
            pipeline.step(turn.sweep_at, Input::Sweep(sweep), 0).unwrap();
        }
        for arrival in turn.requests {
            last_ticket += 1;
            replies.insert(Ticket(last_ticket), arrival.reply);
            let input = Input::Request { ticket: Ticket(last_ticket), request: arrival.request };
            pipeline.step(arrival.now, input, arrival.bytes).unwrap();
        }
        if let Some(batch) = pipeline.seal().unwrap() {
            store.write(claim, batch).unwrap();
            store.sync().unwrap();
            pipeline.synced();
        }
        for release in pipeline.take_released() {
            if let Release::Reply(ticket, response) = release {
                let _ = replies.remove(&ticket).unwrap().send(Ok(response));
            }
        }
    }
}

#[tokio::test]
async fn writer_runs_as_a_task_on_a_manual_clock() {
    let clock = Arc::new(ManualClock::default());
    let mut store = MemoryStore::new();
    let loaded = load(&mut store, Limits::default(), CAPACITY, clock.as_ref(), FIXED_IDS).unwrap();
    let inbox = Arc::new(Inbox::new(clock.clone(), 100, 1 << 20));
    let frontend = Frontend::new(&Config::local("not-used")).unwrap();
    frontend.open(inbox.clone(), loaded.history);
    tokio::spawn(run_writer(store, loaded.claim, loaded.pipeline, inbox, clock.clone()));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let base = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move { axum::serve(listener, frontend.router()).await });

    let client = ratified_servers::http::client().build().unwrap();
    let body = json!({"incarnation": "6ba7b810-9dad-41d1-80b4-00c04fd430c8", "create": true});
    let open = client.post(format!("{base}/v1/clients/c/open")).json(&body).send().await.unwrap();
    assert_eq!(Response::read(open).await.header("ratified-store"), Some("07070707-0707-0707-0707-070707070707.1"));
    let txn = format!("{base}/v1/clients/c/txns/{T1}");
    let begin = client.put(&txn).json(&json!({"epoch": 1, "timeoutMs": 1000})).send().await.unwrap();
    assert_eq!(Response::read(begin).await.body["deadlineInMs"], 1000);
    for (uptime, state) in [(999, "OPEN"), (1000, "ABORTED")] {
        clock.0.store(uptime, Ordering::SeqCst);
        let response = Response::read(client.get(&txn).send().await.unwrap()).await;
        assert_eq!(response.body["state"], state, "at {uptime}");
    }
}

/// Deadlines and ages are measured in uptime. If it restarted from 0, every timeout would fire late.
#[test]
fn load_resumes_the_clock_from_the_stored_uptime() {
    let mut store = MemoryStore::new();
    let first = ManualClock(AtomicU64::new(5000));
    load(&mut store, Limits::default(), CAPACITY, &first, FIXED_IDS).unwrap();
    let second = ManualClock::default();
    load(&mut store, Limits::default(), CAPACITY, &second, FIXED_IDS).unwrap();
    assert_eq!(second.now().uptime, Uptime::from_millis(5000));
}
