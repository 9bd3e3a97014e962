//! Opens a connection and runs its I/O.

use std::future::poll_fn;

use tokio::{
    io::{AsyncRead, AsyncWrite},
    task::JoinHandle,
};
use tokio_postgres::{AsyncMessage, Client, Config, Connection, Error, NoTls, error::Severity};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::diagnosis::describe;

/// Connects, and spawns the task that runs the connection and logs the server's warnings. Aborting it closes the socket.
///
/// # Errors
/// The driver's error. See [`SetupError`](crate::SetupError).
pub async fn connect(config: &Config, tls: Option<rustls::ClientConfig>) -> Result<(Client, JoinHandle<()>), Error> {
    let Some(tls) = tls else {
        let (client, connection) = config.connect(NoTls).await?;
        return Ok((client, tokio::spawn(watch(connection))));
    };
    let (client, connection) = config.connect(MakeRustlsConnect::new(tls)).await?;
    Ok((client, tokio::spawn(watch(connection))))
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
                let (warning, detail, hint) = (notice.message(), notice.detail(), notice.hint());
                tracing::warn!(warning, detail, hint, sqlstate = notice.code().code(), "the database sent a warning");
            }
            Ok(_) => {}
            Err(error) => return tracing::debug!(error = %describe(&error), "a database connection ended"),
        }
    }
}
