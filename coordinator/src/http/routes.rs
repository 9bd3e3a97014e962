//! The table of calls.

use ratified_core::Request;
use ratified_protocol::Problem;

use super::{
    handlers::{
        batch, check_back, clients, monitoring::View, operators, participants, preserver, server_info::Operation,
        transactions,
    },
    middleware::permissions::Needs,
    request::Target,
};

/// Makes the state machine's request of what a call says.
pub(super) type Parse = fn(Target, &[u8]) -> Result<Request, Problem>;

/// A path and the calls it takes.
pub(super) struct Resource {
    pub(super) path: &'static str,
    pub(super) routes: &'static [Route],
}

/// A call.
pub(super) struct Route {
    pub(super) method: &'static str,
    pub(super) needs: Needs,
    pub(super) query: &'static [&'static str],
    pub(super) takes: Takes,
    pub(super) action: Action,
}

/// What body a call takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Takes {
    Nothing,
    Body,
    Batch,
}

/// Who answers a call.
pub(super) enum Action {
    Core(Parse),
    Operation(Operation),
    View(View),
    Backup,
}

impl Resource {
    /// The call with this method; HEAD is GET without the body.
    pub(super) fn route(&self, method: &str) -> Option<&'static Route> {
        let method = if method == "HEAD" { "GET" } else { method };
        self.routes.iter().find(|route| route.method == method)
    }

    pub(super) fn is_probe(&self) -> bool {
        self.routes.iter().all(|route| matches!(route.action, Action::Operation(Operation::Health | Operation::Ready)))
    }

    /// The `Allow` header.
    pub(super) fn allow(&self) -> String {
        let mut methods: Vec<_> = self.routes.iter().map(|route| route.method).collect();
        if methods.contains(&"GET") {
            methods.push("HEAD");
        }
        methods.push("OPTIONS");
        methods.join(", ")
    }
}

const fn post(needs: Needs, parse: Parse) -> Route {
    post_with(needs, &[], parse)
}

const fn post_with(needs: Needs, query: &'static [&'static str], parse: Parse) -> Route {
    Route { method: "POST", needs, query, takes: Takes::Body, action: Action::Core(parse) }
}

/// What an operator does; it can be tried without effect.
const fn act(needs: Needs, parse: Parse) -> Route {
    post_with(needs, &["dryRun"], parse)
}

const fn post_batch(needs: Needs, parse: Parse) -> Route {
    Route { method: "POST", needs, query: &[], takes: Takes::Batch, action: Action::Core(parse) }
}

const fn put(needs: Needs, parse: Parse) -> Route {
    Route { method: "PUT", needs, query: &[], takes: Takes::Body, action: Action::Core(parse) }
}

const fn get(needs: Needs, query: &'static [&'static str], parse: Parse) -> Route {
    Route { method: "GET", needs, query, takes: Takes::Nothing, action: Action::Core(parse) }
}

const fn operation(needs: Needs, operation: Operation) -> Route {
    Route { method: "GET", needs, query: &[], takes: Takes::Nothing, action: Action::Operation(operation) }
}

const fn view(needs: Needs, query: &'static [&'static str], view: View) -> Route {
    Route { method: "GET", needs, query, takes: Takes::Nothing, action: Action::View(view) }
}

const BACKUP: Route =
    Route { method: "POST", needs: Needs::Admin, query: &[], takes: Takes::Body, action: Action::Backup };

const fn at(path: &'static str, routes: &'static [Route]) -> Resource {
    Resource { path, routes }
}

