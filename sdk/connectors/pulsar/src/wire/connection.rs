//! One connection to a broker or a proxy.

use std::{
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use magnetar_proto::pb::{self, BaseCommand};
use ratified_runtime::spi;
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader, BufWriter},
    net::TcpStream,
    sync::{mpsc, oneshot},
    time::timeout,
};

use super::{command, frame, routes::Routes};
use crate::{
    Pulsar,
    error::{Error, Result},
    lock::lock,
};

/// The first version with transaction coordinators that a client connects to.
const PROTOCOL_VERSION: i32 = 19;
const DEFAULT_MAX_MESSAGE_BYTES: i32 = 5 << 20;
const PING_INTERVAL: Duration = Duration::from_secs(20);

trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

/// Once it is dropped, its queued frames are sent and the socket is closed.
pub(super) struct Connection {
    host: String,
    frames: mpsc::UnboundedSender<Bytes>,
    routes: Arc<Mutex<Routes>>,
    next_id: AtomicU64,
    pub(super) timeout: Duration,
    pub(super) max_message_bytes: usize,
}

impl Connection {
    /// `broker` is the `host:port` that a proxy at `host` is to connect to.
    pub(super) async fn open(pulsar: &Pulsar, host: &str, broker: Option<&str>) -> Result<Self> {
        let opened =
            timeout(pulsar.timeout, async { handshake(pulsar, connect(pulsar, host).await?, broker).await }).await;
        let opened =
            opened.unwrap_or_else(|_| Err(Error::Unavailable(format!("no response within {:?}", pulsar.timeout))));
        let (stream, connected) =
            opened.map_err(|error| error.during(format!("cannot connect to Pulsar at {host}")))?;
        let (frames, queued) = mpsc::unbounded_channel();
        let routes = Arc::<Mutex<Routes>>::default();
        let pulsar = pulsar.clone();
        let shared = routes.clone();
        let replies = frames.downgrade();
        let timeout = pulsar.timeout;
        let max_message_bytes = connected.max_message_size.unwrap_or(DEFAULT_MAX_MESSAGE_BYTES) as usize;
        tokio::spawn(async move {
            let (reader, writer) = tokio::io::split(stream);
            let (Err(error) | Ok(error)) = tokio::select! {
                ended = read_all(reader, &pulsar, &shared, replies) => ended,
                ended = write_all(writer, queued) => ended.map_err(|error| Error::Unavailable(error.to_string())),
            };
            lock(&shared).fail(error);
        });
        Ok(Self { host: host.to_owned(), frames, routes, next_id: AtomicU64::new(0), timeout, max_message_bytes })
    }

    pub(super) fn routes(&self) -> MutexGuard<'_, Routes> {
        lock(&self.routes)
    }

    pub(super) fn is_open(&self) -> bool {
        self.routes().failure.is_none()
    }

    /// For a request, a producer or a consumer.
    pub(super) fn new_id(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::Relaxed)
    }

    /// Why a response will not arrive.
    pub(super) fn failure(&self) -> Error {
        let error = self.routes().failure.clone();
        error.unwrap_or_else(|| Error::Unavailable("the broker unloaded the topic".to_owned())).during(&self.host)
    }

    /// A failure shows in the responses.
    pub(super) fn send_frame(&self, frame: Bytes) {
        let _ = self.frames.send(frame);
    }

    pub(super) fn send(&self, command: &BaseCommand) {
        self.send_frame(frame::encode(command, None));
    }

    /// Sends the request with this id at once, and returns the wait for its response.
    pub(super) fn request(
        &self,
        id: u64,
        command: &BaseCommand,
    ) -> impl Future<Output = Result<Box<BaseCommand>>> + use<'_> {
        let (reply, response) = oneshot::channel();
        let mut routes = self.routes();
        if routes.failure.is_none() {
            routes.requests.insert(id, reply);
            self.send(command);
        }
        self.wait(response)
    }

    /// After a timeout, the connection is not used again.
    pub(super) async fn wait<T>(&self, response: oneshot::Receiver<Result<T>>) -> Result<T> {
        match timeout(self.timeout, response).await {
            Ok(Ok(result)) => return result,
            Ok(Err(_)) => {}
            Err(_) => self.routes().fail(Error::Unavailable(format!("no response within {:?}", self.timeout))),
        }
        Err(self.failure())
    }
}

