//! Checks that one client's requests are linearizable while the owners of its partition are paused and killed.
//!
//! 1. Concurrent callers send random requests to random nodes, and record each result with its send and receive times.
//! 2. A depth-first search looks for a total order that respects those times, and in which a model of a single
//!    coordinator returns the same results.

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

use super::{Node, id, wait_for_owner};

/// The number of concurrent callers, which all use the client `h`.
const CALLERS: usize = 4;

/// A request. A `usize` is a transaction's number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Call {
    /// Opens the client as the incarnation (calling process) with this number. A new one fences its predecessors.
    Open(u64),
    /// The second field is the caller's epoch, here and in `Commit` and `Abort`.
    Begin(usize, u64),
    Commit(usize, u64),
    Abort(usize, u64),
    Get(usize),
}

/// A call with a known result. Its times are measured from the start of the test.
#[derive(Debug, Clone)]
struct CompletedCall {
    call: Call,
    sent: Duration,
    /// The transaction's state, the epoch, or the error code.
    result: String,
    received: Duration,
}

/// Everything that the callers observed.
#[derive(Debug, Default)]
struct History {
    /// Each caller's completed calls, in order.
    completed: [Vec<CompletedCall>; CALLERS],
    /// Calls with an unknown result, and their send times. Each took effect once at any later time, or never.
    indeterminate: Vec<(Call, Duration)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum State {
    Absent,
    Open,
    Committed,
    Aborted,
}

/// The reference model: the state of a single coordinator.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Model {
    epoch: u64,
    /// Every incarnation that has opened the client. The last one is current.
    incarnations: Vec<u64>,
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
    /// Applies a call, and returns the result that the caller must see.
    fn apply(&mut self, call: Call) -> String {
        match call {
            Call::Open(incarnation) if self.incarnations.last() == Some(&incarnation) => self.epoch.to_string(),
            Call::Open(incarnation) if self.incarnations.contains(&incarnation) => "FENCED".to_owned(),
            Call::Open(incarnation) => {
                self.incarnations.push(incarnation);
                self.epoch += 1;
                for txn in &mut self.txns {
                    if *txn == State::Open {
                        *txn = State::Aborted;
                    }
                }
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

/// A prefix of a candidate order.
#[derive(Debug, Clone)]
struct SearchState {
    /// How many of each caller's completed calls the prefix contains.
    done: [usize; CALLERS],
    /// The indexes of the indeterminate calls that it contains.
    indeterminate: BTreeSet<usize>,
    /// The model after the prefix.
    model: Model,
}

impl History {
    /// Searches for a linearization of a history with `txn_count` transactions. The error shows the calls around the
    /// longest prefix that was found.
    fn check(&self, txn_count: usize) -> Result<(), String> {
        let model = Model { epoch: 0, incarnations: Vec::new(), txns: vec![State::Absent; txn_count] };
        let mut stack = vec![SearchState { done: [0; CALLERS], indeterminate: BTreeSet::new(), model }];
        let mut visited = BTreeSet::new();
        let mut furthest = [0; CALLERS];
        while let Some(state) = stack.pop() {
            let next: Vec<_> =
                self.completed.iter().zip(state.done).map(|(completed, done)| completed.get(done)).collect();
            // The next call must have been sent before the earliest remaining response. If none remains, the order is
            // complete.
            let Some(first_response) = next.iter().flatten().map(|completed| completed.received).min() else {
                return Ok(());
            };
            if state.done.iter().sum::<usize>() > furthest.iter().sum() {
                furthest = state.done;
            }
            let mut hasher = DefaultHasher::new();
            state.model.hash(&mut hasher);
            if !visited.insert((state.done, state.indeterminate.clone(), hasher.finish())) {
                continue;
            }
            for (index, (call, sent)) in self.indeterminate.iter().enumerate() {
                let mut extended = state.clone();
                if *sent <= first_response && extended.indeterminate.insert(index) {
                    extended.model.apply(*call);
                    // Skip a call that changes nothing, which is equivalent to never applying it.
                    if extended.model != state.model {
                        stack.push(extended);
                    }
                }
            }
            // These are pushed last and so tried first, because an indeterminate call is rarely needed.
            for (caller, completed) in next.iter().enumerate() {
                let Some(completed) = completed.filter(|completed| completed.sent <= first_response) else { continue };
                let mut extended = state.clone();
                if extended.model.apply(completed.call) == completed.result {
                    extended.done[caller] += 1;
                    stack.push(extended);
                }
            }
        }
        let context = self
            .completed
            .iter()
            .zip(furthest)
            .map(|(completed, done)| &completed[done.saturating_sub(3)..completed.len().min(done + 2)]);
        Err(format!("no linearization explains these calls: {:#?}", context.collect::<Vec<_>>()))
    }
}

/// The effect of a call that got no usable response.
#[derive(Debug)]
enum NoResult {
    /// The connection failed, or the coordinator was still loading.
    NotApplied,
    /// The call may have reached the state machine.
    MaybeApplied,
}

/// The state that all callers share.
struct Callers {
    urls: Vec<String>,
    http: reqwest::Client,
    started: Instant,
    /// The highest epoch that any caller has seen.
    epoch: AtomicU64,
    /// The number of the newest transaction.
    newest_txn: AtomicU64,
    should_stop: AtomicBool,
    history: Mutex<History>,
}

impl Callers {
    /// Chooses a random call, on a new transaction or on one of the six newest.
    fn choose_call(&self, random: u64) -> Call {
        let kind = random % 16;
        let age = random / 16 % 6;
        let epoch = self.epoch.load(Ordering::SeqCst);
        let newest = self.newest_txn.load(Ordering::SeqCst);
        let txn = usize::try_from(newest.saturating_sub(age)).unwrap();
        match kind {
            0 => Call::Open(random),
            1..=4 => Call::Begin(usize::try_from(self.newest_txn.fetch_add(1, Ordering::SeqCst) + 1).unwrap(), epoch),
            5 => Call::Begin(txn, epoch),
            6..=8 => Call::Commit(txn, epoch),
            9..=10 => Call::Abort(txn, epoch),
            _ => Call::Get(txn),
        }
    }

    /// Sends a call once, and returns its result in the form that [`Model::apply`] uses.
    async fn send(&self, url: &str, call: Call) -> Result<String, NoResult> {
        let txn = |number: usize, suffix: &str| format!("{url}/v1/clients/h/txns/{}{suffix}", id(number));
        let incarnation = |number: u64| Uuid::from_u128(u128::from(number) | 1 << 100);
        let request = match call {
            Call::Open(number) => {
                let body = json!({"incarnation": incarnation(number), "create": true});
                self.http.post(format!("{url}/v1/clients/h/open")).json(&body)
            }
            Call::Begin(number, epoch) => self.http.put(txn(number, "")).json(&json!({"epoch": epoch})),
            Call::Commit(number, epoch) => self.http.post(txn(number, "/commit")).json(&json!({"epoch": epoch})),
            Call::Abort(number, epoch) => self.http.post(txn(number, "/abort")).json(&json!({"epoch": epoch})),
            Call::Get(number) => self.http.get(txn(number, "")),
        };
        let response = request
            .send()
            .await
            .map_err(|error| if error.is_connect() { NoResult::NotApplied } else { NoResult::MaybeApplied })?;
        let status = response.status();
        let body: Value = response.json().await.map_err(|_| NoResult::MaybeApplied)?;
        if status.is_server_error() {
            return Err(if body["code"] == "COORDINATOR_LOADING" {
                NoResult::NotApplied
            } else {
                NoResult::MaybeApplied
            });
        }
        let field = match call {
            _ if !status.is_success() => "code",
            Call::Open(_) => "epoch",
            _ => "state",
        };
        Ok(body[field].as_str().map_or_else(|| body[field].to_string(), str::to_owned))
    }

    /// Sends random calls until the test ends. Each call is retried on random nodes until it has a result.
    async fn run(self: Arc<Self>, caller: usize) {
        // A generator in the style of SplitMix64, seeded with the caller's index.
        let mut random = caller as u64;
        let mut next_random = || {
            random = random.wrapping_add(0x9e37_79b9_7f4a_7c15);
            let mixed = (random ^ (random >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            mixed ^ (mixed >> 27)
        };
        while !self.should_stop.load(Ordering::SeqCst) {
            let call = self.choose_call(next_random());
            loop {
                let sent = self.started.elapsed();
                let url = &self.urls[(next_random() % self.urls.len() as u64) as usize];
                match self.send(url, call).await {
                    Ok(result) => {
                        if let (Call::Open(_), Ok(epoch)) = (call, result.parse()) {
                            self.epoch.fetch_max(epoch, Ordering::SeqCst);
                        }
                        let completed = CompletedCall { call, sent, result, received: self.started.elapsed() };
                        self.history.lock().unwrap().completed[caller].push(completed);
                        break;
                    }
                    Err(NoResult::MaybeApplied) => self.history.lock().unwrap().indeterminate.push((call, sent)),
                    Err(NoResult::NotApplied) => {}
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

#[test]
fn history_is_linearizable_while_owners_are_paused_and_killed() {
    let dir = tempfile::tempdir().unwrap();
    let etcd = Etcd::start(1);
    let mut nodes: Vec<_> = (0..3).map(|index| Node::start(dir.path(), index, &etcd, 2)).collect();
    let urls = nodes.iter().map(|node| node.base.clone()).collect();
    let http = ratified_servers::http::client().timeout(Duration::from_secs(10)).build().unwrap();
    let paused = nodes.remove(wait_for_owner(&nodes));
    let runtime = Runtime::new().unwrap();
    let epoch = AtomicU64::new(0);
    let newest_txn = AtomicU64::new(0);
    let should_stop = AtomicBool::new(false);
    let history = Mutex::default();
    let callers = Arc::new(Callers { urls, http, started: Instant::now(), epoch, newest_txn, should_stop, history });
    let first_epoch = runtime.block_on(callers.send(&nodes[0].base, Call::Open(1))).unwrap();
    callers.epoch.store(first_epoch.parse().unwrap(), Ordering::SeqCst);
    let first_open = CompletedCall {
        call: Call::Open(1),
        sent: Duration::ZERO,
        result: first_epoch,
        received: callers.started.elapsed(),
    };
    callers.history.lock().unwrap().completed[0].push(first_open);
    let running: Vec<_> = (0..CALLERS).map(|caller| runtime.spawn(callers.clone().run(caller))).collect();

    // The paused node loses the partition, and resumes without knowing it.
    paused.signal(Signal::STOP);
    let second_owner = wait_for_owner(&nodes);
    paused.signal(Signal::CONT);
    let completed_count =
        |callers: &Callers| callers.history.lock().unwrap().completed.iter().map(Vec::len).sum::<usize>();
    let target = completed_count(&callers) + 200;
    ratified_servers::process::wait_for("responses after the first takeover", || {
        (completed_count(&callers) > target).then_some(())
    });
    drop(nodes.remove(second_owner));
    nodes.push(paused);
    wait_for_owner(&nodes);
    let target = completed_count(&callers) + 200;
    ratified_servers::process::wait_for("responses after the second takeover", || {
        (completed_count(&callers) > target).then_some(())
    });
    callers.should_stop.store(true, Ordering::SeqCst);
    for caller in running {
        runtime.block_on(caller).unwrap();
    }
    let txns = usize::try_from(callers.newest_txn.load(Ordering::SeqCst)).unwrap() + 1;
    callers.history.lock().unwrap().check(txns).unwrap();
}

#[test]
fn checker_rejects_histories_that_are_not_linearizable() {
    let completed = |call, sent, result: &str, received| {
        let sent = Duration::from_millis(sent);
        let received = Duration::from_millis(received);
        CompletedCall { call, sent, result: result.to_owned(), received }
    };
    // The first caller commits transaction 0 between 10 and 20 ms. Each case adds a second caller's calls.
    let is_linearizable = |second: &[CompletedCall], indeterminate: &[Call]| {
        let first = vec![
            completed(Call::Open(1), 0, "1", 1),
            completed(Call::Begin(0, 1), 2, "OPEN", 3),
            completed(Call::Commit(0, 1), 10, "COMMITTED", 20),
        ];
        let indeterminate = indeterminate.iter().map(|call| (*call, Duration::from_millis(5))).collect();
        History { completed: [first, second.to_vec(), Vec::new(), Vec::new()], indeterminate }.check(2).is_ok()
    };
    let get = |sent, result, received| completed(Call::Get(0), sent, result, received);
    assert!(
        is_linearizable(&[get(11, "OPEN", 30), get(31, "COMMITTED", 32)], &[]),
        "the first read may precede the commit"
    );
    assert!(!is_linearizable(&[get(21, "OPEN", 30)], &[]), "stale read");
    assert!(!is_linearizable(&[get(11, "COMMITTED", 12), get(13, "OPEN", 14)], &[]), "the commit was undone");
    assert!(!is_linearizable(&[get(4, "TXN_NOT_FOUND", 5)], &[]), "the begin was lost");
    assert!(!is_linearizable(&[completed(Call::Open(2), 4, "1", 5)], &[]), "two incarnations got the same epoch");
    let aborted = get(21, "ABORTED", 22);
    assert!(!is_linearizable(std::slice::from_ref(&aborted), &[Call::Abort(0, 1)]), "the outcome was reversed");
    let begun = completed(Call::Get(1), 21, "OPEN", 22);
    assert!(
        !is_linearizable(std::slice::from_ref(&begun), &[]) && is_linearizable(&[begun], &[Call::Begin(1, 1)]),
        "an indeterminate call may take effect"
    );
}
