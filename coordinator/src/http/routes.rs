//! The route table: every path and method of the API, with its permission, parameters, body kind and handler.
//!
//! `dispatch.rs` validates each request against its entry. `http_tests.rs` checks the table against `openapi.json`.
//!
//! The paths use these terms:
//!
//! - A *client* is a named producer of transactions, like a Kafka transactional id.
//! - A *participant* is a service that fetches a transaction's decision, applies it and acknowledges it.
//! - A *check* is the coordinator's request to a *group* of producers for the outcome of a prepared transaction.
//! - The *preserver* keeps the outcomes of finished transactions.
//! - Operators `resolve` (commit or abort) a transaction, `forget` (delete) a client, `accept` (unblock) a client after
//!   a restore, and `retire` (stop waiting for) or `reinstate` a participant.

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

/// Builds a state machine request from an HTTP request's parameters and body.
pub(super) type ParseRequest = fn(RequestParams, &[u8]) -> Result<Request, Problem>;

/// A path, with one route for each method that it supports.
pub(super) struct Resource {
    pub(super) path: &'static str,
    pub(super) routes: &'static [Route],
}

/// One method of one path.
pub(super) struct Route {
    pub(super) method: &'static str,
    pub(super) permission: RequiredPermission,
    /// The accepted query parameters. Any other is rejected.
    pub(super) query_params: &'static [&'static str],
    pub(super) body: BodyKind,
    pub(super) handler: Handler,
}

/// Whether a route reads a body, and which size limit applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BodyKind {
    /// The body is ignored.
    Empty,
    /// One operation, up to `max_body_bytes`.
    Single,
    /// Many operations, up to `max_batch_body_bytes`.
    Batch,
}

pub(super) enum Handler {
    /// The request is parsed by this function and queued for the state machine.
    StateMachine(ParseRequest),
    /// An endpoint that works before the store is loaded.
    ServerInfo(InfoEndpoint),
    /// A read-only view that needs a loaded store, but no state machine request.
    Monitoring(MonitoringView),
    Backup,
}

impl Resource {
    /// Returns the route for `method`. `HEAD` uses the `GET` route.
    pub(super) fn route(&self, method: &str) -> Option<&'static Route> {
        let method = if method == "HEAD" { "GET" } else { method };
        self.routes.iter().find(|route| route.method == method)
    }

    /// Returns whether this is the liveness or the readiness probe.
    pub(super) fn is_probe(&self) -> bool {
        self.routes
            .iter()
            .all(|route| matches!(route.handler, Handler::ServerInfo(InfoEndpoint::Health | InfoEndpoint::Ready)))
    }

    pub(super) fn allowed_methods(&self) -> String {
        let mut methods: Vec<_> = self.routes.iter().map(|route| route.method).collect();
        if methods.contains(&"GET") {
            methods.push("HEAD");
        }
        methods.push("OPTIONS");
        methods.join(", ")
    }
}

const fn post(permission: RequiredPermission, parse: ParseRequest) -> Route {
    post_with_query(permission, &[], parse)
}

const fn post_with_query(
    permission: RequiredPermission,
    query_params: &'static [&'static str],
    parse: ParseRequest,
) -> Route {
    Route { method: "POST", permission, query_params, body: BodyKind::Single, handler: Handler::StateMachine(parse) }
}

/// Builds the route of an operator action. With `dryRun`, the action is only previewed.
const fn operator_action(permission: RequiredPermission, parse: ParseRequest) -> Route {
    post_with_query(permission, &["dryRun"], parse)
}

const fn post_batch(permission: RequiredPermission, parse: ParseRequest) -> Route {
    Route {
        method: "POST",
        permission,
        query_params: &[],
        body: BodyKind::Batch,
        handler: Handler::StateMachine(parse),
    }
}

const fn put(permission: RequiredPermission, parse: ParseRequest) -> Route {
    Route {
        method: "PUT",
        permission,
        query_params: &[],
        body: BodyKind::Single,
        handler: Handler::StateMachine(parse),
    }
}

const fn get(permission: RequiredPermission, query_params: &'static [&'static str], parse: ParseRequest) -> Route {
    Route { method: "GET", permission, query_params, body: BodyKind::Empty, handler: Handler::StateMachine(parse) }
}

const fn server_info(permission: RequiredPermission, endpoint: InfoEndpoint) -> Route {
    Route {
        method: "GET",
        permission,
        query_params: &[],
        body: BodyKind::Empty,
        handler: Handler::ServerInfo(endpoint),
    }
}

const fn monitoring(
    permission: RequiredPermission,
    query_params: &'static [&'static str],
    view: MonitoringView,
) -> Route {
    Route { method: "GET", permission, query_params, body: BodyKind::Empty, handler: Handler::Monitoring(view) }
}

const BACKUP: Route = Route {
    method: "POST",
    permission: RequiredPermission::Admin,
    query_params: &[],
    body: BodyKind::Single,
    handler: Handler::Backup,
};

const fn resource(path: &'static str, routes: &'static [Route]) -> Resource {
    Resource { path, routes }
}

