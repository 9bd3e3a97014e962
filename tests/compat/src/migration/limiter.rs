//! Passes a job's requests to its servers up to a chosen write, so that the job can be killed just after that write.
//!
//! A write is a request that can change what a server keeps. The statements of a transaction are one write, at its
//! commit: a kill between them leaves what a kill before them does.

use std::{
    io::{self, Read as _, Write as _},
    mem,
    net::{SocketAddr, TcpStream},
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
};

use ratified_servers::proxy::Relay;

const CHANGES: [&str; 5] = ["INSERT ", "UPDATE ", "DELETE ", "POST /", "PUT /"];
/// PostgreSQL's message that runs a prepared statement, and so has no SQL.
const BIND: u8 = b'B';

/// Holds the budget of new connections. Older connections, which belong to the old owner, keep theirs.
#[derive(Clone)]
pub(super) struct Limiter(Arc<Mutex<Budget>>);

/// The number of writes that may still pass, to all servers together.
#[derive(Clone)]
pub(super) struct Budget(Arc<AtomicUsize>);

impl Limiter {
    pub(super) fn new() -> Self {
        Self(Arc::new(Mutex::new(Budget::of(usize::MAX))))
    }

    pub(super) fn allow(&self, writes: usize) -> Budget {
        let budget = Budget::of(writes);
        *self.0.lock().unwrap() = budget.clone();
        budget
    }

    /// Returns a server's URL with the address of a new relay.
    pub(super) fn relay(&self, url: &str) -> String {
        let address = url.split(['/', '@']).find(|part| part.starts_with("127.0.0.1:")).unwrap();
        let server: SocketAddr = address.parse().unwrap();
        let limiter = self.clone();
        let relay = Relay::start(server, move |mut from, mut to| {
            // An error means that one side has closed the connection.
            if to.peer_addr().is_ok_and(|peer| peer == server) {
                let budget = limiter.0.lock().unwrap().clone();
                let _ = budget.pass_requests(from, to);
            } else {
                let _ = io::copy(&mut from, &mut to);
            }
        });
        url.replace(address, &relay.address().to_string())
    }
}

impl Budget {
    fn of(writes: usize) -> Self {
        Self(Arc::new(AtomicUsize::new(writes)))
    }

    pub(super) fn is_used_up(&self) -> bool {
        self.0.load(SeqCst) == 0
    }

    fn pass_requests(&self, mut from: &TcpStream, mut to: &TcpStream) -> io::Result<()> {
        let mut buffer = vec![0; 1 << 16];
        let mut session = Session::default();
        loop {
            let length = from.read(&mut buffer)?;
            let request = &buffer[..length];
            let cost = usize::from(session.is_write(request));
            if length == 0 || self.0.fetch_update(SeqCst, SeqCst, |left| (left > 0).then(|| left - cost)).is_err() {
                // The connection stays open until the job is killed.
                return io::copy(&mut from, &mut io::sink()).map(drop);
            }
            to.write_all(request)?;
        }
    }
}

#[derive(Default)]
struct Session {
    is_in_transaction: bool,
    has_changes: bool,
}

impl Session {
    fn is_write(&mut self, request: &[u8]) -> bool {
        let text = String::from_utf8_lossy(request).replace("COMMITTED", "");
        let last = |words: &[&str]| words.iter().filter_map(|word| text.rfind(word)).max();
        self.has_changes |= request.first() == Some(&BIND) || last(&CHANGES).is_some();
        let begin = last(&["BEGIN", "START TRANSACTION", "AND CHAIN"]);
        // `PostgresSink` ends the transaction of a single call with a request that has only END.
        let end = last(&["COMMIT", "ROLLBACK", "END\0"]);
        if begin.is_some() || end.is_some() {
            self.is_in_transaction = begin > end;
        }
        (end.is_some() || !self.is_in_transaction) && mem::take(&mut self.has_changes)
    }
}
