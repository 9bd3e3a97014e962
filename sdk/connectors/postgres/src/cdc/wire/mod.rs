//! A client for PostgreSQL's replication protocol.
//!
//! The client is our own because one connection must log in with every setting that the ordinary connection accepts,
//! create a slot with `USE_SNAPSHOT`, and stream `COPY ... TO STDOUT` in that snapshot. The libraries fall short:
//!
//! * `tokio-postgres` 0.7 has no replication mode.
//! * `pgwire-replication` 0.5 has no `COPY ... TO STDOUT`.
//! * `pg_walstream` 0.10 copies tables only in its own snapshot procedure, and its Rust client sends no client
//!   certificate. We use its `pgoutput` parser, and the framing and SCRAM of `postgres-protocol`.
//!
//! The socket is read only on demand, so TCP provides the backpressure and memory is bounded by the largest message.

mod connect;
mod feedback;
mod login;
mod tcp;

use std::{
    borrow::Cow,
    fmt::Display,
    str::FromStr,
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use bytes::{Buf as _, Bytes, BytesMut};
use postgres_protocol::message::{backend, frontend};
use ratified_runtime::Cause;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadHalf, WriteHalf},
    time::{Instant, timeout},
};
use tokio_postgres::error::SqlState;

pub(super) use self::feedback::Feedback;
use crate::{
    Database,
    database::{WARN_AFTER_SILENCE, is_working, of_response, warn_of_silence},
};

const READ_BYTES: usize = 256 * 1024;
const MAX_WAIT_FOR_DATA: Duration = Duration::from_millis(50);
const TAG_AND_LENGTH_BYTES: usize = 5;
const COPY_BOTH_RESPONSE_TAG: u8 = b'W';

trait Socket: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Sync + Unpin> Socket for S {}

#[derive(Debug, thiserror::Error)]
#[error("replication connection: {text} (SQLSTATE {})", state.code())]
struct ServerError {
    state: SqlState,
    text: String,
}

fn field(body: &[u8], code: u8) -> Option<Cow<'_, str>> {
    body.split(|byte| *byte == 0).find_map(|field| field.strip_prefix(&[code])).map(String::from_utf8_lossy)
}

impl ServerError {
    /// Parses an error or a notice. Its text is the message, the detail, the hint and the context.
    fn parse(body: &[u8]) -> Self {
        let state = SqlState::from_code(&field(body, b'C').unwrap_or_default());
        Self { state, text: b"MDHW".iter().filter_map(|code| field(body, *code)).collect::<Vec<_>>().join("; ") }
    }
}

fn server_error(body: &[u8]) -> Cause {
    let error = ServerError::parse(body);
    let is_temporary = of_response(&error.state, field(body, b'R').as_deref(), &error.text).is_some();
    // An invalidated slot stays invalid.
    let is_permanent = !is_temporary || error.state == SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE;
    if is_permanent { Cause::new(error) } else { Cause::temporary(error) }
}

pub(super) fn has_state(error: &Cause, state: &SqlState) -> bool {
    error.as_error().downcast_ref::<ServerError>().is_some_and(|error| error.state == *state)
}

/// PostgreSQL's own messages may be translated. Poolers, PAM and LDAP have no SQLSTATE that means only this.
fn is_login_rejected(error: &Cause) -> bool {
    let Some(error) = error.as_error().downcast_ref::<ServerError>() else { return false };
    error.state == SqlState::INVALID_PASSWORD || error.text.contains("authentication failed")
}

pub(super) fn malformed(detail: impl Display) -> Cause {
    Cause::new(format!("unexpected message on the replication connection: {detail}; connect directly to PostgreSQL"))
}

fn disconnected(detail: impl Display) -> Cause {
    Cause::temporary(format!("the replication connection failed: {detail}"))
}

pub(super) enum CopyOutState {
    Data(Bytes),
    /// No whole message is buffered.
    Pending,
    Done,
}

pub(super) struct Reader {
    socket: ReadHalf<Box<dyn Socket>>,
    buffer: BytesMut,
    heard_at: Instant,
    /// The hosts and the database, for errors and warnings.
    address: String,
    /// The current silence has been logged.
    has_warned: bool,
}

