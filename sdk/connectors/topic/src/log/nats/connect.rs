//! Builds a [`NatsLog`]: connects to the servers with the configured credentials and TLS, and opens the topic's stream.

use std::{fmt, ops::RangeInclusive, path::PathBuf, sync::Arc};

use async_nats::{ConnectError, ConnectErrorKind, ConnectOptions, Event, ServerAddr, ServerError};
use percent_encoding::percent_decode_str;
use ratified_runtime::{SinkError, Tls};
use tokio::sync::watch;

use super::{
    Durability, NatsLog, NatsTopic,
    api::{JetStreamApi, REQUEST_TIMEOUT},
    stream_config,
};

/// Connection settings of a [`NatsLog`].
#[derive(Clone)]
pub struct NatsLogBuilder {
    urls: String,
    topic: NatsTopic,
    durability: Durability,
    token: Option<String>,
    user_and_password: Option<(String, String)>,
    credentials_file: Option<PathBuf>,
    root_certificates: Option<PathBuf>,
    client_certificate: Option<(PathBuf, PathBuf)>,
    max_bytes: Option<u64>,
    accepted_gaps: Vec<RangeInclusive<u64>>,
}

/// Omits credentials and URLs, which may contain a password.
impl fmt::Debug for NatsLogBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { topic, durability, .. } = self;
        f.debug_struct("NatsLogBuilder").field("topic", topic).field("durability", durability).finish_non_exhaustive()
    }
}

impl NatsLog {
    /// Configures a topic on the servers at these comma-separated URLs, such as `nats://host:4222` or
    /// `tls://user:password@host:4222`. A user name without a password is sent as a token.
    pub fn builder(urls: impl Into<String>, topic: NatsTopic, durability: Durability) -> NatsLogBuilder {
        NatsLogBuilder {
            urls: urls.into(),
            topic,
            durability,
            token: None,
            user_and_password: None,
            credentials_file: None,
            root_certificates: None,
            client_certificate: None,
            max_bytes: None,
            accepted_gaps: Vec::new(),
        }
    }
}