async fn connect(pulsar: &Pulsar, host: &str) -> Result<Box<dyn Stream>> {
    let tcp = TcpStream::connect(host).await.and_then(|tcp| tcp.set_nodelay(true).map(|()| tcp));
    let tcp = tcp.map_err(|error| Error::Unavailable(error.to_string()))?;
    if !pulsar.is_encrypted {
        return Ok(Box::new(tcp));
    }
    let config = spi::tls_config(&pulsar.tls).map_err(|cause| Error::Permanent(cause.to_string()))?;
    let name = host.rsplit_once(':').map_or(host, |(name, _)| name).trim_matches(['[', ']']).to_owned();
    let name = rustls::pki_types::ServerName::try_from(name).map_err(|error| Error::Permanent(error.to_string()))?;
    match tokio_rustls::TlsConnector::from(Arc::new(config)).connect(name, tcp).await {
        Ok(stream) => Ok(Box::new(stream)),
        Err(error) if error.kind() == std::io::ErrorKind::InvalidData => {
            Err(Error::Permanent(format!("{error}; check the port, and pass the broker's authority to Pulsar::tls")))
        }
        Err(error) => Err(Error::Unavailable(error.to_string())),
    }
}

async fn handshake(
    pulsar: &Pulsar,
    mut stream: Box<dyn Stream>,
    broker: Option<&str>,
) -> Result<(Box<dyn Stream>, pb::CommandConnected)> {
    let token = pulsar.token()?;
    let connect = pb::CommandConnect {
        client_version: concat!("ratified-", env!("CARGO_PKG_VERSION")).to_owned(),
        auth_method_name: Some(if token.is_some() { "token" } else { "none" }.to_owned()),
        auth_data: token.map(Bytes::from),
        protocol_version: Some(PROTOCOL_VERSION),
        proxy_to_broker_url: broker.map(str::to_owned),
        feature_flags: Some(pb::FeatureFlags { supports_auth_refresh: Some(true), ..Default::default() }),
        ..Default::default()
    };
    let request = frame::encode(&command!(Connect, connect: connect), None);
    let sent = stream.write_all(&request).await.and(stream.flush().await);
    sent.map_err(|error| Error::Unavailable(error.to_string()))?;
    let (response, _) = frame::read(&mut stream).await?;
    if let Some(error) = &response.error {
        return Err(Error::broker(error.error, &error.message));
    }
    Ok((stream, response.connected.ok_or_else(|| Error::protocol("no confirmation of the connection"))?))
}

async fn write_all(
    writer: impl AsyncWrite + Unpin,
    mut queued: mpsc::UnboundedReceiver<Bytes>,
) -> std::io::Result<Error> {
    let mut writer = BufWriter::new(writer);
    let mut pings = tokio::time::interval(PING_INTERVAL);
    pings.reset();
    pings.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        let frame = tokio::select! {
            frame = queued.recv() => frame,
            _ = pings.tick() => Some(frame::encode(&command!(Ping, ping: pb::CommandPing {}), None)),
        };
        let Some(frame) = frame else { return Ok(Error::Unavailable("the connection was closed".to_owned())) };
        writer.write_all(&frame).await?;
        if queued.is_empty() {
            writer.flush().await?;
        }
    }
}

async fn read_all(
    reader: impl AsyncRead + Unpin,
    pulsar: &Pulsar,
    routes: &Mutex<Routes>,
    replies: mpsc::WeakUnboundedSender<Bytes>,
) -> Result<Error> {
    let mut reader = BufReader::with_capacity(64 << 10, reader);
    let silence = PING_INTERVAL + pulsar.timeout;
    let reply = |command: &BaseCommand| replies.upgrade().map(|frames| frames.send(frame::encode(command, None)));
    while let Ok(frame) = timeout(silence, frame::read(&mut reader)).await {
        let (command, payload) = frame?;
        if command.ping.is_some() {
            reply(&command!(Pong, pong: pb::CommandPong {}));
        } else if command.auth_challenge.is_some() {
            let data = pb::AuthData {
                auth_method_name: Some("token".to_owned()),
                auth_data: pulsar.token()?.map(Bytes::from),
            };
            let response = pb::CommandAuthResponse {
                response: Some(data),
                protocol_version: Some(PROTOCOL_VERSION),
                client_version: None,
            };
            reply(&command!(AuthResponse, auth_response: response));
        } else {
            lock(routes).dispatch(command, payload);
        }
    }
    Ok(Error::Unavailable(format!("the broker was silent for {silence:?}")))
}