impl Reader {
    /// The tag and body of the next buffered message.
    fn next(&mut self) -> Result<Option<(u8, Bytes)>, Cause> {
        loop {
            let Some(header) = backend::Header::parse(&self.buffer).map_err(malformed)? else { return Ok(None) };
            let length = usize::try_from(header.len()).map_err(malformed)? + 1;
            if self.buffer.len() < length {
                return Ok(None);
            }
            self.buffer.advance(TAG_AND_LENGTH_BYTES);
            let body = self.buffer.split_to(length - TAG_AND_LENGTH_BYTES).freeze();
            match header.tag() {
                backend::ERROR_RESPONSE_TAG => return Err(server_error(&body)),
                backend::NOTICE_RESPONSE_TAG if field(&body, b'V').as_deref() == Some("WARNING") => {
                    let ServerError { state, text } = ServerError::parse(&body);
                    tracing::warn!(warning = text, sqlstate = state.code(), "the source sent a warning");
                }
                backend::NOTICE_RESPONSE_TAG | backend::PARAMETER_STATUS_TAG => {}
                tag => return Ok(Some((tag, body))),
            }
        }
    }

    pub(super) fn next_data(&mut self) -> Result<CopyOutState, Cause> {
        while let Some((tag, body)) = self.next()? {
            match tag {
                backend::COPY_DATA_TAG => return Ok(CopyOutState::Data(body)),
                backend::READY_FOR_QUERY_TAG => return Ok(CopyOutState::Done),
                _ => {}
            }
        }
        Ok(CopyOutState::Pending)
    }

    /// Waits briefly for data, and returns the number of bytes received.
    pub(super) async fn fill(&mut self, max_silence: Duration) -> Result<usize, Cause> {
        // A backlog is always readable, and the feedback task may share this thread.
        tokio::task::coop::consume_budget().await;
        self.buffer.reserve(READ_BYTES);
        match timeout(MAX_WAIT_FOR_DATA, self.socket.read_buf(&mut self.buffer)).await {
            Ok(Ok(0)) => Err(disconnected("the server closed it")),
            Ok(read) => {
                self.heard_at = Instant::now();
                self.has_warned = false;
                read.map_err(disconnected)
            }
            Err(_) if self.heard_at.elapsed() > max_silence => Err(disconnected(format!(
                "no response within {max_silence:?} from {}; check the server, or raise Database::timeout",
                self.address
            ))),
            Err(_) => {
                if !self.has_warned && self.heard_at.elapsed() >= WARN_AFTER_SILENCE {
                    self.has_warned = true;
                    warn_of_silence(&self.address, "read from the replication connection");
                }
                Ok(0)
            }
        }
    }
}

/// A row of text values. NULL is the empty string.
#[derive(Default)]
pub(super) struct TextRow(Vec<String>);

impl TextRow {
    fn parse(mut body: &[u8]) -> Option<Self> {
        let values = (0..body.try_get_u16().ok()?).map(|_| {
            let length = usize::try_from(body.try_get_i32().ok()?).unwrap_or(0);
            body.split_off(..length).map(|value| String::from_utf8_lossy(value).into_owned())
        });
        values.collect::<Option<_>>().map(Self)
    }

    pub(super) fn get<T: FromStr>(&self, index: usize) -> Result<T, Cause> {
        let value = self.0.get(index).and_then(|text| text.parse().ok());
        value.ok_or_else(|| malformed(format!("column {index} of {:?}", self.0)))
    }
}

/// A replication connection, which also runs SQL. It is unusable after an error.
pub(super) struct Connection {
    pub(super) reader: Reader,
    writer: WriteHalf<Box<dyn Socket>>,
    database: Database,
    timeout: Duration,
    pub(super) pid: i32,
    /// Shared with the socket below TLS, which then batches for longer.
    is_replicating: Arc<AtomicBool>,
}