impl NatsLogBuilder {
    /// Authenticates with a token.
    #[must_use]
    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.token = Some(token.into());
        self
    }

    /// Authenticates with a user and password, overriding those in the URL.
    #[must_use]
    pub fn user_and_password(mut self, user: impl Into<String>, password: impl Into<String>) -> Self {
        self.user_and_password = Some((user.into(), password.into()));
        self
    }

    /// Authenticates with a `.creds` file.
    #[must_use]
    pub fn credentials_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.credentials_file = Some(path.into());
        self
    }

    /// Trusts the certificate authorities in this PEM file instead of the system's.
    #[must_use]
    pub fn root_certificates(mut self, path: impl Into<PathBuf>) -> Self {
        self.root_certificates = Some(path.into());
        self
    }

    /// Presents a client certificate. Both files are PEM.
    #[must_use]
    pub fn client_certificate(mut self, certificate: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        self.client_certificate = Some((certificate.into(), key.into()));
        self
    }

    /// Limits the size of a stream that this call creates. A full stream rejects writes until it is trimmed.
    ///
    /// There is no limit by default. If the account requires one, it is half the unreserved quota, at most 1 GiB.
    #[must_use]
    pub fn max_bytes(mut self, bytes: u64) -> Self {
        self.max_bytes = Some(bytes);
        self
    }

    /// Reads past these stream sequences if they were purged. Any other gap remains an error.
    #[must_use]
    pub fn accept_gap(mut self, sequences: RangeInclusive<u64>) -> Self {
        self.accepted_gaps.push(sequences);
        self
    }

    /// Connects, creates the stream if it is missing, and checks its settings and limits.
    ///
    /// It rejects, by name, stream settings that could remove or change messages, and size limits below 64 KiB.
    ///
    /// # Errors
    /// [`SinkError::Rejected`] for wrong credentials, an old server or an unsuitable stream. [`SinkError::Retry`] if
    /// the servers are unreachable.
    pub async fn connect(self) -> Result<NatsLog, SinkError> {
        let servers: Result<Vec<ServerAddr>, _> = self.urls.split(',').map(|url| url.trim().parse()).collect();
        let servers = servers.map_err(|_| {
            SinkError::rejected("invalid NATS URL; use nats://user:password@host:port and percent-encode the password")
        })?;
        // Disconnects and permission errors arrive as events. These channels let them fail the pending requests.
        let (disconnect_sender, disconnects) = watch::channel(());
        let (error_sender, server_error) = watch::channel(String::new());
        let on_event = move |event| {
            match event {
                Event::Disconnected => disconnect_sender.send_replace(()),
                Event::ServerError(ServerError::Other(text)) => drop(error_sender.send_replace(text)),
                _ => {}
            }
            std::future::ready(())
        };
        let options = self.options(&servers).await?.event_callback(on_event);
        let client = options.connect(servers).await.map_err(connect_error)?;
        if !client.is_server_compatible(2, 11, 0) {
            let version = client.server_info().version;
            return Err(SinkError::rejected(format!("NATS {version} is too old for topics; upgrade to 2.11 or newer")));
        }
        let api = JetStreamApi { client, stream: self.topic.stream_name(), disconnects, server_error };
        let (id, max_frame_bytes) =
            stream_config::open_or_create(&api, &self.topic, self.durability, self.max_bytes).await?;
        let Self { topic, accepted_gaps, .. } = self;
        Ok(NatsLog { api, topic, id, max_frame_bytes, accepted_gaps, id_checked_at: Arc::default() })
    }

    async fn options(&self, servers: &[ServerAddr]) -> Result<ConnectOptions, SinkError> {
        let mut options = ConnectOptions::new().name("ratified").request_timeout(Some(REQUEST_TIMEOUT));
        let decode = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
        if self.token.is_none() && self.user_and_password.is_none() && self.credentials_file.is_none() {
            options = match servers.iter().find_map(|server| Some((server.username()?, server.password()))) {
                Some((user, Some(password))) => options.user_and_password(decode(user), decode(password)),
                Some((token, None)) => options.token(decode(token)),
                None => options,
            };
        }
        if let Some(token) = self.token.clone() {
            options = options.token(token);
        }
        if let Some((user, password)) = self.user_and_password.clone() {
            options = options.user_and_password(user, password);
        }
        let read_error =
            |path: &PathBuf, error| SinkError::rejected(format!("cannot read {}: {error}", path.display()));
        if let Some(path) = &self.credentials_file {
            options = options.credentials_file(path).await.map_err(|error| read_error(path, error))?;
        }
        let check_readable =
            |path: &PathBuf| std::fs::File::open(path).map(|_| path.clone()).map_err(|error| read_error(path, error));
        if let Some(path) = &self.root_certificates {
            options = options.add_root_certificates(check_readable(path)?);
        }
        if let Some((certificate, key)) = &self.client_certificate {
            options = options.add_client_certificate(check_readable(certificate)?, check_readable(key)?);
        }
        let uses_tls = self.root_certificates.is_some()
            || self.client_certificate.is_some()
            || servers.iter().any(ServerAddr::tls_required);
        if uses_tls {
            // Let the client build its TLS configuration, so that it reloads the certificate files on each reconnect.
            // It uses the process-wide crypto provider, and panics if two are linked and none is installed.
            let _already_installed = ratified_runtime::spi::crypto_provider().install_default();
            return Ok(options);
        }
        // TLS is not configured, but a server may still demand it. In that case, trust the system's root certificates.
        let system_tls = ratified_runtime::spi::tls_config(&Tls::default()).map_err(SinkError::Rejected)?;
        Ok(options.tls_client_config(system_tls).tls_optional())
    }
}

fn connect_error(error: ConnectError) -> SinkError {
    let text = format!("cannot connect to NATS: {error}");
    // A rejected handshake can arrive as an I/O error.
    let is_tls = ["invalid peer certificate", "received fatal alert"].iter().any(|symptom| text.contains(symptom));
    let setting = match error.kind() {
        ConnectErrorKind::Authentication | ConnectErrorKind::AuthorizationViolation => "the credentials",
        ConnectErrorKind::ServerParse | ConnectErrorKind::Configuration => "the URL",
        kind if is_tls || kind == ConnectErrorKind::Tls => "root_certificates and client_certificate",
        _ => return SinkError::determinate(text),
    };
    SinkError::rejected(format!("{text}; check {setting}"))
}
