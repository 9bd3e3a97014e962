//! Injects the faults that a policy chooses into calls to a coordinator.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, ErrorKind, Write as _},
    net::{SocketAddr, TcpStream},
    sync::{Arc, Mutex},
    thread,
    time::{Duration, Instant},
};

use super::{Call, Fault, HttpProxy, Policy, Request, Response, http::Hangup, policy::kind_of};
use crate::launcher::Address;

/// The longest delay of a request or a response. Callers in the tests time out much earlier.
const HOLD: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// A proxy that loses, repeats, delays and damages requests and responses. Stops when dropped.
pub struct FaultProxy {
    http: HttpProxy,
    shared: Arc<Shared>,
}

struct Shared {
    upstream: Address,
    policy: Mutex<Policy>,
    injected: Mutex<BTreeMap<Fault, u64>>,
    /// The number of calls of each kind.
    seen: Mutex<BTreeMap<String, u64>>,
    /// The paths of the transactions that have begun.
    begun: Mutex<BTreeSet<String>>,
}

impl FaultProxy {
    /// Starts a proxy that follows `upstream` across restarts, and ends connections with a reset.
    ///
    /// # Panics
    /// When it cannot listen.
    pub fn start(upstream: Address, policy: Policy) -> Self {
        let shared = Arc::new(Shared {
            upstream,
            policy: Mutex::new(policy),
            injected: Mutex::default(),
            seen: Mutex::default(),
            begun: Mutex::default(),
        });
        let serving = shared.clone();
        Self {
            http: HttpProxy::start_raw(Hangup::Reset, move |request, caller| serving.serve(request, caller)),
            shared,
        }
    }

    /// The address for callers.
    pub fn address(&self) -> SocketAddr {
        self.http.address()
    }

    /// The base URL for callers.
    pub fn url(&self) -> String {
        self.http.url()
    }

    /// How often each fault was injected.
    pub fn injected(&self) -> BTreeMap<Fault, u64> {
        self.shared.injected.lock().unwrap().clone()
    }

    /// The number of calls so far.
    pub fn calls(&self) -> u64 {
        self.shared.seen.lock().unwrap().values().sum()
    }

    /// The number of calls of this [kind](Call::kind) so far.
    pub fn seen(&self, kind: &str) -> u64 {
        self.shared.seen.lock().unwrap().get(kind).copied().unwrap_or_default()
    }
}

impl Shared {
    /// An error ends the connection.
    fn serve(self: &Arc<Self>, request: &Request, mut caller: &TcpStream) -> io::Result<()> {
        let hang_up = || Err(ErrorKind::ConnectionAborted.into());
        let response = match self.choose_fault(request) {
            Fault::Pass => self.forward(request)?,
            Fault::DropRequest => return hang_up(),
            Fault::DropResponse => return self.forward(request).and(hang_up()),
            Fault::DelayResponse => {
                let response = self.forward(request)?;
                wait_for_hangup(caller, self.next_begin())?;
                response
            }
            Fault::LateRequest => return self.forward_late(request, caller).and(hang_up()),
            Fault::DuplicateRequest => self.forward(request).and_then(|_| self.forward(request))?,
            Fault::TruncateResponse => {
                let response = self.forward(request)?;
                let bytes = response.encode(request);
                return caller.write_all(&bytes[..bytes.len() - response.body.len().div_ceil(2)]).and(hang_up());
            }
            Fault::Unavailable => invented(503, "text/plain", "no healthy upstream"),
            Fault::TooMany => invented(429, "text/plain", "slow down"),
            Fault::Html => invented(200, "text/html", "<html><body>Please log in</body></html>"),
            Fault::EmptyBody => invented(200, "application/json", ""),
        };
        caller.write_all(&response.encode(request))
    }

    fn choose_fault(&self, request: &Request) -> Fault {
        let kind = kind_of(&request.method, &request.path);
        let nth = {
            let mut seen = self.seen.lock().unwrap();
            let count = seen.entry(kind.clone()).or_default();
            *count += 1;
            *count - 1
        };
        let call = Call { kind: &kind, nth, method: &request.method, path: &request.path };
        let fault = (self.policy.lock().unwrap())(&call);
        *self.injected.lock().unwrap().entry(fault).or_default() += 1;
        fault
    }

    fn forward(&self, request: &Request) -> io::Result<Response> {
        let response = request.send(self.upstream.current().ok_or(ErrorKind::NotConnected)?)?;
        if kind_of(&request.method, &request.path) == "begin" {
            self.begun.lock().unwrap().insert(request.path.clone());
        }
        Ok(response)
    }

    /// Forwards the request after the caller has given up on it and begun another transaction.
    fn forward_late(self: &Arc<Self>, request: &Request, caller: &TcpStream) -> io::Result<()> {
        let deadline = Instant::now() + HOLD;
        wait_for_hangup(caller, || Instant::now() >= deadline)?;
        let is_due = self.next_begin();
        let shared = self.clone();
        let request = request.clone();
        thread::spawn(move || {
            while !is_due() {
                thread::sleep(POLL_INTERVAL);
            }
            let _ = shared.forward(&request);
        });
        Ok(())
    }

    /// A condition that holds once another transaction has begun, or after [`HOLD`].
    fn next_begin(self: &Arc<Self>) -> impl Fn() -> bool + use<> {
        let shared = self.clone();
        let before = self.begun.lock().unwrap().len();
        let deadline = Instant::now() + HOLD;
        move || shared.begun.lock().unwrap().len() > before || Instant::now() >= deadline
    }
}

/// Waits until the caller closes its connection, or until `should_stop` holds.
fn wait_for_hangup(caller: &TcpStream, should_stop: impl Fn() -> bool) -> io::Result<()> {
    let is_pending = |error: io::Error| matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted);
    caller.set_read_timeout(Some(POLL_INTERVAL))?;
    while !should_stop() && caller.peek(&mut [0]).is_err_and(is_pending) {}
    caller.set_read_timeout(None)
}

/// A response that is not the coordinator's.
fn invented(status: u16, content_type: &str, body: &str) -> Response {
    let mut response = Response::new(status, content_type, body);
    response.headers.insert("retry-after".to_owned(), "0".to_owned());
    response
}