/// Every call of the protocol.
pub(super) const RESOURCES: &[Resource] = &[
    at("/v1", &[operation(Needs::Credential, Operation::Version)]),
    at("/v1/whoami", &[operation(Needs::Credential, Operation::WhoAmI)]),
    at("/v1/cluster", &[operation(Needs::Credential, Operation::Cluster)]),
    at("/healthz", &[operation(Needs::Nothing, Operation::Health)]),
    at("/readyz", &[operation(Needs::Nothing, Operation::Ready)]),
    at("/metrics", &[operation(Needs::Metrics, Operation::Metrics)]),
    at("/openapi.json", &[operation(Needs::Nothing, Operation::OpenApi)]),
    at("/v1/config", &[view(Needs::Admin, &[], View::Config)]),
    at("/v1/overview", &[view(Needs::Metrics, &[], View::Overview)]),
    at("/v1/events", &[view(Needs::Listing, &["after", "waitMs", "clientPrefix", "pageSize"], View::Events)]),
    at("/v1/clients", &[get(Needs::Listing, &["prefix", "sink", "pageSize", "pageToken"], clients::list)]),
    at("/v1/clients/{clientName}/open", &[post_with(Needs::Write, &["ifEpoch"], clients::open)]),
    at("/v1/clients/{clientName}/accept", &[act(Needs::OperateClient, operators::accept)]),
    at("/v1/clients/{clientName}/forget", &[act(Needs::OperateClient, operators::forget)]),
    at("/v1/clients/{clientName}/batch", &[post_batch(Needs::Write, batch::batch)]),
    at("/v1/backup", &[BACKUP]),
    at("/v1/batch", &[post_batch(Needs::Credential, batch::many)]),
    at(
        "/v1/clients/{clientName}/txns/{txnId}",
        &[put(Needs::Write, transactions::begin), get(Needs::Read, &["waitMs"], transactions::get)],
    ),
    at("/v1/clients/{clientName}/txns/{txnId}/prepare", &[post(Needs::Write, transactions::prepare)]),
    at("/v1/clients/{clientName}/txns/{txnId}/commit", &[post_with(Needs::Write, &["waitMs"], transactions::commit)]),
    at("/v1/clients/{clientName}/txns/{txnId}/abort", &[post_with(Needs::Write, &["waitMs"], transactions::abort)]),
    at("/v1/clients/{clientName}/txns/{txnId}/keep-alive", &[post(Needs::Write, transactions::keep_alive)]),
    at("/v1/clients/{clientName}/txns/{txnId}/resolve", &[act(Needs::OperateClient, operators::resolve)]),
    at("/v1/clients/{clientName}/txns/{txnId}/check", &[post(Needs::ApplyNamed, check_back::check)]),
    at("/v1/groups/{group}/checks", &[get(Needs::Apply, &["waitMs", "max"], check_back::checks)]),
    at(
        "/v1/clients/{clientName}/txns/{txnId}/participants/{participant}",
        &[put(Needs::Enlist, transactions::register)],
    ),
    at(
        "/v1/clients/{clientName}/txns/{txnId}/participants/{participant}/ack",
        &[post(Needs::Apply, transactions::ack)],
    ),
    at(
        "/v1/txns",
        &[get(
            Needs::Listing,
            &["state", "client", "clientPrefix", "olderThanMs", "txnId", "pageSize", "pageToken"],
            transactions::list,
        )],
    ),
    at(
        "/v1/stuck",
        &[get(Needs::Overseeing, &["olderThanMs", "clientPrefix", "pageSize", "pageToken"], operators::stuck)],
    ),
    at("/v1/participants", &[get(Needs::Overseeing, &["prefix", "pageSize", "pageToken"], operators::participants)]),
    at(
        "/v1/participants/{participant}/decisions",
        &[get(Needs::Decisions, &["waitMs", "after"], participants::decisions)],
    ),
    at("/v1/participants/{participant}/retire", &[act(Needs::OperateParticipant, operators::retire)]),
    at("/v1/participants/{participant}/reinstate", &[act(Needs::OperateParticipant, operators::reinstate)]),
    at("/v1/audit", &[get(Needs::Overseeing, &["after", "newest", "pageSize", "pageToken"], operators::audit)]),
    at("/v1/preserver/{clientName}", &[get(Needs::Read, &[], preserver::list)]),
    at("/v1/preserver/{clientName}/{txnId}", &[get(Needs::Read, &[], preserver::lookup)]),
];
