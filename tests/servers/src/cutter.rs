//! A TCP proxy for any protocol that simulates network faults: it cuts connections, delays bytes or loses responses.
//!
//! The proxy does not parse the protocol. It selects a request by a text in its bytes, which must arrive in one read.

use std::{
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    sync::{
        Arc, Condvar, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering},
    },
};

pub use crate::proxy::Side;
use crate::proxy::{Connection, Relay};

/// The byte budget of a side for which no cut is scheduled.
const UNLIMITED: u64 = u64::MAX;

/// Forwards bytes between callers and a server until a test injects a fault. It runs until the process exits.
#[derive(Debug)]
pub struct Cutter {
    relay: Relay,
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    /// How many more bytes each [`Side`] may send before all connections are cut.
    byte_budgets: [AtomicU64; 2],
    rule: Mutex<CurrentRule>,
    /// Wakes the threads that hold bytes.
    rule_changed: Condvar,
    /// How many chunks have been held or lost. A chunk is the result of one read.
    blocked_chunks: AtomicU64,
}

#[derive(Debug, Default)]
struct CurrentRule {
    /// Increases each time a test sets a rule.
    version: u64,
    rule: Rule,
}

/// Which bytes the proxy does not forward.
#[derive(Debug, Default)]
enum Rule {
    #[default]
    PassAll,
    /// Turns into a hold on all callers as soon as one of them sends this text.
    HoldFrom(String),
    /// Holds or loses the bytes of `sides`, on each connection whose caller has sent `trigger` under this rule. An
    /// empty trigger selects all connections.
    Block { sides: &'static [Side], trigger: String, is_lost: bool },
}

impl Cutter {
    /// Starts a proxy for `server` on a free port, without any fault.
    ///
    /// # Panics
    /// When it cannot listen.
    pub fn start(server: SocketAddr) -> Self {
        Self::start_at(Relay::ANY_PORT, server)
    }

    /// Starts a proxy at a given address, for a server that advertises that address to its clients.
    ///
    /// # Panics
    /// When it cannot listen there.
    pub fn start_at(address: SocketAddr, server: SocketAddr) -> Self {
        let shared = Arc::new(Shared { byte_budgets: [UNLIMITED; 2].map(AtomicU64::new), ..Shared::default() });
        let serving = shared.clone();
        Self { relay: Relay::listen(address, move |connection| serving.serve(connection, server)), shared }
    }

    /// Returns the address for callers.
    pub fn address(&self) -> SocketAddr {
        self.relay.address()
    }

    /// Cuts every connection once `side` has sent `bytes` more bytes, over all connections. Later connections work.
    pub fn cut_after(&self, side: Side, bytes: u64) {
        self.shared.byte_budgets[side as usize].store(bytes, Ordering::SeqCst);
    }

    /// Cuts every connection at once. Later connections work.
    ///
    /// # Panics
    /// When a connection has panicked.
    pub fn cut(&self) {
        self.relay.cut();
    }

    /// Stops listening, so that callers get "connection refused", and cuts every connection.
    ///
    /// # Panics
    /// When a connection has panicked.
    pub fn close(&self) {
        self.relay.close();
    }

    /// Listens again after [`close`](Self::close).
    ///
    /// # Panics
    /// When another process has taken the address.
    pub fn reopen(&self) {
        self.relay.reopen();
    }

    /// Holds everything that callers send, starting with the first chunk that contains `text`, as a slow network would.
    ///
    /// # Panics
    /// When a connection has panicked.
    pub fn hold_from(&self, text: &str) {
        self.shared.set_rule(Rule::HoldFrom(text.to_owned()));
    }

    /// Holds everything that `sides` send, as a network partition would. A connection is affected once its caller sends
    /// the text `trigger`. An empty trigger affects all connections at once.
    ///
    /// # Panics
    /// When a connection has panicked.
    pub fn hold(&self, sides: &'static [Side], trigger: &str) {
        self.shared.set_rule(Rule::Block { sides, trigger: trigger.to_owned(), is_lost: false });
    }

    /// Forwards each request that contains `trigger`, but cuts its connection instead of forwarding the response.
    ///
    /// # Panics
    /// When a connection has panicked.
    pub fn lose_responses(&self, trigger: &str) {
        self.shared.set_rule(Rule::Block { sides: &[Side::Server], trigger: trigger.to_owned(), is_lost: true });
    }

