//! Opens a connection and runs its I/O.

use std::{future::poll_fn, time::Duration};

use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::lookup_host,
    task::JoinHandle,
    time::{Instant, timeout},
};
use tokio_postgres::{AsyncMessage, Client, Config, Connection, Error, NoTls, config::Host, error::Severity};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::{
    address::{DEFAULT_PORT, address},
    diagnosis::describe,
    hosts::{Candidate, candidates},
    rules::COCKROACH_DB,
};

/// An open connection.
#[derive(Debug)]
pub struct Connected {
    /// The driver's client.
    pub client: Client,
    /// Runs the connection, and logs the server's warnings. Aborting it closes the socket.
    pub task: JoinHandle<()>,
    /// Why this server cannot be used, if it only speaks PostgreSQL's protocol.
    pub unsupported: Option<&'static str>,
}

impl Connected {
    fn new<S, T>((client, connection): (Client, Connection<S, T>)) -> Self
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
        T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let unsupported = connection.parameter("crdb_version").map(|_| COCKROACH_DB);
        Self { client, task: tokio::spawn(watch(connection)), unsupported }
    }
}

/// Connects to the first host that responds.
///
/// The driver's `connect_timeout` covers only the TCP handshake. Here it covers the login too, except on the last host.
///
/// # Errors
/// The driver's error for the last host. See [`SetupError`](crate::SetupError).
pub async fn connect(config: &Config, tls: Option<rustls::ClientConfig>) -> Result<Connected, Error> {
    let mut last_error = None;
    for candidate in candidates(config) {
        if let Some(limit) = candidate.login_timeout {
            if let Some(connected) = try_host(&candidate, tls.as_ref(), limit).await {
                return Ok(connected);
            }
            continue;
        }
        match open(&candidate.config, tls.clone()).await {
            Ok(connected) => return Ok(connected),
            Err(error) => last_error = Some(error),
        }
    }
    match last_error {
        Some(error) => Err(error),
        None => open(config, tls).await,
    }
}

/// Gives each address of the host this much time, as libpq does.
async fn try_host(candidate: &Candidate, tls: Option<&rustls::ClientConfig>, limit: Duration) -> Option<Connected> {
    let started = Instant::now();
    let server = address(&candidate.config);
    for config in timeout(limit, resolve(&candidate.config)).await.unwrap_or_default() {
        match timeout(limit, open(&config, tls.cloned())).await {
            Ok(Ok(connected)) => return Some(connected),
            Ok(Err(error)) => tracing::debug!(server, error = %describe(&error), "cannot use a database host"),
            Err(_) => {}
        }
    }
    if started.elapsed() >= limit {
        tracing::warn!(server, "a database host did not respond within {limit:?}; trying the other hosts");
        candidate.demote(); // For a while, the other hosts are tried first.
    }
    None
}

/// One configuration for each address of a single host.
async fn resolve(config: &Config) -> Vec<Config> {
    let [Host::Tcp(name)] = config.get_hosts() else { return vec![config.clone()] };
    if !config.get_hostaddrs().is_empty() {
        return vec![config.clone()];
    }
    let port = config.get_ports().first().copied().unwrap_or(DEFAULT_PORT);
    let mut resolved = Vec::new();
    match lookup_host((name.as_str(), port)).await {
        Ok(addresses) => resolved.extend(addresses.map(|address| config.clone().hostaddr(address.ip()).clone())),
        Err(error) => tracing::debug!(host = name, %error, "cannot resolve a database host"),
    }
    resolved
}

async fn open(config: &Config, tls: Option<rustls::ClientConfig>) -> Result<Connected, Error> {
    match tls {
        Some(tls) => config.connect(MakeRustlsConnect::new(tls)).await.map(Connected::new),
        None => config.connect(NoTls).await.map(Connected::new),
    }
}

/// Asks the server, over a new connection, to cancel the client's running statement.
///
/// # Errors
/// The request was not delivered.
pub async fn cancel(client: &Client, tls: Option<rustls::ClientConfig>) -> Result<(), Error> {
    match tls {
        Some(tls) => client.cancel_token().cancel_query(MakeRustlsConnect::new(tls)).await,
        None => client.cancel_token().cancel_query(NoTls).await,
    }
}

async fn watch<S, T>(mut connection: Connection<S, T>)
where
    S: AsyncRead + AsyncWrite + Unpin,
    T: AsyncRead + AsyncWrite + Unpin,
{
    while let Some(message) = poll_fn(|context| connection.poll_message(context)).await {
        match message {
            // Class 25 is about our own BEGIN and COMMIT.
            Ok(AsyncMessage::Notice(notice))
                if notice.parsed_severity() == Some(Severity::Warning) && !notice.code().code().starts_with("25") =>
            {
                let warning = notice.message();
                let detail = notice.detail();
                let hint = notice.hint();
                tracing::warn!(warning, detail, hint, sqlstate = notice.code().code(), "the database sent a warning");
            }
            Ok(_) => {}
            Err(error) => return tracing::debug!(error = %describe(&error), "a database connection ended"),
        }
    }
}
