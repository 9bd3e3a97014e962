//! Each fault has the documented effect on the caller and on the server.

use std::{
    io::{self, ErrorKind},
    net::TcpStream,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::Duration,
};

use ratified_servers::{
    launcher::Address,
    process::wait_for,
    proxy::{Call, Fault, FaultProxy, HttpProxy, Request, Response, only, pass, seeded},
};

const FIRST: &str = "/v1/clients/c/txns/1";

/// A proxy that injects one fault, in front of a server that numbers its responses.
struct Setup {
    proxy: FaultProxy,
    count: Arc<AtomicU64>,
    _server: HttpProxy,
}

impl Setup {
    fn start(fault: Fault) -> Self {
        let count = Arc::new(AtomicU64::new(0));
        let counter = count.clone();
        let server = HttpProxy::start(move |request| {
            let number = counter.fetch_add(1, Ordering::SeqCst) + 1;
            Ok(Response::new(200, "text/plain", format!("{number}: {} {}", request.path, request.text())))
        });
        let proxy = FaultProxy::start(Address::fixed(server.address()), only(fault));
        Self { proxy, count, _server: server }
    }

    fn forwarded(&self) -> u64 {
        self.count.load(Ordering::SeqCst)
    }

    fn begin(&self, path: &str) -> Result<(u16, String), ErrorKind> {
        summary(Request::new("PUT", path, "body").send(self.proxy.address()))
    }

    /// Begins the first transaction, and checks that no response arrives.
    fn give_up(&self) {
        let caller = TcpStream::connect(self.proxy.address()).unwrap();
        caller.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
        assert_eq!(summary(Request::new("PUT", FIRST, "body").send_on(&caller)), Err(ErrorKind::WouldBlock));
        wait_for("the request", || (self.proxy.seen("begin") == 1).then_some(()));
    }
}

fn summary(response: io::Result<Response>) -> Result<(u16, String), ErrorKind> {
    response.map(|response| (response.status, response.text())).map_err(|error| error.kind())
}

#[test]
fn each_fault_has_its_documented_effect() {
    let page = "<html><body>Please log in</body></html>";
    for (fault, seen, forwarded) in [
        (Fault::Pass, Some((200, "1: /v1/clients/c/txns/1 body")), 1),
        (Fault::DropRequest, None, 0),
        (Fault::DropResponse, None, 1),
        (Fault::DuplicateRequest, Some((200, "2: /v1/clients/c/txns/1 body")), 2),
        (Fault::TruncateResponse, None, 1),
        (Fault::Unavailable, Some((503, "no healthy upstream")), 0),
        (Fault::TooMany, Some((429, "slow down")), 0),
        (Fault::Html, Some((200, page)), 0),
        (Fault::EmptyBody, Some((200, "")), 0),
    ] {
        let setup = Setup::start(fault);
        let expected = seen.map(|(status, body)| (status, body.to_owned())).ok_or(ErrorKind::ConnectionReset);
        assert_eq!(setup.begin(FIRST), expected, "{fault:?}");
        assert_eq!(setup.forwarded(), forwarded, "{fault:?}");
        assert_eq!(setup.proxy.injected().get(&fault), Some(&1));
        assert_eq!(setup.proxy.seen("begin"), 1);
    }
}

#[test]
fn a_late_request_arrives_after_the_next_transaction_has_begun() {
    let setup = Setup::start(Fault::LateRequest);
    setup.give_up();
    assert_eq!(setup.forwarded(), 0);
    let next = "/v1/clients/c/txns/2";
    assert_eq!(setup.begin(next), Ok((200, format!("1: {next} body"))));
    wait_for("the late request", || (setup.forwarded() == 2).then_some(()));
}

#[test]
fn a_delayed_response_is_held_although_its_request_was_forwarded() {
    let setup = Setup::start(Fault::DelayResponse);
    setup.give_up();
    wait_for("the request", || (setup.forwarded() == 1).then_some(()));
}

#[test]
fn a_delayed_response_arrives_when_the_next_transaction_has_begun() {
    let setup = Setup::start(Fault::DelayResponse);
    thread::scope(|scope| {
        let slow = scope.spawn(|| setup.begin(FIRST));
        wait_for("the first request", || (setup.forwarded() == 1).then_some(()));
        setup.begin("/v1/clients/c/txns/2").unwrap();
        assert_eq!(slow.join().unwrap(), Ok((200, format!("1: {FIRST} body"))));
    });
}

#[test]
fn the_same_seed_gives_the_same_faults() {
    let commit = |nth| Call { kind: "commit", nth, method: "POST", path: "" };
    let draw = |seed| {
        let mut policy = seeded(seed, 50);
        (0..500).map(|nth| policy(&commit(nth))).collect::<Vec<_>>()
    };
    assert_eq!(draw(1), draw(1));
    assert_ne!(draw(1), draw(2));
    let drawn = draw(1);
    assert!(Fault::ALL.iter().all(|fault| drawn.contains(fault)), "every fault occurs");
    let passed = drawn.iter().filter(|fault| **fault == Fault::Pass).count();
    assert!((200..300).contains(&passed), "{passed}");
    assert_eq!(pass()(&commit(0)), Fault::Pass);
}
