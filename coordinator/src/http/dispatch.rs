//! Takes one request through the middleware to its handler.
//!
//! 1. Match the path and method against the route table.
//! 2. Check `Origin` and `Host`.
//! 3. Authenticate the caller, and apply its rate limit.
//! 4. Parse the path, query and headers, and check the caller's permissions on the names in them.
//! 5. Read the body, parse it, and check the caller's permissions on the names in it.
//! 6. Queue the request for the *writer*, the thread that runs the state machine and makes its changes durable. In a
//!    cluster, the state is divided into *partitions*, and the request goes to the coordinator that owns its partition.
//!
//! The first step that fails determines the error. This layer decides nothing about transactions: the state machine
//! does, after step 6.

use std::time::Instant;

use axum::{
    body::Body,
    extract::Request,
    http::{HeaderValue, Method, StatusCode, header, request::Parts},
    response::Response,
};
use ratified_cluster::partition::Partition;
use ratified_protocol::{Code, EmptyRequest, Problem, TraceParent, decode_body};

use super::{
    connection::ConnectionInfo,
    forwarding,
    forwarding::{Forwarder, RoutedRequest},
    frontend::Frontend,
    handlers::{
        backup, server_info,
        submit::{PartitionRequest, execute},
    },
    middleware::{
        body::{BufferedBody, IncomingBody},
        forwarded, known_store, origin, permissions,
        permissions::Rejection,
        trace_context,
    },
    request::{RequestParams, UNCOUNTED_BODY_BYTES},
    response::{empty_response, error_response},
    route_match,
    route_match::RouteMatch,
    routes::{BodyKind, Handler, RESOURCES, Resource},
};
use crate::ui;

/// Serves a request for the API or the dashboard, and records its metrics. `forwarder` is `Some` only in a cluster.
pub(super) async fn handle_request(frontend: &Frontend, forwarder: Option<Forwarder>, request: Request) -> Response {
    let started = Instant::now();
    let (parts, body) = request.into_parts();
    let mut body = IncomingBody::new(&parts.headers, body);
    // `label_index` selects the `route` label under which the metrics count the response. The labels are each API path
    // in the order of `RESOURCES`, then one for all dashboard files, then one for unknown paths.
    let (label_index, response) = match RouteMatch::find(parts.uri.path()) {
        Some(matched) => {
            let result = serve_api(frontend, forwarder, &matched, &parts, &mut body).await;
            let response = result.unwrap_or_else(Rejection::into_response);
            let status = response.status().as_u16();
            let elapsed = started.elapsed();
            frontend.metrics().http.record_latency(matched.index, status, elapsed);
            trace_context::record_span(frontend, &parts, matched.resource.path, status, elapsed);
            (matched.index, response)
        }
        None => match ui::file(parts.uri.path()) {
            Some(file) => {
                let result = serve_dashboard_file(frontend, &parts, file);
                (RESOURCES.len(), result.unwrap_or_else(|problem| error_response(&problem)))
            }
            None => (route_match::route_labels().count(), route_not_found(&parts)),
        },
    };
    record_response(frontend, label_index, &parts.method, &response);
    finish_response(frontend, &parts, body, response).await
}

/// Serves a static file. The files are the same for every caller, so they need no credential.
fn serve_dashboard_file(frontend: &Frontend, parts: &Parts, file: &ui::File) -> Result<Response, Problem> {
    if !matches!(parts.method, Method::GET | Method::HEAD) {
        let detail = format!("{} does not support {}", parts.uri.path(), parts.method);
        let mut response = error_response(&Problem::new(Code::MethodNotAllowed, detail));
        response.headers_mut().insert(header::ALLOW, HeaderValue::from_static("GET, HEAD"));
        return Ok(response);
    }
    origin::check_dashboard(&parts.uri, &parts.headers, &|name| frontend.has_server_name(name))?;
    Ok(file.respond(parts.uri.path(), &parts.headers))
}

fn record_response(frontend: &Frontend, label_index: usize, method: &Method, response: &Response) {
    let code = response.extensions().get::<Code>().copied();
    frontend.metrics().http.record_response(label_index, method.as_str(), response.status().as_u16(), code);
}

fn route_not_found(parts: &Parts) -> Response {
    error_response(&Problem::new(
        Code::RouteNotFound,
        format!("{}: unknown path; /openapi.json lists the routes", parts.uri.path()),
    ))
}

/// Adds the headers that identify the store, and discards the unread part of the request body.
///
/// If that part cannot be discarded, the connection cannot carry another request, so the response closes it.
async fn finish_response(frontend: &Frontend, parts: &Parts, mut body: IncomingBody, response: Response) -> Response {
    let mut response = frontend.add_store_headers(response);
    let is_drained = body.drain(frontend).await;
    if !is_drained {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        if let Some(connection) = ConnectionInfo::of(parts) {
            connection.state.mark_unread_input();
        }
    }
    response
}

