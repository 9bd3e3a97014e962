//! Accepts connections within the configured limits, and serves HTTP/1.1 on each.

mod file_limit;
mod raw_response;
mod stream;

use std::{convert::Infallible, future::Future, io, io::Write, net::IpAddr, pin::pin, sync::Arc, time::Duration};

use axum::{body::Body, response::Response};
use hyper::{Request, body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use ratified_protocol::{Code, Problem};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::{OwnedSemaphorePermit, Semaphore, watch},
    task::JoinSet,
    time::Instant,
};

use self::stream::{ConnectionStream, Socket};
use super::{
    connection::{AddressLimit, AddressPermit, ConnectionInfo, ConnectionState, RemoteAddress, StreamedBody},
    dispatch,
    forwarding::Forwarder,
    frontend::Frontend,
};
use crate::{
    config::Config,
    telemetry::metrics::OpenConnection,
    tls::{CertificateNames, ReloadWatch, TlsConnection},
};

/// The `tracing` target. It is fixed instead of following the module path, because operators filter the log by it.
const LOG_TARGET: &str = "ratified_coordinator::http::connections";

/// The pause after a failed accept, for example when the process has no file descriptors left.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);
/// The minimum time between two warnings of one kind.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);
/// The connection limit of `operator_listen`. These connections use descriptors that `file_limit.rs` reserves.
const MAX_OPERATOR_CONNECTIONS: usize = 64;

#[derive(Debug, Clone, Copy)]
pub(crate) struct ConnectionLimits {
    max_connections: usize,
    max_connections_per_address: usize,
    max_head_bytes: usize,
    idle_timeout: Duration,
    is_operator_listener: bool,
}

impl ConnectionLimits {
    /// Returns the configured limits, with `max_connections` lowered to fit the limit on open files.
    pub(crate) fn new(config: &Config) -> Self {
        let max_connections = file_limit::max_connections(config.max_connections);
        let max_connections_per_address = match config.max_connections_per_address {
            0 => max_connections.div_ceil(2),
            configured => configured,
        };
        Self {
            max_connections,
            max_connections_per_address,
            max_head_bytes: config.max_head_bytes,
            idle_timeout: Duration::from_millis(config.idle_timeout_ms),
            is_operator_listener: false,
        }
    }

    /// Returns the limits for `operator_listen`, a second address that stays reachable when the main one is full.
    pub(crate) const fn for_operators(self) -> Self {
        Self {
            max_connections: MAX_OPERATOR_CONNECTIONS,
            max_connections_per_address: MAX_OPERATOR_CONNECTIONS,
            is_operator_listener: true,
            ..self
        }
    }
}

struct AcceptedConnection {
    tcp: TcpStream,
    remote: RemoteAddress,
    is_operator_listener: bool,
    /// The connection's place in the per-address limit, in the total limit and in the gauge of open connections.
    ///
    /// The order matters, because they are dropped in it. Releasing the total limit lets the listener accept again. If
    /// the address's permit were still held then, it could reject the next connection from that address.
    guards: (AddressPermit, OwnedSemaphorePermit, OpenConnection),
}

/// Accepts and serves connections until `stop` is set. Then waits until every running request has its response.
/// `forwarder` sends requests on to other coordinators, and is `Some` only in a cluster.
pub(crate) async fn serve(
    listener: TcpListener,
    frontend: Frontend,
    forwarder: Option<Forwarder>,
    limits: ConnectionLimits,
    stop: watch::Receiver<bool>,
) {
    let permits = Arc::new(Semaphore::new(limits.max_connections));
    let address_limit = AddressLimit::new(limits.max_connections_per_address);
    let metrics = &frontend.metrics().http;
    let mut connections = JoinSet::new();
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(limits.idle_timeout);
    // The size of the buffer alone is no exact limit, because one read can exceed it.
    builder.max_buf_size(limits.max_head_bytes).max_header_size(limits.max_head_bytes);
    let mut address_limit_warning = LogThrottle::default();
    let mut accept_error_warning = LogThrottle::default();
    let mut listener_stop = stop.clone();
    loop {
        let accepted = tokio::select! {
            accepted = accept(&listener, &permits) => accepted,
            () = wait_for_stop(&mut listener_stop) => break,
        };
        match accepted {
            Ok((tcp, address, permit)) => {
                let remote = RemoteAddress::from(address);
                let mut address_permit = address_limit.permit_for(remote);
                if address_permit.try_grow(1) {
                    let guards = (address_permit, permit, metrics.record_connection());
                    let accepted =
                        AcceptedConnection { tcp, remote, is_operator_listener: limits.is_operator_listener, guards };
                    connections.spawn(serve_connection(
                        accepted,
                        frontend.clone(),
                        forwarder,
                        builder.clone(),
                        stop.clone(),
                    ));
                } else {
                    metrics.record_rejected_connection();
                    let max = limits.max_connections_per_address;
                    if address_limit_warning.should_log() {
                        tracing::warn!(
                            target: LOG_TARGET, %address,
                            max,
                            "rejecting connections from an address that reached max_connections_per_address"
                        );
                    }
                    reject_connection(tcp, &frontend);
                }
            }
            Err(e) if affects_one_connection(&e) => {}
            Err(e) => {
                metrics.record_accept_error();
                if accept_error_warning.should_log() {
                    tracing::warn!(target: LOG_TARGET, error = %e, "cannot accept connections");
                }
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
        // Free the tasks of connections that have ended.
        while connections.try_join_next().is_some() {}
    }
    drop(listener);
    while connections.join_next().await.is_some() {}
}

/// Waits until `stop` is set or its sender is dropped.
async fn wait_for_stop(stop: &mut watch::Receiver<bool>) {
    let _ = stop.wait_for(|stop| *stop).await;
}

/// Waits for a free permit, and then for a connection. At the limit, new connections wait in the kernel's backlog.
async fn accept(
    listener: &TcpListener,
    permits: &Arc<Semaphore>,
) -> io::Result<(TcpStream, IpAddr, OwnedSemaphorePermit)> {
    let permit = permits.clone().acquire_owned().await.map_err(io::Error::other)?;
    let (tcp, address) = listener.accept().await?;
    // Responses are small and the client waits for each, so Nagle's algorithm would only add latency.
    tcp.set_nodelay(true)?;
    Ok((tcp, address.ip(), permit))
}

/// Serves one connection until it ends. At shutdown, a running request still gets its response, and an idle connection
/// is dropped immediately.
async fn serve_connection(
    accepted: AcceptedConnection,
    frontend: Frontend,
    forwarder: Option<Forwarder>,
    builder: http1::Builder,
    mut stop: watch::Receiver<bool>,
) {
    let AcceptedConnection { tcp, remote, is_operator_listener, guards: _guards } = accepted;
    let established = tokio::select! {
        established = handshake(tcp, &frontend) => established,
        () = wait_for_stop(&mut stop) => return,
    };
    let Some((socket, certificate_names, mut reload_watch)) = established else { return };
    let state = Arc::new(ConnectionState::default());
    let info = Arc::new(ConnectionInfo { remote, certificate_names, is_operator_listener, state: state.clone() });
    let stream = ConnectionStream::new(socket, state.clone(), frontend.clone());
    let service = service_fn(move |request| serve_request(frontend.clone(), forwarder, info.clone(), request));
    let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service));
    let mut has_seen_reload = false;
    let result = loop {
        tokio::select! {
            biased;
            result = connection.as_mut() => break result,
            // The new files may no longer trust this client, so it must repeat the handshake.
            () = wait_for_tls_reload(&mut reload_watch), if !has_seen_reload => {
                has_seen_reload = true;
                connection.as_mut().graceful_shutdown();
            }
            () = wait_for_stop(&mut stop) => {
                if state.is_idle() {
                    return;
                }
                connection.as_mut().graceful_shutdown();
                break connection.await;
            }
        }
    };
    if let Err(e) = result {
        tracing::debug!(target: LOG_TARGET, error = %e, "connection failed");
    }
}

