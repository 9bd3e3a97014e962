//! The table of calls.

use ratified_core::Request;
use ratified_protocol::Problem;

use super::{
    handlers::{
        batch, check_back, clients, monitoring::MonitoringView, operators, participants, preserver,
        server_info::InfoEndpoint, transactions,
    },
    middleware::permissions::RequiredPermission,
    request::RequestParams,
};

/// Makes the state machine's request of what a call says.
pub(super) type ParseRequest = fn(RequestParams, &[u8]) -> Result<Request, Problem>;

/// A path and the calls it takes.
pub(super) struct Resource {
    pub(super) path: &'static str,
    pub(super) routes: &'static [Route],
}

/// A call.
pub(super) struct Route {
    pub(super) method: &'static str,
    pub(super) permission: RequiredPermission,
    pub(super) query_params: &'static [&'static str],
    pub(super) body: BodyKind,
    pub(super) handler: Handler,
}

/// What body a call takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BodyKind {
    Empty,
    Single,
    Batch,
}

/// Who answers a call.
pub(super) enum Handler {
    StateMachine(ParseRequest),
    ServerInfo(InfoEndpoint),
    Monitoring(MonitoringView),
    Backup,
}

impl Resource {
    /// The call with this method; HEAD is GET without the body.
    pub(super) fn route(&self, method: &str) -> Option<&'static Route> {
        let method = if method == "HEAD" { "GET" } else { method };
        self.routes.iter().find(|route| route.method == method)
    }

    pub(super) fn is_probe(&self) -> bool {
        self.routes
            .iter()
            .all(|route| matches!(route.handler, Handler::ServerInfo(InfoEndpoint::Health | InfoEndpoint::Ready)))
    }

    /// The `Allow` header.
    pub(super) fn allowed_methods(&self) -> String {
        let mut methods: Vec<_> = self.routes.iter().map(|route| route.method).collect();
        if methods.contains(&"GET") {
            methods.push("HEAD");
        }
        methods.push("OPTIONS");
        methods.join(", ")
    }
}

const fn post(needs: RequiredPermission, parse: ParseRequest) -> Route {
    post_with(needs, &[], parse)
}

const fn post_with(needs: RequiredPermission, query: &'static [&'static str], parse: ParseRequest) -> Route {
    Route {
        method: "POST",
        permission: needs,
        query_params: query,
        body: BodyKind::Single,
        handler: Handler::StateMachine(parse),
    }
}

/// What an operator does; it can be tried without effect.
const fn act(needs: RequiredPermission, parse: ParseRequest) -> Route {
    post_with(needs, &["dryRun"], parse)
}

const fn post_batch(needs: RequiredPermission, parse: ParseRequest) -> Route {
    Route {
        method: "POST",
        permission: needs,
        query_params: &[],
        body: BodyKind::Batch,
        handler: Handler::StateMachine(parse),
    }
}

const fn put(needs: RequiredPermission, parse: ParseRequest) -> Route {
    Route {
        method: "PUT",
        permission: needs,
        query_params: &[],
        body: BodyKind::Single,
        handler: Handler::StateMachine(parse),
    }
}

const fn get(needs: RequiredPermission, query: &'static [&'static str], parse: ParseRequest) -> Route {
    Route {
        method: "GET",
        permission: needs,
        query_params: query,
        body: BodyKind::Empty,
        handler: Handler::StateMachine(parse),
    }
}

const fn operation(needs: RequiredPermission, operation: InfoEndpoint) -> Route {
    Route {
        method: "GET",
        permission: needs,
        query_params: &[],
        body: BodyKind::Empty,
        handler: Handler::ServerInfo(operation),
    }
}

const fn view(needs: RequiredPermission, query: &'static [&'static str], view: MonitoringView) -> Route {
    Route {
        method: "GET",
        permission: needs,
        query_params: query,
        body: BodyKind::Empty,
        handler: Handler::Monitoring(view),
    }
}

const BACKUP: Route = Route {
    method: "POST",
    permission: RequiredPermission::Admin,
    query_params: &[],
    body: BodyKind::Single,
    handler: Handler::Backup,
};

const fn at(path: &'static str, routes: &'static [Route]) -> Resource {
    Resource { path, routes }
}