    /// Returns whether a hold or loss is in force. After [`hold_from`](Self::hold_from), that means its text was sent.
    ///
    /// # Panics
    /// When a connection has panicked.
    pub fn is_holding(&self) -> bool {
        matches!(self.shared.current_rule().rule, Rule::Block { .. })
    }

    /// Returns how many chunks of bytes have been held or lost so far.
    pub fn stopped(&self) -> u64 {
        self.shared.blocked_chunks.load(Ordering::SeqCst)
    }

    /// Delivers the held bytes, and ends all holds and losses.
    ///
    /// # Panics
    /// When a connection has panicked.
    pub fn deliver(&self) {
        self.shared.set_rule(Rule::PassAll);
    }

    /// Returns whether the cut that [`cut_after`](Self::cut_after) scheduled has happened, and cancels it if not.
    pub fn has_cut(&self) -> bool {
        // A cut resets its budget.
        let remaining = self.shared.byte_budgets.each_ref().map(|budget| budget.swap(UNLIMITED, Ordering::SeqCst));
        remaining == [UNLIMITED; 2]
    }
}

impl Shared {
    fn serve(&self, connection: &Connection, server: SocketAddr) {
        let triggered_version = AtomicU64::new(0);
        connection.splice(server, |side, from, to| {
            copy(from, to, |chunk| {
                self.apply_rule(side, chunk, &triggered_version)
                    && self.spend_budget(connection, side, chunk.len() as u64)
            });
        });
    }

    fn current_rule(&self) -> MutexGuard<'_, CurrentRule> {
        self.rule.lock().unwrap()
    }

    fn set_rule(&self, rule: Rule) {
        let mut current = self.current_rule();
        current.version += 1;
        current.rule = rule;
        drop(current);
        self.rule_changed.notify_all();
    }

    /// Blocks while the rule holds the chunk. Returns `false` if the chunk is lost.
    ///
    /// `triggered_version` is the version of the last rule whose trigger this connection's caller has sent.
    fn apply_rule(&self, side: Side, chunk: &[u8], triggered_version: &AtomicU64) -> bool {
        let contains =
            |text: &str| text.is_empty() || chunk.windows(text.len()).any(|window| window == text.as_bytes());
        let mut current = self.current_rule();
        if let Rule::HoldFrom(text) = &current.rule
            && side == Side::Caller
            && contains(text)
        {
            current.rule = Rule::Block { sides: &[Side::Caller], trigger: String::new(), is_lost: false };
        }
        let version = current.version;
        let Rule::Block { sides, trigger, is_lost } = &current.rule else { return true };
        if side == Side::Caller && contains(trigger) {
            triggered_version.store(version, Ordering::SeqCst);
        }
        let is_triggered = trigger.is_empty() || triggered_version.load(Ordering::SeqCst) == version;
        if !is_triggered || !sides.contains(&side) {
            return true;
        }
        self.blocked_chunks.fetch_add(1, Ordering::SeqCst);
        if *is_lost {
            return false;
        }
        drop(self.rule_changed.wait_while(current, |current| current.version == version).unwrap());
        true
    }

    /// Subtracts `bytes` from the side's budget. If that uses it up, cuts all connections and returns `false`.
    fn spend_budget(&self, connection: &Connection, side: Side, bytes: u64) -> bool {
        let budget = &self.byte_budgets[side as usize];
        let previous = budget.fetch_update(Ordering::SeqCst, Ordering::SeqCst, |remaining| match remaining {
            UNLIMITED => None,
            remaining => Some(remaining.saturating_sub(bytes)),
        });
        if previous.is_ok_and(|remaining| remaining <= bytes) {
            budget.store(UNLIMITED, Ordering::SeqCst);
            connection.cut_all();
            return false;
        }
        true
    }
}

/// Copies chunks until either socket closes, or `may_pass` rejects one.
fn copy(mut from: &TcpStream, mut to: &TcpStream, may_pass: impl Fn(&[u8]) -> bool) {
    let mut buffer = [0; 4096];
    while let Ok(bytes @ 1..) = from.read(&mut buffer) {
        if !may_pass(&buffer[..bytes]) || to.write_all(&buffer[..bytes]).is_err() {
            break;
        }
    }
}
