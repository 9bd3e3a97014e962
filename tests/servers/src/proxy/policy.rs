//! The faults that a [`FaultProxy`](super::FaultProxy) can inject, and the policies that choose one for each request.

use std::hash::{DefaultHasher, Hash, Hasher};

/// What the proxy does with one request and its response.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Fault {
    /// Forwards both unchanged.
    Pass,
    /// Resets the connection without forwarding the request.
    DropRequest,
    /// Forwards the request, and resets the connection instead of returning the response.
    DropResponse,
    /// Forwards the request, and holds the response until another transaction has begun or the caller has given up.
    DelayResponse,
    /// Holds the request until the caller has given up, and forwards it after the caller's next transaction has begun.
    LateRequest,
    /// Forwards the request twice, and returns the second response.
    DuplicateRequest,
    /// Forwards the request, and returns only half of the response's body.
    TruncateResponse,
    /// Responds with a load balancer's 503, without forwarding.
    Unavailable,
    /// Responds with 429 and `Retry-After`, without forwarding.
    TooMany,
    /// Responds with 200 and an HTML login page, without forwarding.
    Html,
    /// Responds with 200 and an empty body, without forwarding.
    EmptyBody,
}

impl Fault {
    /// The faults that [`seeded`] draws from. Changing the list changes what each seed does.
    pub const ALL: [Self; 10] = [
        Self::DropRequest,
        Self::DropResponse,
        Self::DelayResponse,
        Self::LateRequest,
        Self::DuplicateRequest,
        Self::TruncateResponse,
        Self::Unavailable,
        Self::TooMany,
        Self::Html,
        Self::EmptyBody,
    ];
}

/// A request as a policy sees it.
#[derive(Debug, Clone, Copy)]
pub struct Call<'a> {
    /// `begin`, `prepare`, `commit`, `open` and so on.
    pub kind: &'a str,
    /// How many calls of this kind were seen before.
    pub nth: u64,
    /// The HTTP method.
    pub method: &'a str,
    /// The path, with the query.
    pub path: &'a str,
}

/// Decides what happens to a request.
pub type Policy = Box<dyn FnMut(&Call<'_>) -> Fault + Send>;

/// Returns a policy that injects no fault.
pub fn pass() -> Policy {
    Box::new(|_| Fault::Pass)
}

/// Returns a policy that injects this fault into every second call of each kind, beginning with the first.
pub fn only(fault: Fault) -> Policy {
    Box::new(move |call| if call.nth.is_multiple_of(2) { fault } else { Fault::Pass })
}

/// Returns a policy that injects a random fault into `percent` percent of the calls. For a given seed, the n-th call of
/// a kind always gets the same fault.
pub fn seeded(seed: u64, percent: u64) -> Policy {
    Box::new(move |call| {
        let mut hasher = DefaultHasher::new();
        (seed, call.kind, call.nth).hash(&mut hasher);
        let hash = hasher.finish();
        if hash % 100 >= percent {
            return Fault::Pass;
        }
        let index = usize::try_from(hash / 100 % Fault::ALL.len() as u64).unwrap_or_default();
        Fault::ALL[index]
    })
}

/// Returns the name of a request's operation. It is the last path segment, unless that segment is an id or a name.
pub(super) fn kind_of(method: &str, path: &str) -> String {
    let path = path.split('?').next().unwrap_or_default();
    let segments: Vec<_> = path.split('/').skip(1).collect();
    match (method, segments.as_slice()) {
        ("PUT", [_, "clients", _, "txns", _]) => "begin".to_owned(),
        ("GET", [_, "clients", _, "txns", _]) => "get".to_owned(),
        ("PUT", [.., "participants", _]) => "register".to_owned(),
        (_, [.., last]) => (*last).to_owned(),
        _ => String::new(),
    }
}
