//! Accepts connections within the configured limits, and serves HTTP/1.1 on each.
//!
//! - `file_limit.rs`: how many connections the limit on open files allows.
//! - `stream.rs`: the socket below HTTP, with write timeouts and a lingering close.
//! - `raw_response.rs`: error responses for connections that have no parsed request.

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

/// How long to wait before accepting again when the process has no file descriptors left.
const ACCEPT_AGAIN: Duration = Duration::from_millis(50);
/// What goes on and on is told once in this time.
const TOLD_AGAIN: Duration = Duration::from_secs(10);

/// The bounds of connections.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ConnectionLimits {
    max_connections: usize,
    max_connections_per_address: usize,
    max_head_bytes: usize,
    idle_timeout: Duration,
    is_for_operators: bool,
}

/// Connections to `operator_listen`. They are among the descriptors that are kept for the store and the rest of the process.
const OPERATORS_CONNECTIONS: usize = 64;

impl ConnectionLimits {
    /// As configured, and as many connections as the limit of open files has room for.
    pub(crate) fn new(config: &Config) -> Self {
        let max_connections = file_limit::max_connections(config.max_connections);
        let per_address = match config.max_connections_per_address {
            0 => max_connections.div_ceil(2),
            configured => configured,
        };
        Self {
            max_connections,
            max_connections_per_address: per_address,
            max_head_bytes: config.max_head_bytes,
            idle_timeout: Duration::from_millis(config.idle_timeout_ms),
            is_for_operators: false,
        }
    }

    /// Those of the connections that operators have for themselves.
    pub(crate) const fn for_operators(self) -> Self {
        Self {
            max_connections: OPERATORS_CONNECTIONS,
            max_connections_per_address: OPERATORS_CONNECTIONS,
            is_for_operators: true,
            ..self
        }
    }
}

/// A connection that was accepted, and what it holds.
struct Accepted {
    tcp: TcpStream,
    peer: RemoteAddress,
    is_for_operators: bool,
    /// Given back in this order, so that whoever is accepted next finds the share free.
    held: (AddressPermit, OwnedSemaphorePermit, OpenConnection),
}

/// Serves until told to stop, then until every running request is answered.
pub(crate) async fn serve(
    listener: TcpListener,
    frontend: Frontend,
    forwarder: Option<Forwarder>,
    bounds: ConnectionLimits,
    stop: watch::Receiver<bool>,
) {
    let permits = Arc::new(Semaphore::new(bounds.max_connections));
    let shares = AddressLimit::new(bounds.max_connections_per_address);
    let calls = &frontend.metrics().http;
    let mut connections = JoinSet::new();
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(bounds.idle_timeout).max_buf_size(bounds.max_head_bytes);
    let (mut told_full, mut told_failing) = (Told::default(), Told::default());
    let mut stopped = stop.clone();
    loop {
        let accepted = tokio::select! {
            accepted = accept(&listener, &permits) => accepted,
            () = told_to(&mut stopped) => break,
        };
        match accepted {
            Ok((tcp, address, permit)) => {
                let peer = RemoteAddress::from(address);
                let mut share = shares.permit_for(peer);
                if share.try_grow(1) {
                    let held = (share, permit, calls.record_connection());
                    let accepted = Accepted { tcp, peer, is_for_operators: bounds.is_for_operators, held };
                    connections.spawn(converse(accepted, frontend.clone(), forwarder, builder.clone(), stop.clone()));
                } else {
                    calls.record_rejected_connection();
                    let max = bounds.max_connections_per_address;
                    told_full
                        .tell(|| tracing::warn!(%address, max, "rejecting connections from an address that reached max_connections_per_address"));
                    refuse(tcp, &frontend);
                }
            }
            Err(e) if is_of_the_peer(&e) => {}
            Err(e) => {
                calls.record_accept_error();
                told_failing.tell(|| tracing::warn!(error = %e, "cannot accept connections"));
                tokio::time::sleep(ACCEPT_AGAIN).await;
            }
        }
        while connections.try_join_next().is_some() {}
    }
    drop(listener);
    while connections.join_next().await.is_some() {}
}

/// Waits until told to stop; whoever could tell being gone tells it, too.
async fn told_to(stop: &mut watch::Receiver<bool>) {
    let _ = stop.wait_for(|stop| *stop).await;
}