/// Every call of the protocol.
pub(super) const RESOURCES: &[Resource] = &[
    at("/v1", &[operation(RequiredPermission::Authenticated, InfoEndpoint::Version)]),
    at("/v1/whoami", &[operation(RequiredPermission::Authenticated, InfoEndpoint::WhoAmI)]),
    at("/v1/cluster", &[operation(RequiredPermission::Authenticated, InfoEndpoint::Cluster)]),
    at("/healthz", &[operation(RequiredPermission::Public, InfoEndpoint::Health)]),
    at("/readyz", &[operation(RequiredPermission::Public, InfoEndpoint::Ready)]),
    at("/metrics", &[operation(RequiredPermission::Metrics, InfoEndpoint::Metrics)]),
    at("/openapi.json", &[operation(RequiredPermission::Public, InfoEndpoint::OpenApi)]),
    at("/v1/config", &[view(RequiredPermission::Admin, &[], MonitoringView::Config)]),
    at("/v1/overview", &[view(RequiredPermission::Metrics, &[], MonitoringView::Overview)]),
    at(
        "/v1/events",
        &[view(RequiredPermission::List, &["after", "waitMs", "clientPrefix", "pageSize"], MonitoringView::Events)],
    ),
    at("/v1/clients", &[get(RequiredPermission::List, &["prefix", "sink", "pageSize", "pageToken"], clients::list)]),
    at("/v1/clients/{clientName}/open", &[post_with(RequiredPermission::Write, &["ifEpoch"], clients::open)]),
    at("/v1/clients/{clientName}/accept", &[act(RequiredPermission::OperateClient, operators::accept)]),
    at("/v1/clients/{clientName}/forget", &[act(RequiredPermission::OperateClient, operators::forget)]),
    at("/v1/clients/{clientName}/batch", &[post_batch(RequiredPermission::Write, batch::single_client)]),
    at("/v1/backup", &[BACKUP]),
    at("/v1/batch", &[post_batch(RequiredPermission::Authenticated, batch::multi_client)]),
    at(
        "/v1/clients/{clientName}/txns/{txnId}",
        &[
            put(RequiredPermission::Write, transactions::begin),
            get(RequiredPermission::Read, &["waitMs"], transactions::get),
        ],
    ),
    at("/v1/clients/{clientName}/txns/{txnId}/prepare", &[post(RequiredPermission::Write, transactions::prepare)]),
    at(
        "/v1/clients/{clientName}/txns/{txnId}/commit",
        &[post_with(RequiredPermission::Write, &["waitMs"], transactions::commit)],
    ),
    at(
        "/v1/clients/{clientName}/txns/{txnId}/abort",
        &[post_with(RequiredPermission::Write, &["waitMs"], transactions::abort)],
    ),
    at(
        "/v1/clients/{clientName}/txns/{txnId}/keep-alive",
        &[post(RequiredPermission::Write, transactions::keep_alive)],
    ),
    at("/v1/clients/{clientName}/txns/{txnId}/resolve", &[act(RequiredPermission::OperateClient, operators::resolve)]),
    at(
        "/v1/clients/{clientName}/txns/{txnId}/check",
        &[post(RequiredPermission::ApplyAsNamedInBody, check_back::check)],
    ),
    at("/v1/groups/{group}/checks", &[get(RequiredPermission::Apply, &["waitMs", "max"], check_back::checks)]),
    at(
        "/v1/clients/{clientName}/txns/{txnId}/participants/{participant}",
        &[put(RequiredPermission::Enlist, transactions::register)],
    ),
    at(
        "/v1/clients/{clientName}/txns/{txnId}/participants/{participant}/ack",
        &[post(RequiredPermission::Apply, transactions::ack)],
    ),
    at(
        "/v1/txns",
        &[get(
            RequiredPermission::List,
            &["state", "client", "clientPrefix", "olderThanMs", "txnId", "pageSize", "pageToken"],
            transactions::list,
        )],
    ),
    at(
        "/v1/stuck",
        &[get(
            RequiredPermission::OperatorList,
            &["olderThanMs", "clientPrefix", "pageSize", "pageToken"],
            operators::stuck,
        )],
    ),
    at(
        "/v1/participants",
        &[get(RequiredPermission::OperatorList, &["prefix", "pageSize", "pageToken"], operators::participants)],
    ),
    at(
        "/v1/participants/{participant}/decisions",
        &[get(RequiredPermission::Decisions, &["waitMs", "after"], participants::decisions)],
    ),
    at("/v1/participants/{participant}/retire", &[act(RequiredPermission::OperateParticipant, operators::retire)]),
    at(
        "/v1/participants/{participant}/reinstate",
        &[act(RequiredPermission::OperateParticipant, operators::reinstate)],
    ),
    at(
        "/v1/audit",
        &[get(RequiredPermission::OperatorList, &["after", "newest", "pageSize", "pageToken"], operators::audit)],
    ),
    at("/v1/preserver/{clientName}", &[get(RequiredPermission::Read, &[], preserver::list)]),
    at("/v1/preserver/{clientName}/{txnId}", &[get(RequiredPermission::Read, &[], preserver::lookup)]),
];
