//! One client's history, all answers with their times: there must be one order of its calls, each at an instant between question
//! and answer, in which a single coordinator would have answered the same.

use std::{
    collections::BTreeSet,
    fmt,
    hash::{DefaultHasher, Hash, Hasher},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use ratified_servers::{Etcd, launcher::Signal};
use serde_json::{Value, json};
use tokio::runtime::Runtime;
use uuid::Uuid;

use super::{Node, id, owner};

/// Those who use the client at the same time.
const CALLERS: usize = 4;

/// What is asked of the client `h`; transactions are numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Call {
    Open(u64),
    Begin(usize, u64),
    Commit(usize, u64),
    Abort(usize, u64),
    Get(usize),
}

/// A call, when it was sent, and what was heard when.
#[derive(Debug, Clone)]
struct Heard {
    call: Call,
    sent: Duration,
    /// The state, the epoch, or the code of the refusal.
    told: String,
    at: Duration,
}

/// All that was heard, by each caller in order, and calls that nobody knows the fate of: each may have been carried out once, at
/// any time after it was sent, or never.
#[derive(Debug, Default)]
struct History {
    heard: [Vec<Heard>; CALLERS],
    lost: Vec<(Call, Duration)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum State {
    Absent,
    Open,
    Committed,
    Aborted,
}

/// What a single coordinator would have.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Model {
    epoch: u64,
    /// Who holds the client, and who held it before.
    opened: Vec<u64>,
    txns: Vec<State>,
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Absent => "TXN_NOT_FOUND",
            Self::Open => "OPEN",
            Self::Committed => "COMMITTED",
            Self::Aborted => "ABORTED",
        })
    }
}

impl Model {
    fn apply(&mut self, call: Call) -> String {
        match call {
            Call::Open(by) if self.opened.last() == Some(&by) => self.epoch.to_string(),
            Call::Open(by) if self.opened.contains(&by) => "FENCED".to_owned(),
            Call::Open(by) => {
                self.opened.push(by);
                self.epoch += 1;
                self.txns.iter_mut().filter(|txn| **txn == State::Open).for_each(|txn| *txn = State::Aborted);
                self.epoch.to_string()
            }
            Call::Get(txn) => self.txns[txn].to_string(),
            Call::Begin(txn, epoch) => match self.txns[txn] {
                State::Absent | State::Open if epoch < self.epoch => "FENCED".to_owned(),
                State::Absent | State::Open => {
                    self.txns[txn] = State::Open;
                    self.txns[txn].to_string()
                }
                decided => decided.to_string(),
            },
            Call::Commit(txn, epoch) => self.decide(txn, epoch, State::Committed),
            Call::Abort(txn, epoch) => self.decide(txn, epoch, State::Aborted),
        }
    }

    fn decide(&mut self, txn: usize, epoch: u64, outcome: State) -> String {
        match self.txns[txn] {
            State::Open if epoch < self.epoch => return "FENCED".to_owned(),
            State::Open => self.txns[txn] = outcome,
            State::Absent => {}
            decided if decided != outcome => return format!("OUTCOME_{decided}"),
            _ => {}
        }
        self.txns[txn].to_string()
    }
}

/// Where a search is: how many calls of each caller, and which of the lost ones, are in order.
#[derive(Debug, Clone)]
struct Place {
    done: [usize; CALLERS],
    lost: BTreeSet<usize>,
    model: Model,
}

impl History {
    /// Looks for an order.
    fn check(&self, txns: usize) -> Result<(), String> {
        let model = Model { epoch: 0, opened: Vec::new(), txns: vec![State::Absent; txns] };
        let mut places = vec![Place { done: [0; CALLERS], lost: BTreeSet::new(), model }];
        let (mut seen, mut furthest) = (BTreeSet::new(), [0; CALLERS]);
        while let Some(place) = places.pop() {
            let next: Vec<_> = self.heard.iter().zip(place.done).map(|(heard, done)| heard.get(done)).collect();
            // Nothing comes behind what was answered before it was asked.
            let Some(end) = next.iter().flatten().map(|heard| heard.at).min() else { return Ok(()) };
            if place.done.iter().sum::<usize>() > furthest.iter().sum() {
                furthest = place.done;
            }
            let mut hasher = DefaultHasher::new();
            place.model.hash(&mut hasher);
            if !seen.insert((place.done, place.lost.clone(), hasher.finish())) {
                continue;
            }
            for (at, (call, sent)) in self.lost.iter().enumerate() {
                let mut after = place.clone();
                if *sent <= end && after.lost.insert(at) {
                    after.model.apply(*call);
                    // One that changes nothing may as well have been lost.
                    places.extend((after.model != place.model).then_some(after));
                }
            }
            // Tried first: what was lost is needed now and then only.
            for (caller, heard) in next.iter().enumerate() {
                let Some(heard) = heard.filter(|heard| heard.sent <= end) else { continue };
                let mut after = place.clone();
                if after.model.apply(heard.call) == heard.told {
                    after.done[caller] += 1;
                    places.push(after);
                }
            }
        }
        let stuck = self
            .heard
            .iter()
            .zip(furthest)
            .map(|(heard, done)| &heard[done.saturating_sub(3)..heard.len().min(done + 2)]);
        Err(format!("no order explains these: {:#?}", stuck.collect::<Vec<_>>()))
    }
}