async fn accept(
    listener: &TcpListener,
    permits: &Arc<Semaphore>,
) -> io::Result<(TcpStream, IpAddr, OwnedSemaphorePermit)> {
    let permit = permits.clone().acquire_owned().await.map_err(io::Error::other)?;
    let (tcp, address) = listener.accept().await?;
    // Answers are small and waited for: none may sit in a buffer for another to join it.
    tcp.set_nodelay(true)?;
    Ok((tcp, address.ip(), permit))
}

/// Serves one connection to its end. When nothing more is served, a request that runs is answered, and one that has not
/// begun is not waited for.
async fn converse(
    accepted: Accepted,
    frontend: Frontend,
    forwarder: Option<Forwarder>,
    builder: http1::Builder,
    mut stop: watch::Receiver<bool>,
) {
    let Accepted { tcp, peer, is_for_operators, held: _held } = accepted;
    let secured = tokio::select! {
        secured = secure(tcp, &frontend) => secured,
        () = told_to(&mut stop) => return,
    };
    let Some((wire, shown, mut renewal)) = secured else { return };
    let conversation = Arc::new(ConnectionState::default());
    let end = Arc::new(ConnectionInfo {
        remote: peer,
        certificate_names: shown,
        is_operator_listener: is_for_operators,
        state: conversation.clone(),
    });
    let stream = ConnectionStream::new(wire, conversation.clone(), frontend.clone());
    let service = service_fn(move |request| answer(frontend.clone(), forwarder, end.clone(), request));
    let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service));
    let mut is_renewed = false;
    let ended = loop {
        tokio::select! {
            biased;
            ended = connection.as_mut() => break ended,
            () = renewed(&mut renewal), if !is_renewed => {
                is_renewed = true;
                connection.as_mut().graceful_shutdown();
            }
            () = told_to(&mut stop) => {
                if conversation.is_idle() {
                    return;
                }
                connection.as_mut().graceful_shutdown();
                break connection.await;
            }
        }
    };
    if let Err(e) = ended {
        tracing::debug!(error = %e, "connection failed");
    }
}

/// Speaks TLS with a caller, if that is configured.
async fn secure(
    tcp: TcpStream,
    frontend: &Frontend,
) -> Option<(Socket, Option<Arc<CertificateNames>>, Option<ReloadWatch>)> {
    let Some(tls) = frontend.tls() else { return Some((Socket::Left(tcp), None, None)) };
    match tls.accept(tcp).await {
        Ok(TlsConnection { stream, certificate_names: presented, reload_watch: renewal }) => {
            let shown = Some(presented).filter(|shown| !shown.is_empty()).map(Arc::new);
            Some((Socket::Right(stream), shown, Some(renewal)))
        }
        Err(e) => {
            frontend.metrics().http.record_tls_failure();
            tracing::debug!(error = %e, "TLS handshake failed");
            None
        }
    }
}

/// Waits until the certificates are others than when the connection was made.
async fn renewed(renewal: &mut Option<ReloadWatch>) {
    match renewal {
        Some(renewal) => renewal.changed().await,
        None => std::future::pending().await,
    }
}

fn answer(
    frontend: Frontend,
    forwarder: Option<Forwarder>,
    end: Arc<ConnectionInfo>,
    request: Request<Incoming>,
) -> impl Future<Output = Result<Response, Infallible>> {
    end.state.begin_request();
    let mut request = request.map(Body::new);
    request.extensions_mut().insert(end.clone());
    async move {
        let response = dispatch::handle_request(&frontend, forwarder, request).await;
        // What is sent piece by piece says itself when it has come to its end.
        if response.extensions().get::<StreamedBody>().is_none() {
            end.state.mark_responded();
        }
        Ok(response)
    }
}

/// Says why, if that can be said without waiting, and closes. Through TLS nothing can.
fn refuse(tcp: TcpStream, frontend: &Frontend) {
    if frontend.tls().is_some() {
        return;
    }
    let detail = "too many connections from one address (max_connections_per_address); close some and retry";
    let said = raw_response::encode(frontend, &Problem::new(Code::Overloaded, detail));
    if let Ok(mut tcp) = tcp.into_std() {
        let _ = tcp.write_all(&said);
    }
}

/// Tells what goes on and on now and then.
#[derive(Debug, Default)]
struct Told(Option<Instant>);

impl Told {
    fn tell(&mut self, tell: impl FnOnce()) {
        if self.0.is_none_or(|at| at.elapsed() >= TOLD_AGAIN) {
            self.0 = Some(Instant::now());
            tell();
        }
    }
}

/// Whether only the one connection is gone, and others can be accepted at once.
fn is_of_the_peer(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset, InvalidInput, NotConnected};
    matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset | InvalidInput | NotConnected)
}
