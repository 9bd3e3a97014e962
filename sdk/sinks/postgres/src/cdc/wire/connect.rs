//! Opens a replication connection with the hosts and TLS settings of a [`Database`].

use std::{
    io,
    net::IpAddr,
    sync::{Arc, atomic::AtomicBool},
};

use bytes::BytesMut;
use postgres_protocol::message::frontend;
use ratified_runtime::Cause;
use rustls::pki_types::{CertificateDer, ServerName};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};
use tokio_postgres::config::{Host, SslMode, SslNegotiation};
use tokio_rustls::TlsConnector;

use super::{Connection, Socket, disconnected, is_login_refused, tcp::BatchingStream};
use crate::{
    Database,
    cdc::SESSION_SETTINGS,
    database::{DEFAULT_PORT, Failure, Session},
};

const SERVER: &str = "SELECT pg_postmaster_start_time()::text, session_user::text, pg_backend_pid()";

impl Connection {
    /// Connects to the server of `control`. The driver has chosen it among the URL's hosts, and has already reported
    /// mistakes in credentials and certificates.
    pub(in crate::cdc) async fn open(database: &Database, control: &Session) -> Result<Self, Cause> {
        let server = control.query_typed_one("identify the server", SERVER, &[]).await.map_err(Failure::into_cause)?;
        let (started, role): (&str, &str) =
            (server.try_get(0).map_err(Cause::new)?, server.try_get(1).map_err(Cause::new)?);
        let config = &database.config;
        let mut errors = Vec::new();
        for index in 0..config.get_hosts().len().max(config.get_hostaddrs().len()) {
            match Self::open_host(database, index, config.get_user().unwrap_or(role)).await {
                Ok((connection, found)) if found == started => return Ok(connection),
                Ok(_) => errors.push(disconnected("it reached a different server; use the server's direct URL")),
                Err(error) => errors.push(error),
            }
        }
        Err(errors.into_iter().max_by_key(Cause::is_temporary).unwrap_or_else(|| Cause::new("set host in the URL")))
    }

    /// Also returns the server's start time.
    async fn open_host(database: &Database, index: usize, user: &str) -> Result<(Self, String), Cause> {
        let (config, _) = &database.current_config().await.map_err(Failure::into_cause)?;
        let (host, address) = (config.get_hosts().get(index), config.get_hostaddrs().get(index));
        let port = config.get_ports().get(index).or(config.get_ports().first()).copied().unwrap_or(DEFAULT_PORT);
        let is_replicating = Arc::new(AtomicBool::new(false));
        let socket = dial(host, address, port, is_replicating.clone());
        let opened = async { secure(socket.await.map_err(disconnected)?, database, host).await };
        let limit = config.get_connect_timeout().copied().unwrap_or(database.timeout);
        let (socket, certificate) = timeout(limit, opened).await.map_err(disconnected)??;
        let mut connection = Self::new(socket, database, is_replicating);
        connection.log_in(config, user, certificate.as_deref()).await.map_err(|error| {
            // Poolers use the SQLSTATE of a temporary error for this.
            if error.to_string().contains("unsupported startup parameter") {
                return Cause::new(format!("{error}; the URL leads to a pooler, use the database's direct URL"));
            }
            if database.may_be_rotating() && is_login_refused(&error) {
                return Cause::temporary(error.to_string());
            }
            error
        })?;
        let setup = format!("{SESSION_SETTINGS}; SET wal_sender_timeout = {}; {SERVER}", database.timeout.as_millis());
        let server = connection.query_one(&setup).await?;
        connection.pid = server.get(2)?;
        connection.limit_lock_waits().await?;
        Ok((connection, server.get(0)?))
    }
}

async fn dial(
    host: Option<&Host>,
    address: Option<&IpAddr>,
    port: u16,
    is_replicating: Arc<AtomicBool>,
) -> io::Result<Box<dyn Socket>> {
    let socket = match (address, host) {
        (Some(address), _) => TcpStream::connect((*address, port)).await?,
        (None, Some(Host::Tcp(name))) => TcpStream::connect((name.as_str(), port)).await?,
        #[cfg(unix)]
        (None, Some(Host::Unix(dir))) => {
            return Ok(Box::new(tokio::net::UnixStream::connect(dir.join(format!(".s.PGSQL.{port}"))).await?));
        }
        (None, None) => return Err(io::ErrorKind::InvalidInput.into()),
    };
    Ok(Box::new(BatchingStream::new(socket, is_replicating)?))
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
