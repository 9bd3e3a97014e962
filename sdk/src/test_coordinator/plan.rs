//! Decides which request meets which fault. No I/O.

use std::net::SocketAddr;

use tokio::sync::{mpsc, oneshot};

use super::{RequestFilter, SeenRequest, relay::Intercepted};

/// What happens to a request or its response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum NetworkFault {
    /// The coordinator does not get the request, and the connection closes.
    LoseRequest,
    /// The request takes effect, and the connection closes without a response.
    LoseResponse,
    /// The coordinator gets the request twice, and the caller the second response.
    DeliverTwice,
    /// The coordinator does not get the request, and the connection stays open.
    Silence,
    /// The request takes effect, and the connection closes after half of the response's body.
    TruncateResponse,
    /// The request takes effect, and the response is a 200 with this body.
    ReplaceResponse(&'static str),
    /// The coordinator does not get the request, and a gateway responds with this status.
    GatewayError(u16),
}

/// Releases a held request. The inner sender reports that the coordinator has responded.
pub(super) type Release = oneshot::Sender<oneshot::Sender<()>>;

pub(super) enum Action {
    Inject(NetworkFault),
    /// Reports the arrival.
    Hold(Option<oneshot::Sender<Release>>),
}

struct Rule {
    filter: RequestFilter,
    action: Action,
    /// How often the rule fires. `None` means until the network is healed.
    times: Option<usize>,
    fired: usize,
    is_active: bool,
}

#[derive(Default)]
pub(super) struct Plan {
    pub(super) upstream: Option<SocketAddr>,
    pub(super) seen: Vec<SeenRequest>,
    /// Handles all requests in place of the rules.
    pub(super) interceptor: Option<mpsc::UnboundedSender<Intercepted>>,
    rules: Vec<Rule>,
}

impl Plan {
    pub(super) fn add(&mut self, filter: RequestFilter, action: Action, times: Option<usize>) {
        self.rules.push(Rule { filter, action, times, fired: 0, is_active: true });
    }

    pub(super) fn heal(&mut self) {
        for rule in &mut self.rules {
            rule.is_active = false;
        }
    }

    /// Records a request, and returns the action of the first rule that applies.
    pub(super) fn receive(&mut self, line: &str, operations: Vec<SeenRequest>) -> Option<Action> {
        let applies = |rule: &&mut Rule| {
            rule.is_active && rule.times != Some(rule.fired) && rule.filter.matches(line, &operations)
        };
        let action = self.rules.iter_mut().find(applies).map(|rule| {
            rule.fired += 1;
            match &mut rule.action {
                Action::Inject(fault) => Action::Inject(*fault),
                Action::Hold(arrived) => Action::Hold(arrived.take()),
            }
        });
        let fault = if let Some(Action::Inject(fault)) = action { Some(fault) } else { None };
        self.seen.extend(operations.into_iter().map(|seen| SeenRequest { fault, ..seen }));
        action
    }

    pub(super) fn unfired(&self) -> Vec<String> {
        let describe = |rule: &Rule| match rule.action {
            Action::Inject(fault) => format!("{fault:?} of {:?} (fired {} times)", rule.filter, rule.fired),
            Action::Hold(_) => format!("the hold of {:?}", rule.filter),
        };
        self.rules.iter().filter(|rule| rule.fired < rule.times.unwrap_or(1)).map(describe).collect()
    }
}