/// All paths of the API. The metrics identify a path by its index in this table.
pub(super) const RESOURCES: &[Resource] = &[
    resource("/v1", &[server_info(RequiredPermission::Authenticated, InfoEndpoint::Version)]),
    resource("/v1/whoami", &[server_info(RequiredPermission::Authenticated, InfoEndpoint::WhoAmI)]),
    resource("/v1/cluster", &[server_info(RequiredPermission::Authenticated, InfoEndpoint::Cluster)]),
    resource("/healthz", &[server_info(RequiredPermission::Public, InfoEndpoint::Health)]),
    resource("/readyz", &[server_info(RequiredPermission::Public, InfoEndpoint::Ready)]),
    resource("/metrics", &[server_info(RequiredPermission::Metrics, InfoEndpoint::Metrics)]),
    resource("/openapi.json", &[server_info(RequiredPermission::Public, InfoEndpoint::OpenApi)]),
    resource("/v1/config", &[monitoring(RequiredPermission::Admin, &[], MonitoringView::Config)]),
    resource("/v1/overview", &[monitoring(RequiredPermission::Metrics, &[], MonitoringView::Overview)]),
    resource(
        "/v1/events",
        &[monitoring(
            RequiredPermission::List,
            &["after", "waitMs", "clientPrefix", "pageSize"],
            MonitoringView::Events,
        )],
    ),
    resource(
        "/v1/clients",
        &[get(RequiredPermission::List, &["prefix", "sink", "pageSize", "pageToken"], clients::list)],
    ),
    resource(
        "/v1/clients/{clientName}/open",
        &[post_with_query(RequiredPermission::Write, &["ifEpoch"], clients::open)],
    ),
    resource(
        "/v1/clients/{clientName}/accept",
        &[operator_action(RequiredPermission::OperateClient, operators::accept)],
    ),
    resource(
        "/v1/clients/{clientName}/forget",
        &[operator_action(RequiredPermission::OperateClient, operators::forget)],
    ),
    resource("/v1/clients/{clientName}/batch", &[post_batch(RequiredPermission::Write, batch::single_client)]),
    resource("/v1/backup", &[BACKUP]),
    resource("/v1/batch", &[post_batch(RequiredPermission::Authenticated, batch::multi_client)]),
    resource(
        "/v1/clients/{clientName}/txns/{txnId}",
        &[
            put(RequiredPermission::Write, transactions::begin),
            get(RequiredPermission::Read, &["waitMs"], transactions::get),
        ],
    ),
    resource(
        "/v1/clients/{clientName}/txns/{txnId}/prepare",
        &[post(RequiredPermission::Write, transactions::prepare)],
    ),
    resource(
        "/v1/clients/{clientName}/txns/{txnId}/commit",
        &[post_with_query(RequiredPermission::Write, &["waitMs"], transactions::commit)],
    ),
    resource(
        "/v1/clients/{clientName}/txns/{txnId}/abort",
        &[post_with_query(RequiredPermission::Write, &["waitMs"], transactions::abort)],
    ),
    resource(
        "/v1/clients/{clientName}/txns/{txnId}/keep-alive",
        &[post(RequiredPermission::Write, transactions::keep_alive)],
    ),
    resource(
        "/v1/clients/{clientName}/txns/{txnId}/resolve",
        &[operator_action(RequiredPermission::OperateClient, operators::resolve)],
    ),
    resource(
        "/v1/clients/{clientName}/txns/{txnId}/check",
        &[post(RequiredPermission::ApplyAsNamedInBody, check_back::check)],
    ),
    resource("/v1/groups/{group}/checks", &[get(RequiredPermission::Apply, &["waitMs", "max"], check_back::checks)]),
    resource(
        "/v1/clients/{clientName}/txns/{txnId}/participants/{participant}",
        &[put(RequiredPermission::Enlist, transactions::register)],
    ),
    resource(
        "/v1/clients/{clientName}/txns/{txnId}/participants/{participant}/ack",
        &[post(RequiredPermission::Apply, transactions::ack)],
    ),
    resource(
        "/v1/txns",
        &[get(
            RequiredPermission::List,
            &["state", "client", "clientPrefix", "olderThanMs", "txnId", "pageSize", "pageToken"],
            transactions::list,
        )],
    ),
    resource(
        "/v1/stuck",
        &[get(
            RequiredPermission::OperatorList,
            &["olderThanMs", "clientPrefix", "pageSize", "pageToken"],
            operators::stuck,
        )],
    ),
    resource(
        "/v1/participants",
        &[get(RequiredPermission::OperatorList, &["prefix", "pageSize", "pageToken"], operators::participants)],
    ),
    resource(
        "/v1/participants/{participant}/decisions",
        &[get(RequiredPermission::Decisions, &["waitMs", "after"], participants::decisions)],
    ),
    resource(
        "/v1/participants/{participant}/retire",
        &[operator_action(RequiredPermission::OperateParticipant, operators::retire)],
    ),
    resource(
        "/v1/participants/{participant}/reinstate",
        &[operator_action(RequiredPermission::OperateParticipant, operators::reinstate)],
    ),
    resource(
        "/v1/audit",
        &[get(RequiredPermission::OperatorList, &["after", "newest", "pageSize", "pageToken"], operators::audit)],
    ),
    resource("/v1/preserver/{clientName}", &[get(RequiredPermission::Read, &[], preserver::list)]),
    resource("/v1/preserver/{clientName}/{txnId}", &[get(RequiredPermission::Read, &[], preserver::lookup)]),
];