impl Connection {
    fn new(socket: Box<dyn Socket>, database: &Database, is_replicating: Arc<AtomicBool>) -> Self {
        let (socket, writer) = tokio::io::split(socket);
        let address = database.address();
        let reader = Reader { socket, buffer: BytesMut::new(), heard_at: Instant::now(), address, has_warned: false };
        Self { reader, writer, database: database.clone(), timeout: database.timeout, pid: 0, is_replicating }
    }

    async fn send(&mut self, encode: impl FnOnce(&mut BytesMut) -> std::io::Result<()>) -> Result<(), Cause> {
        let mut message = BytesMut::new();
        encode(&mut message).map_err(Cause::new)?;
        self.reader.heard_at = Instant::now();
        self.writer.write_all(&message).await.map_err(disconnected)?;
        self.writer.flush().await.map_err(disconnected)
    }

    async fn receive(&mut self) -> Result<(u8, Bytes), Cause> {
        loop {
            if let Some(message) = self.reader.next()? {
                return Ok(message);
            }
            self.reader.fill(self.timeout).await?;
        }
    }

    /// Like [`Reader::fill`], but tolerates silence for as long as the server is working on the statement.
    pub(super) async fn fill_patiently(&mut self, doing: &str) -> Result<usize, Cause> {
        let received = self.reader.fill(Duration::MAX).await?;
        if self.reader.heard_at.elapsed() <= self.timeout {
            return Ok(received);
        } else if is_working(&self.database, self.pid, doing).await {
            self.reader.heard_at = Instant::now();
        }
        self.reader.fill(self.timeout).await
    }

    /// Runs a command that may wait for any time, also for locks. The caller watches the server.
    pub(super) async fn query_without_limit(&mut self, sql: &str) -> Result<TextRow, Cause> {
        self.query("SET lock_timeout = 0").await?;
        self.timeout = Duration::MAX;
        let row = self.query_one(sql).await?;
        self.timeout = self.database.timeout;
        self.limit_lock_waits().await.map(|()| row)
    }

    /// A lock wait must end before the client's timeout, so that the error tells the cause.
    async fn limit_lock_waits(&mut self) -> Result<(), Cause> {
        self.query(&format!("SET lock_timeout = {}", self.timeout.as_millis().div_ceil(2))).await.map(drop)
    }

    /// Lets the client stop reading for any time, as it does behind a slow sink. `tcp_user_timeout` would end such a
    /// connection. Instead, `wal_sender_timeout` ends the stream of a vanished client, and the watchdog ends its copy.
    pub(super) async fn allow_backpressure(&mut self) -> Result<(), Cause> {
        self.query("SET tcp_user_timeout = 0").await.map(drop)
    }

    /// Sends a statement without waiting for its result.
    pub(super) async fn start(&mut self, sql: &str) -> Result<(), Cause> {
        self.send(|out| frontend::query(sql, out)).await
    }

    pub(super) async fn query(&mut self, sql: &str) -> Result<Vec<TextRow>, Cause> {
        self.start(sql).await?;
        self.rows().await
    }

    pub(super) async fn query_one(&mut self, sql: &str) -> Result<TextRow, Cause> {
        Ok(self.query(sql).await?.pop().unwrap_or_default())
    }

    async fn rows(&mut self) -> Result<Vec<TextRow>, Cause> {
        let mut rows = Vec::new();
        loop {
            match self.receive().await? {
                (backend::DATA_ROW_TAG, row) => rows.push(TextRow::parse(&row).ok_or_else(|| malformed("short row"))?),
                (backend::READY_FOR_QUERY_TAG | COPY_BOTH_RESPONSE_TAG, _) => return Ok(rows),
                _ => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rejected_password_is_recognized_in_any_language() {
        let is_rejected =
            |code, text| is_login_rejected(&server_error(format!("SFATAL\0C{code}\0M{text}\0\0").as_bytes()));
        assert!(is_rejected("28P01", "Passwort-Authentifizierung für Benutzer »app« fehlgeschlagen"));
        assert!(is_rejected("28000", "PAM authentication failed for user \"app\""));
        assert!(!is_rejected("28000", "no pg_hba.conf entry for host"));
    }
}
