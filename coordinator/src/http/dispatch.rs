//! Takes one request through the middleware to its handler. Handlers read, hand over to the writer and wait; they decide nothing.
//!
//! Refusals come in this order: path and method; origin and host; credentials; names in path, query and headers; the right
//! over them; body size; media type; JSON and fields; the right over names in them; loading; another store than the known
//! one; then the state machine's.

use std::time::Instant;

use axum::{
    body::Body,
    extract::Request,
    http::{HeaderValue, Method, StatusCode, header, request::Parts},
    response::Response,
};
use ratified_cluster::Partition;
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

/// Answers a request.
pub(super) async fn handle_request(frontend: &Frontend, forwarder: Option<Forwarder>, request: Request) -> Response {
    let began = Instant::now();
    let (parts, body) = request.into_parts();
    let mut upload = IncomingBody::new(&parts.headers, body);
    let (at, response) = match RouteMatch::find(parts.uri.path()) {
        Some(found) => {
            let served = serve(frontend, forwarder, &found, &parts, &mut upload).await;
            let response = served.unwrap_or_else(Rejection::into_response);
            let (status, took) = (response.status().as_u16(), began.elapsed());
            frontend.metrics().http.record_latency(found.index, status, took);
            trace_context::record_span(frontend, &parts, found.resource.path, status, took);
            (found.index, response)
        }
        None => match ui::file(parts.uri.path()) {
            Some(file) => {
                (RESOURCES.len(), dashboard(frontend, &parts, file).unwrap_or_else(|refused| error_response(&refused)))
            }
            None => (route_match::route_labels().count(), no_such_path(&parts)),
        },
    };
    count(frontend, at, &parts.method, &response);
    finish(frontend, &parts, upload, response).await
}

/// A file of the dashboard is the same for everybody, and needs no credential.
fn dashboard(frontend: &Frontend, parts: &Parts, file: &ui::File) -> Result<Response, Problem> {
    if !matches!(parts.method, Method::GET | Method::HEAD) {
        let detail = format!("{} does not support {}", parts.uri.path(), parts.method);
        let mut response = error_response(&Problem::new(Code::MethodNotAllowed, detail));
        response.headers_mut().insert(header::ALLOW, HeaderValue::from_static("GET, HEAD"));
        return Ok(response);
    }
    origin::check_dashboard(&parts.uri, &parts.headers, &|name| frontend.has_server_name(name))?;
    Ok(file.respond(parts.uri.path(), &parts.headers))
}

fn count(frontend: &Frontend, resource: usize, method: &Method, response: &Response) {
    let code = response.extensions().get::<Code>().copied();
    frontend.metrics().http.record_response(resource, method.as_str(), response.status().as_u16(), code);
}

fn no_such_path(parts: &Parts) -> Response {
    error_response(&Problem::new(
        Code::RouteNotFound,
        format!("{}: unknown path; /openapi.json lists the routes", parts.uri.path()),
    ))
}

/// Signs an answer, and leaves the connection where the next request begins, or says that it ends.
async fn finish(frontend: &Frontend, parts: &Parts, mut upload: IncomingBody, response: Response) -> Response {
    let mut response = frontend.add_store_headers(response);
    if !upload.drain(frontend).await {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        if let Some(end) = ConnectionInfo::of(parts) {
            end.state.mark_unread_input();
        }
    }
    response
}

/// Carries a call out. What few calls wait for is boxed: the future of every call has room for the largest of what it waits for,
/// and is moved as a whole.
async fn serve(
    frontend: &Frontend,
    forwarder: Option<Forwarder>,
    found: &RouteMatch<'_>,
    parts: &Parts,
    upload: &mut IncomingBody,
) -> Result<Response, Rejection> {
    let resource = found.resource;
    let route = resource.route(parts.method.as_str());
    if route.is_none() && parts.method != Method::OPTIONS {
        let detail = format!("{} does not support {}", parts.uri.path(), parts.method);
        return Ok(with_allow(error_response(&Problem::new(Code::MethodNotAllowed, detail)), resource));
    }
    let check_origin = if resource.is_probe() { origin::check_probe } else { origin::check };
    check_origin(&parts.uri, &parts.headers, &|name| frontend.has_server_name(name))?;
    let Some(route) = route else {
        return Ok(with_allow(empty_response(StatusCode::NO_CONTENT), resource));
    };
    let caller = permissions::authenticate(frontend, route.permission, parts)?;
    // What another coordinator sends on was counted there: one call may be one to each partition.
    if !forwarded::is_forwarded(frontend, parts) && !caller.try_admit_request() {
        let detail = "the caller exceeded its requests_per_second in token_file; retry later or raise the limit";
        return Err(Problem::new(Code::Overloaded, detail).into());
    }
    let mut target = RequestParams::parse(&found.path_params()?, route.query_params, parts.uri.query())?;
    target.remote = forwarded::caller_address(frontend, parts);
    target.caller = caller.name().cloned();
    let trace = trace_context::parent(parts).map(TraceParent::trace_id);
    target.trace = trace;
    let known = match route.handler {
        Handler::StateMachine(_) | Handler::Monitoring(_) | Handler::Backup => known_store::parse(&parts.headers)?,
        Handler::ServerInfo(_) => None,
    };
    permissions::check_params(route.permission, &caller, &mut target)?;
    let received = receive(frontend, route.body, parts, upload).await?;
    let ask = match route.handler {
        Handler::ServerInfo(operation) => {
            return Ok(Box::pin(server_info::respond(frontend, operation, &caller)).await?);
        }
        Handler::Backup => {
            decode_body::<EmptyRequest>(&received.bytes)?;
            let sender = route.permission.sender(&caller, parts, trace);
            return Ok(Box::pin(backup::start(frontend, known.as_ref(), parts, (sender, &target))).await?);
        }
        Handler::Monitoring(view) => PartitionRequest::for_view(view, target),
        Handler::StateMachine(parse) => {
            let mut request = parse(target, &received.bytes)?;
            permissions::check_body(&caller, &mut request)?;
            PartitionRequest::StateMachine(request)
        }
    };
    let asked = (route.permission.sender(&caller, parts, trace), ask);
    if let Some(Forwarder(forward)) = forwarder.filter(|_| frontend.peer_client().is_some()) {
        return Ok(forward(frontend, RoutedRequest::new(frontend, parts, received, known, asked)?).await?);
    }
    if let Some(refused) = forwarding::reject_if_forwarded(&parts.headers) {
        return Ok(refused);
    }
    let bytes = received.bytes.len().saturating_sub(UNCOUNTED_BODY_BYTES);
    // From here on the request counts as queued.
    drop(received);
    let open = frontend.serving_partition(Partition::FIRST)?;
    Ok(execute(frontend, &open, known, asked, bytes).await?)
}

async fn receive(
    frontend: &Frontend,
    takes: BodyKind,
    parts: &Parts,
    upload: &mut IncomingBody,
) -> Result<BufferedBody, Problem> {
    let limits = frontend.limits();
    let max_bytes = match takes {
        BodyKind::Empty => return Ok(BufferedBody::default()),
        BodyKind::Single => limits.max_body_bytes,
        BodyKind::Batch => limits.max_batch_body_bytes,
    };
    upload.read(frontend, parts, max_bytes).await
}

fn with_allow(mut response: Response<Body>, resource: &Resource) -> Response {
    if let Ok(allow) = HeaderValue::try_from(resource.allowed_methods()) {
        response.headers_mut().insert(header::ALLOW, allow);
    }
    response
}
