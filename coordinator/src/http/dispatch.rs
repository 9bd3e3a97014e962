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
    connection::OtherEnd,
    forwarding,
    forwarding::{Call, Forwarder},
    frontend::Frontend,
    handlers::{
        backup, server_info,
        submit::{Ask, ask_at},
    },
    middleware::{
        body::{Received, Upload},
        forwarded, known_store, origin, permissions,
        permissions::Refusal,
        trace_context,
    },
    request::{Target, UNCOUNTED},
    response::{empty, refuse},
    route_match,
    route_match::Found,
    routes::{Action, RESOURCES, Resource, Takes},
};
use crate::ui;

/// Answers a request.
pub(super) async fn answer(frontend: &Frontend, forwarder: Option<Forwarder>, request: Request) -> Response {
    let began = Instant::now();
    let (parts, body) = request.into_parts();
    let mut upload = Upload::new(&parts.headers, body);
    let (at, response) = match Found::at(parts.uri.path()) {
        Some(found) => {
            let served = serve(frontend, forwarder, &found, &parts, &mut upload).await;
            let response = served.unwrap_or_else(Refusal::respond);
            let (status, took) = (response.status().as_u16(), began.elapsed());
            frontend.metrics().calls.took(found.at, status, took);
            trace_context::record(frontend, &parts, found.resource.path, status, took);
            (found.at, response)
        }
        None => match ui::file(parts.uri.path()) {
            Some(file) => {
                (RESOURCES.len(), dashboard(frontend, &parts, file).unwrap_or_else(|refused| refuse(&refused)))
            }
            None => (route_match::labels().count(), no_such_path(&parts)),
        },
    };
    count(frontend, at, &parts.method, &response);
    finish(frontend, &parts, upload, response).await
}

/// A file of the dashboard is the same for everybody, and needs no credential.
fn dashboard(frontend: &Frontend, parts: &Parts, file: &ui::File) -> Result<Response, Problem> {
    if !matches!(parts.method, Method::GET | Method::HEAD) {
        let detail = format!("{} does not support {}", parts.uri.path(), parts.method);
        let mut response = refuse(&Problem::new(Code::MethodNotAllowed, detail));
        response.headers_mut().insert(header::ALLOW, HeaderValue::from_static("GET, HEAD"));
        return Ok(response);
    }
    origin::check_visit(&parts.uri, &parts.headers, &|name| frontend.is_called(name))?;
    Ok(file.answer(parts.uri.path(), &parts.headers))
}

fn count(frontend: &Frontend, resource: usize, method: &Method, response: &Response) {
    let code = response.extensions().get::<Code>().copied();
    frontend.metrics().calls.answered(resource, method.as_str(), response.status().as_u16(), code);
}

fn no_such_path(parts: &Parts) -> Response {
    refuse(&Problem::new(
        Code::RouteNotFound,
        format!("{}: unknown path; /openapi.json lists the routes", parts.uri.path()),
    ))
}

/// Signs an answer, and leaves the connection where the next request begins, or says that it ends.
async fn finish(frontend: &Frontend, parts: &Parts, mut upload: Upload, response: Response) -> Response {
    let mut response = frontend.sign(response);
    if !upload.finish(frontend).await {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        if let Some(end) = OtherEnd::of(parts) {
            end.conversation.leaves_unread();
        }
    }
    response
}

/// Carries a call out. What few calls wait for is boxed: the future of every call has room for the largest of what it waits for,
/// and is moved as a whole.
async fn serve(
    frontend: &Frontend,
    forwarder: Option<Forwarder>,
    found: &Found<'_>,
    parts: &Parts,
    upload: &mut Upload,
) -> Result<Response, Refusal> {
    let resource = found.resource;
    let route = resource.route(parts.method.as_str());
    if route.is_none() && parts.method != Method::OPTIONS {
        let detail = format!("{} does not support {}", parts.uri.path(), parts.method);
        return Ok(with_allow(refuse(&Problem::new(Code::MethodNotAllowed, detail)), resource));
    }
    let check_origin = if resource.is_probe() { origin::check_probe } else { origin::check };
    check_origin(&parts.uri, &parts.headers, &|name| frontend.is_called(name))?;
    let Some(route) = route else {
        return Ok(with_allow(empty(StatusCode::NO_CONTENT), resource));
    };
    let caller = permissions::identify(frontend, route.needs, parts)?;
    // What another coordinator sends on was counted there: one call may be one to each partition.
    if !forwarded::was_sent_on(frontend, parts) && !caller.is_within_quota() {
        let detail = "the caller exceeded its requests_per_second in token_file; retry later or raise the limit";
        return Err(Problem::new(Code::Overloaded, detail).into());
    }
    let mut target = Target::parse(&found.names()?, route.query, parts.uri.query())?;
    target.peer = forwarded::address_of_caller(frontend, parts);
    target.caller = caller.name().cloned();
    let trace = trace_context::parent(parts).map(TraceParent::trace_id);
    target.trace = trace;
    let known = match route.action {
        Action::Core(_) | Action::View(_) | Action::Backup => known_store::parse(&parts.headers)?,
        Action::Operation(_) => None,
    };
    permissions::check_target(route.needs, &caller, &mut target)?;
    let received = receive(frontend, route.takes, parts, upload).await?;
    let ask = match route.action {
        Action::Operation(operation) => return Ok(Box::pin(server_info::answer(frontend, operation, &caller)).await?),
        Action::Backup => {
            decode_body::<EmptyRequest>(&received.bytes)?;
            let sender = route.needs.sender(&caller, parts, trace);
            return Ok(Box::pin(backup::start(frontend, known.as_ref(), parts, (sender, &target))).await?);
        }
        Action::View(view) => Ask::view(view, target),
        Action::Core(parse) => {
            let mut request = parse(target, &received.bytes)?;
            permissions::check_body(&caller, &mut request)?;
            Ask::Step(request)
        }
    };
    let asked = (route.needs.sender(&caller, parts, trace), ask);
    if let Some(Forwarder(forward)) = forwarder.filter(|_| frontend.relay().is_some()) {
        return Ok(forward(frontend, Call::new(frontend, parts, received, known, asked)?).await?);
    }
    if let Some(refused) = forwarding::refuse_if_sent_on(&parts.headers) {
        return Ok(refused);
    }
    let bytes = received.bytes.len().saturating_sub(UNCOUNTED);
    // From here on the request counts as queued.
    drop(received);
    let open = frontend.door(Partition::FIRST)?;
    Ok(ask_at(frontend, &open, known, asked, bytes).await?)
}

async fn receive(frontend: &Frontend, takes: Takes, parts: &Parts, upload: &mut Upload) -> Result<Received, Problem> {
    let limits = frontend.limits();
    let max_bytes = match takes {
        Takes::Nothing => return Ok(Received::default()),
        Takes::Body => limits.max_body_bytes,
        Takes::Batch => limits.max_batch_body_bytes,
    };
    upload.read(frontend, parts, max_bytes).await
}

fn with_allow(mut response: Response<Body>, resource: &Resource) -> Response {
    if let Ok(allow) = HeaderValue::try_from(resource.allow()) {
        response.headers_mut().insert(header::ALLOW, allow);
    }
    response
}