/// Performs the TLS handshake, if TLS is configured. Returns `None` if it fails.
///
/// Otherwise returns the socket, the names in the client's certificate if it has any, and with TLS a watch for reloads.
async fn handshake(
    tcp: TcpStream,
    frontend: &Frontend,
) -> Option<(Socket, Option<Arc<CertificateNames>>, Option<ReloadWatch>)> {
    let Some(tls) = frontend.tls() else { return Some((Socket::Left(tcp), None, None)) };
    match tls.accept(tcp).await {
        Ok(TlsConnection { stream, certificate_names, reload_watch }) => {
            let names = if certificate_names.is_empty() { None } else { Some(Arc::new(certificate_names)) };
            Some((Socket::Right(stream), names, Some(reload_watch)))
        }
        Err(e) => {
            frontend.metrics().http.record_tls_failure();
            tracing::debug!(target: LOG_TARGET, error = %e, "TLS handshake failed");
            None
        }
    }
}

/// Waits until the TLS files have changed since the handshake. Never returns for a plain connection.
async fn wait_for_tls_reload(reload_watch: &mut Option<ReloadWatch>) {
    match reload_watch {
        Some(reload_watch) => reload_watch.changed().await,
        None => std::future::pending().await,
    }
}

/// Passes a request to the dispatcher, and keeps the connection's phase up to date.
fn serve_request(
    frontend: Frontend,
    forwarder: Option<Forwarder>,
    info: Arc<ConnectionInfo>,
    request: Request<Incoming>,
) -> impl Future<Output = Result<Response, Infallible>> {
    info.state.begin_request();
    let mut request = request.map(Body::new);
    request.extensions_mut().insert(info.clone());
    async move {
        let response = dispatch::handle_request(&frontend, forwarder, request).await;
        // A streamed body calls `mark_responded` itself, when it ends.
        if response.extensions().get::<StreamedBody>().is_none() {
            info.state.mark_responded();
        }
        Ok(response)
    }
}

/// Closes a connection that exceeds its address's limit. Sends an error first, if that is possible without waiting.
fn reject_connection(tcp: TcpStream, frontend: &Frontend) {
    // With TLS, an error could only follow a handshake.
    if frontend.tls().is_some() {
        return;
    }
    let detail = "too many connections from one address (max_connections_per_address); close some and retry";
    let response = raw_response::encode(frontend, &Problem::new(Code::Overloaded, detail));
    // The socket stays non-blocking, so this write cannot stall the accept loop.
    if let Ok(mut tcp) = tcp.into_std() {
        let _ = tcp.write_all(&response);
    }
}

#[derive(Debug, Default)]
struct LogThrottle {
    last_logged: Option<Instant>,
}

impl LogThrottle {
    /// Returns whether the warning is due, and if so starts the next interval.
    fn should_log(&mut self) -> bool {
        let is_due = self.last_logged.is_none_or(|last| last.elapsed() >= WARNING_INTERVAL);
        if is_due {
            self.last_logged = Some(Instant::now());
        }
        is_due
    }
}

/// Returns whether an accept error concerns only that connection, so that the next accept needs no delay.
fn affects_one_connection(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset, InvalidInput, NotConnected};
    matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset | InvalidInput | NotConnected)
}