/// Validates and executes an API request, in the steps that the module's header lists.
///
/// The futures of rare requests are boxed. Otherwise they would enlarge this future, which every request moves.
async fn serve_api(
    frontend: &Frontend,
    forwarder: Option<Forwarder>,
    matched: &RouteMatch<'_>,
    parts: &Parts,
    incoming: &mut IncomingBody,
) -> Result<Response, Rejection> {
    let resource = matched.resource;
    let route = resource.route(parts.method.as_str());
    if route.is_none() && parts.method != Method::OPTIONS {
        let detail = format!("{} does not support {}", parts.uri.path(), parts.method);
        return Ok(with_allow_header(error_response(&Problem::new(Code::MethodNotAllowed, detail)), resource));
    }

    let check_origin = if resource.is_probe() { origin::check_probe } else { origin::check };
    check_origin(&parts.uri, &parts.headers, &|name| frontend.has_server_name(name))?;
    let Some(route) = route else {
        // Only `OPTIONS` gets here without a route.
        return Ok(with_allow_header(empty_response(StatusCode::NO_CONTENT), resource));
    };

    let caller = permissions::authenticate(frontend, route.permission, parts)?;
    // The forwarding coordinator has already counted the request, which may have fanned out to every partition.
    if !forwarded::is_from_member(frontend, parts) && !caller.try_admit_request() {
        let detail = "the caller exceeded its requests_per_second in token_file; retry later or raise the limit";
        return Err(Problem::new(Code::Overloaded, detail).into());
    }

    let mut params = RequestParams::parse(&matched.path_params()?, route.query_params, parts.uri.query())?;
    params.remote = forwarded::caller_address(frontend, parts);
    params.caller = caller.name().cloned();
    let trace = trace_context::parent(parts).map(TraceParent::trace_id);
    params.trace = trace;
    // The `Ratified-Known` header names the store that the caller last used. The handler rejects the request if the
    // store was replaced or rolled back since then.
    let known_store = match route.handler {
        Handler::StateMachine(_) | Handler::Monitoring(_) | Handler::Backup => known_store::parse(&parts.headers)?,
        Handler::ServerInfo(_) => None,
    };
    permissions::check_params(route.permission, &caller, &mut params)?;

    let body = read_body(frontend, route.body, parts, incoming).await?;
    let request = match route.handler {
        Handler::ServerInfo(endpoint) => {
            return Ok(Box::pin(server_info::respond(frontend, endpoint, &caller)).await?);
        }
        Handler::Backup => {
            decode_body::<EmptyRequest>(&body.bytes)?;
            let sender = route.permission.sender(&caller, parts, trace);
            return Ok(Box::pin(backup::start(frontend, known_store.as_ref(), parts, sender, &params)).await?);
        }
        Handler::Monitoring(view) => PartitionRequest::for_view(view, params),
        Handler::StateMachine(parse) => {
            let mut request = parse(params, &body.bytes)?;
            permissions::check_body(&caller, &mut request)?;
            PartitionRequest::StateMachine(request)
        }
    };

    // `sender` identifies the caller to the writer's queue, which limits each caller's share.
    let sender = route.permission.sender(&caller, parts, trace);
    // In a cluster, `forward` executes the request on the owner of its partition, which may be this coordinator.
    if let Some(Forwarder(forward)) = forwarder.filter(|_| frontend.peer_client().is_some()) {
        return Ok(forward(frontend, RoutedRequest::new(frontend, parts, body, known_store, sender, request)?).await?);
    }
    // This coordinator is not in a cluster, so no other coordinator should have forwarded a request to it.
    if let Some(rejection) = forwarding::reject_if_forwarded(&parts.headers) {
        return Ok(rejection);
    }
    // The first bytes of a body count against no memory limit, so that large uploads cannot crowd out small requests.
    let queue_bytes = body.bytes.len().saturating_sub(UNCOUNTED_BODY_BYTES);
    // Dropping the body returns its share of the memory limit for bodies that are being received. From here on,
    // `queue_bytes` counts against the limit of the writer's queue instead.
    drop(body);
    let partition = frontend.serving_partition(Partition::FIRST)?;
    Ok(execute(frontend, &partition, known_store, sender, request, queue_bytes).await?)
}

async fn read_body(
    frontend: &Frontend,
    kind: BodyKind,
    parts: &Parts,
    incoming: &mut IncomingBody,
) -> Result<BufferedBody, Problem> {
    let limits = frontend.limits();
    let max_bytes = match kind {
        BodyKind::Empty => return Ok(BufferedBody::default()),
        BodyKind::Single => limits.max_body_bytes,
        BodyKind::Batch => limits.max_batch_body_bytes,
    };
    incoming.read(frontend, parts, max_bytes).await
}

fn with_allow_header(mut response: Response<Body>, resource: &Resource) -> Response {
    if let Ok(allow) = HeaderValue::try_from(resource.allowed_methods()) {
        response.headers_mut().insert(header::ALLOW, allow);
    }
    response
}