/// What is known of a call without an answer.
#[derive(Debug)]
enum Lost {
    /// It was not carried out.
    Before,
    /// It may have been.
    Perhaps,
}

/// What callers share.
struct Callers {
    urls: Vec<String>,
    http: reqwest::Client,
    began: Instant,
    epoch: AtomicU64,
    drawn: AtomicU64,
    is_over: AtomicBool,
    history: Mutex<History>,
}

impl Callers {
    /// A transaction that is new, or one of the last.
    fn wish(&self, random: u64) -> Call {
        let (kind, back) = (random % 16, random / 16 % 6);
        let epoch = self.epoch.load(Ordering::SeqCst);
        let newest = self.drawn.load(Ordering::SeqCst);
        let txn = usize::try_from(newest.saturating_sub(back)).unwrap();
        match kind {
            0 => Call::Open(random),
            1..=4 => Call::Begin(usize::try_from(self.drawn.fetch_add(1, Ordering::SeqCst) + 1).unwrap(), epoch),
            5 => Call::Begin(txn, epoch),
            6..=8 => Call::Commit(txn, epoch),
            9..=10 => Call::Abort(txn, epoch),
            _ => Call::Get(txn),
        }
    }

    /// Sends a call once.
    async fn send(&self, url: &str, call: Call) -> Result<String, Lost> {
        let txn = |number: usize, what: &str| format!("{url}/v1/clients/h/txns/{}{what}", id(number));
        let by = |number: u64| Uuid::from_u128(u128::from(number) | 1 << 100);
        let request = match call {
            Call::Open(number) => {
                let body = json!({"incarnation": by(number), "create": true});
                self.http.post(format!("{url}/v1/clients/h/open")).json(&body)
            }
            Call::Begin(number, epoch) => self.http.put(txn(number, "")).json(&json!({"epoch": epoch})),
            Call::Commit(number, epoch) => self.http.post(txn(number, "/commit")).json(&json!({"epoch": epoch})),
            Call::Abort(number, epoch) => self.http.post(txn(number, "/abort")).json(&json!({"epoch": epoch})),
            Call::Get(number) => self.http.get(txn(number, "")),
        };
        let response = request.send().await.map_err(|e| if e.is_connect() { Lost::Before } else { Lost::Perhaps })?;
        let status = response.status();
        let told: Value = response.json().await.map_err(|_| Lost::Perhaps)?;
        if status.is_server_error() {
            return Err(if told["code"] == "COORDINATOR_LOADING" { Lost::Before } else { Lost::Perhaps });
        }
        let member = match call {
            _ if !status.is_success() => "code",
            Call::Open(_) => "epoch",
            _ => "state",
        };
        Ok(told[member].as_str().map_or_else(|| told[member].to_string(), str::to_owned))
    }

