//! Opens a replication connection with the hosts and TLS settings of a [`Database`].

use std::{
    io,
    net::SocketAddr,
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use bytes::BytesMut;
use postgres_protocol::message::frontend;
use ratified_postgres_connect::{DEFAULT_CONNECT_TIMEOUT, address, candidates};
use ratified_runtime::Cause;
use rustls::pki_types::{CertificateDer, ServerName};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpStream, lookup_host},
    time::timeout,
};
use tokio_postgres::config::{Config, Host, SslMode, SslNegotiation};
use tokio_rustls::TlsConnector;

use super::{Connection, Socket, disconnected, is_login_rejected, tcp::BatchingStream};
use crate::{
    Database,
    cdc::session_settings,
    database::{DEFAULT_PORT, Session},
};

const SERVER: &str = "SELECT pg_postmaster_start_time()::text, session_user::text, pg_backend_pid()";

impl Connection {
    /// Connects to the server of `control`. The driver has chosen it among the URL's hosts, and has already reported
    /// mistakes in credentials and certificates. The start time identifies that server.
    pub(in crate::cdc) async fn open(database: &Database, control: &Session) -> Result<Self, Cause> {
        let server = control.query_typed_one("identify the server", SERVER, &[]).await?;
        let started: &str = server.try_get(0).map_err(Cause::new)?;
        let role: &str = server.try_get(1).map_err(Cause::new)?;
        let (config, _) = database.current_config().await?;
        let mut errors = Vec::new();
        for candidate in candidates(&config) {
            let opening = Self::open_host(database, &candidate.config, config.get_user().unwrap_or(role));
            let opened = match candidate.login_timeout {
                Some(limit) => {
                    let limit = limit.saturating_mul(address_count(&candidate.config, limit).await);
                    timeout(limit, opening).await.unwrap_or_else(|_| Err(timed_out(&candidate.config, limit)))
                }
                None => opening.await,
            };
            match opened {
                Ok((connection, found)) if found == started => return Ok(connection),
                Ok(_) => errors.push(disconnected("it reached a different server; use the server's direct URL")),
                Err(error) => errors.push(error),
            }
        }
        // A temporary error takes precedence, because a retry may succeed on that host.
        Err(errors.into_iter().max_by_key(Cause::is_temporary).unwrap_or_else(|| Cause::new("set host in the URL")))
    }

    /// Connects to the only host of `config`. Also returns the server's start time.
    async fn open_host(database: &Database, config: &Config, user: &str) -> Result<(Self, String), Cause> {
        let is_replicating = Arc::new(AtomicBool::new(false));
        let opened = async {
            let socket = dial(config, is_replicating.clone()).await;
            let socket =
                socket.map_err(|error| disconnected(format!("cannot connect to {}: {error}", address(config))))?;
            secure(socket, database, config.get_hosts().first()).await
        };
        let opened = timeout(database.timeout, opened).await;
        let (socket, certificate) = opened.map_err(|_| timed_out(config, database.timeout))??;
        let mut connection = Self::new(socket, database, is_replicating);
        connection.log_in(config, user, certificate.as_deref()).await.map_err(|error| {
            // Poolers use the SQLSTATE of a temporary error for this.
            if error.to_string().contains("unsupported startup parameter") {
                return Cause::new(format!("{error}; the URL leads to a pooler, use the database's direct URL"));
            }
            // A rotating password has worked before, so the server or the password has probably just changed.
            if database.may_be_rotating() && is_login_rejected(&error) {
                return Cause::temporary(error.to_string());
            }
            error
        })?;
        let setup =
            format!("{}; SET wal_sender_timeout = {}; {SERVER}", session_settings(), database.timeout.as_millis());
        let server = connection.query_one(&setup).await?;
        connection.pid = server.get(2)?;
        connection.limit_lock_waits().await?;
        Ok((connection, server.get(0)?))
    }
}

fn timed_out(config: &Config, limit: Duration) -> Cause {
    disconnected(format!("no response within {limit:?} from {}", address(config)))
}

/// The number of addresses that [`dial`] may try, and at least one.
async fn address_count(config: &Config, limit: Duration) -> u32 {
    let [Host::Tcp(name)] = config.get_hosts() else { return 1 };
    if !config.get_hostaddrs().is_empty() {
        return 1;
    }
    let Ok(Ok(addresses)) = timeout(limit, lookup_host((name.as_str(), DEFAULT_PORT))).await else { return 1 };
    u32::try_from(addresses.count()).unwrap_or(1).max(1)
}

async fn dial(config: &Config, is_replicating: Arc<AtomicBool>) -> io::Result<Box<dyn Socket>> {
    let port = config.get_ports().first().copied().unwrap_or(DEFAULT_PORT);
    let addresses = match (config.get_hostaddrs().first(), config.get_hosts().first()) {
        (Some(address), _) => vec![SocketAddr::new(*address, port)],
        (None, Some(Host::Tcp(name))) => lookup_host((name.as_str(), port)).await?.collect(),
        #[cfg(unix)]
        (None, Some(Host::Unix(dir))) => {
            return Ok(Box::new(tokio::net::UnixStream::connect(dir.join(format!(".s.PGSQL.{port}"))).await?));
        }
        (None, None) => Vec::new(),
    };
    let limit = config.get_connect_timeout().copied().unwrap_or(DEFAULT_CONNECT_TIMEOUT);
    let mut last_error = io::Error::from(io::ErrorKind::InvalidInput);
    for address in addresses {
        match timeout(limit, TcpStream::connect(address)).await {
            Ok(Ok(socket)) => return Ok(Box::new(BatchingStream::new(socket, is_replicating)?)),
            Ok(Err(error)) => last_error = error,
            Err(elapsed) => last_error = elapsed.into(),
        }
    }
    Err(last_error)
}

/// Negotiates TLS, and returns the server's certificate if TLS is in use.
async fn secure(
    mut socket: Box<dyn Socket>,
    database: &Database,
    host: Option<&Host>,
) -> Result<(Box<dyn Socket>, Option<CertificateDer<'static>>), Cause> {
    let Some(tls) = database.load_tls().map_err(Cause::new)? else { return Ok((socket, None)) };
    if database.config.get_ssl_negotiation() != SslNegotiation::Direct {
        let mut request = BytesMut::new();
        frontend::ssl_request(&mut request);
        socket.write_all(&request).await.map_err(disconnected)?;
        match (socket.read_u8().await.map_err(disconnected)?, database.config.get_ssl_mode()) {
            (b'S', _) => {}
            (_, SslMode::Prefer) => return Ok((socket, None)),
            _ => return Err(Cause::new("the server declined TLS for the replication connection; enable TLS on it")),
        }
    }
    let Some(Host::Tcp(name)) = host else { return Err(Cause::new("TLS needs a host name; set host in the URL")) };
    let name = ServerName::try_from(name.clone()).map_err(Cause::new)?;
    let socket = TlsConnector::from(Arc::new(tls)).connect(name, socket).await.map_err(|error| match error.kind() {
        io::ErrorKind::InvalidData => Cause::new(format!("replication connection: {error}; check sslrootcert")),
        _ => disconnected(error),
    })?;
    let certificate = socket.get_ref().1.peer_certificates().and_then(<[_]>::first).cloned();
    Ok((Box::new(socket), certificate))
}
