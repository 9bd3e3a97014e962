//! Stands between a client and the coordinator, and treats chosen answers badly.

use std::{
    net::SocketAddr,
    sync::{Arc, Mutex},
};

use ratified_servers::{
    launcher::Address,
    proxy::{Call, Fault, FaultProxy, Hangup},
};

/// What happens to a request or its answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mischief {
    /// The request never arrives.
    LoseRequest,
    /// The request is carried out, its answer is lost.
    LoseAnswer,
    /// The request is carried out, half of its answer arrives.
    HalfAnswer,
    /// The request is carried out, a web page is the answer.
    Html,
    /// The request is carried out, an empty success is the answer.
    Empty,
    /// The request is carried out twice.
    Twice,
    /// The request never arrives, and nobody says so.
    Silence,
    /// A gateway says 502 without asking.
    BadGateway,
}

pub(crate) const EVERY_MISCHIEF: [Mischief; 7] = [
    Mischief::LoseRequest,
    Mischief::LoseAnswer,
    Mischief::HalfAnswer,
    Mischief::Html,
    Mischief::Empty,
    Mischief::Twice,
    Mischief::BadGateway,
];

impl Mischief {
    fn fault(self) -> Fault {
        match self {
            Self::LoseRequest => Fault::DropRequest,
            Self::LoseAnswer => Fault::DropAnswer,
            Self::HalfAnswer => Fault::TruncateMessage,
            Self::Html => Fault::HtmlAnswer,
            Self::Empty => Fault::EmptyAnswer,
            Self::Twice => Fault::DuplicateRequest,
            Self::Silence => Fault::Silence,
            Self::BadGateway => Fault::BadGateway,
        }
    }
}

struct Rule {
    /// What the request line must contain.
    target: &'static str,
    mischief: Mischief,
    left: usize,
}

pub(crate) struct Proxy {
    pub(crate) addr: SocketAddr,
    rules: Arc<Mutex<Vec<Rule>>>,
    _faults: FaultProxy,
}

impl Proxy {
    pub(crate) async fn start(upstream: SocketAddr) -> Self {
        let rules: Arc<Mutex<Vec<Rule>>> = Arc::default();
        let planned = rules.clone();
        let policy = Box::new(move |call: &Call<'_>| next_fault(&mut planned.lock().unwrap(), call));
        let faults = FaultProxy::start_with(Address::fixed(upstream), policy, Hangup::Close);
        Self { addr: faults.address(), rules, _faults: faults }
    }

    /// The next `times` requests whose request line contains `target` are treated so.
    pub(crate) fn plan(&self, target: &'static str, mischief: Mischief, times: usize) {
        self.rules.lock().unwrap().push(Rule { target, mischief, left: times });
    }

    /// Whether everything that was planned has happened.
    pub(crate) fn is_spent(&self) -> bool {
        self.rules.lock().unwrap().iter().all(|rule| rule.left == 0)
    }
}

fn next_fault(rules: &mut [Rule], call: &Call<'_>) -> Fault {
    let line = format!("{} {} HTTP/1.1", call.method, call.path);
    let Some(rule) = rules.iter_mut().find(|rule| rule.left > 0 && line.contains(rule.target)) else {
        return Fault::Pass;
    };
    rule.left -= 1;
    rule.mischief.fault()
}