    async fn run(self: Arc<Self>, caller: usize) {
        // splitmix64
        let mut random = caller as u64;
        let mut draw = || {
            random = random.wrapping_add(0x9e37_79b9_7f4a_7c15);
            let mixed = (random ^ (random >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            mixed ^ (mixed >> 27)
        };
        while !self.is_over.load(Ordering::SeqCst) {
            let call = self.wish(draw());
            loop {
                let (sent, url) = (self.began.elapsed(), &self.urls[(draw() % self.urls.len() as u64) as usize]);
                match self.send(url, call).await {
                    Ok(told) => {
                        if let (Call::Open(_), Ok(epoch)) = (call, told.parse()) {
                            self.epoch.fetch_max(epoch, Ordering::SeqCst);
                        }
                        let heard = Heard { call, sent, told, at: self.began.elapsed() };
                        self.history.lock().unwrap().heard[caller].push(heard);
                        break;
                    }
                    Err(Lost::Perhaps) => self.history.lock().unwrap().lost.push((call, sent)),
                    Err(Lost::Before) => {}
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

#[test]
fn a_clients_history_is_that_of_one_coordinator_while_owners_are_stopped_and_killed() {
    let (dir, etcd) = (tempfile::tempdir().unwrap(), Etcd::start(1));
    let mut nodes: Vec<_> = (0..3).map(|name| Node::start(dir.path(), name, &etcd, 2)).collect();
    let urls = nodes.iter().map(|node| node.base.clone()).collect();
    let http = ratified_servers::http::client().timeout(Duration::from_secs(10)).build().unwrap();
    let stopped = nodes.remove(owner(&nodes));
    let runtime = Runtime::new().unwrap();
    let (epoch, drawn) = (AtomicU64::new(0), AtomicU64::new(0));
    let (is_over, history) = (AtomicBool::new(false), Mutex::default());
    let callers = Arc::new(Callers { urls, http, began: Instant::now(), epoch, drawn, is_over, history });
    let first = runtime.block_on(callers.send(&nodes[0].base, Call::Open(1))).unwrap();
    callers.epoch.store(first.parse().unwrap(), Ordering::SeqCst);
    let opened = Heard { call: Call::Open(1), sent: Duration::ZERO, told: first, at: callers.began.elapsed() };
    callers.history.lock().unwrap().heard[0].push(opened);
    let running: Vec<_> = (0..CALLERS).map(|caller| runtime.spawn(callers.clone().run(caller))).collect();

    // It is the owner no more when it goes on, and does not know it.
    stopped.signal(Signal::STOP);
    let next = owner(&nodes);
    stopped.signal(Signal::CONT);
    let heard = |callers: &Callers| callers.history.lock().unwrap().heard.iter().map(Vec::len).sum::<usize>();
    let until = heard(&callers) + 200;
    ratified_servers::process::wait_for("answers after the first takeover", || (heard(&callers) > until).then_some(()));
    drop(nodes.remove(next));
    nodes.push(stopped);
    owner(&nodes);
    let until = heard(&callers) + 200;
    ratified_servers::process::wait_for("answers after the second one", || (heard(&callers) > until).then_some(()));
    callers.is_over.store(true, Ordering::SeqCst);
    running.into_iter().for_each(|caller| runtime.block_on(caller).unwrap());
    let txns = usize::try_from(callers.drawn.load(Ordering::SeqCst)).unwrap() + 1;
    callers.history.lock().unwrap().check(txns).unwrap();
}

#[test]
fn a_history_that_no_single_coordinator_would_have_is_found() {
    let heard = |call, sent, told: &str, at| {
        let (sent, at) = (Duration::from_millis(sent), Duration::from_millis(at));
        Heard { call, sent, told: told.to_owned(), at }
    };
    let check = |second: &[Heard], lost: &[Call]| {
        let first = vec![
            heard(Call::Open(1), 0, "1", 1),
            heard(Call::Begin(0, 1), 2, "OPEN", 3),
            heard(Call::Commit(0, 1), 10, "COMMITTED", 20),
        ];
        let lost = lost.iter().map(|call| (*call, Duration::from_millis(5))).collect();
        History { heard: [first, second.to_vec(), Vec::new(), Vec::new()], lost }.check(2).is_ok()
    };
    let get = |sent, told, at| heard(Call::Get(0), sent, told, at);
    assert!(
        check(&[get(11, "OPEN", 30), get(31, "COMMITTED", 32)], &[]),
        "it was asked before the commit was carried out"
    );
    assert!(!check(&[get(21, "OPEN", 30)], &[]), "stale");
    assert!(!check(&[get(11, "COMMITTED", 12), get(13, "OPEN", 14)], &[]), "taken back");
    assert!(!check(&[get(4, "TXN_NOT_FOUND", 5)], &[]), "lost");
    assert!(!check(&[heard(Call::Open(2), 4, "1", 5)], &[]), "an epoch for two");
    let found = get(21, "ABORTED", 22);
    assert!(!check(std::slice::from_ref(&found), &[Call::Abort(0, 1)]), "reversed");
    let begun = heard(Call::Get(1), 21, "OPEN", 22);
    assert!(
        !check(std::slice::from_ref(&begun), &[]) && check(&[begun], &[Call::Begin(1, 1)]),
        "a call that was lost may count"
    );
}
