//! Authenticated requests to one member of the etcd cluster.
//!
//! Each member has its own login token. A restarted member forgets tokens that the others still accept, and a login
//! that hangs on one member must not delay requests to the next.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use ratified_cluster::etcd::ErrorClass;
use reqwest::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::json;
use tokio::{sync::Mutex, time::Instant};

use super::{
    EtcdVersion, Login,
    request_error::{RequestError, RequestErrorKind},
    transport::Transport,
    wire::Envelope,
};
use crate::config::Endpoint;

/// The pause after a rejected login. Each attempt costs etcd a bcrypt hash.
const LOGIN_BACKOFF: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Member {
    pub(super) endpoint: Endpoint,
    transport: Arc<Transport>,
    /// Locked during a login, so that concurrent requests share its result.
    login: Mutex<LoginState>,
    login_count: AtomicU64,
    /// The cluster ID in the latest response, or 0 if the latest request got no response.
    cluster_id: AtomicU64,
}

#[derive(Debug)]
enum LoginState {
    NotAttempted,
    Succeeded(Arc<Session>),
    /// Requests that started before `until` get this error without another login attempt.
    Failed {
        error: RequestError,
        until: Instant,
    },
}

#[derive(Debug)]
struct Session {
    /// `None` if etcd has authentication disabled.
    token: Option<HeaderValue>,
    is_expired: AtomicBool,
}

pub(super) struct Reply {
    pub(super) cluster_id: Option<u64>,
    pub(super) body: Bytes,
}

impl Member {
    pub(super) fn new(endpoint: Endpoint, transport: Arc<Transport>) -> Self {
        let login = Mutex::new(LoginState::NotAttempted);
        Self { endpoint, transport, login, login_count: AtomicU64::new(0), cluster_id: AtomicU64::new(0) }
    }

    pub(super) fn cluster_id(&self) -> Option<u64> {
        Some(self.cluster_id.load(Ordering::Relaxed)).filter(|id| *id != 0)
    }

    pub(super) fn login_count(&self) -> u64 {
        self.login_count.load(Ordering::Relaxed)
    }

    /// Returns the member's etcd version, or `None` if the request fails.
    pub(super) async fn version(&self) -> Option<EtcdVersion> {
        #[derive(Deserialize)]
        struct Versions {
            etcdserver: EtcdVersion,
        }
        let request = self.transport.client().get(format!("{}/version", self.endpoint));
        let response = request.timeout(self.transport.options.request_timeout).send().await.ok()?;
        Some(response.json::<Versions>().await.ok()?.etcdserver)
    }

    /// Sends a request. If etcd rejects the token, it has applied nothing, so this logs in and retries once.
    pub(super) async fn request(&self, path: &str, body: Bytes) -> Result<Reply, RequestError> {
        let Some(login) = &self.transport.options.login else {
            return self.request_without_login(path, body).await;
        };
        let mut is_retry = false;
        loop {
            let session = self.session(login).await?;
            let error = match self.post(path, body.clone(), session.token.clone()).await {
                Ok(reply) => return Ok(reply),
                Err(error) => error,
            };
            // A denial without a token suggests that authentication was enabled after the last login.
            let needs_login =
                error.cause.classify() == ErrorClass::Login || (session.token.is_none() && error.cause.is_denied());
            // A timeout also forces a new login. etcd's default (`simple`) tokens contain a Raft index, and a request
            // waits until the member has reached it. After etcd is restored from a snapshot, requests with an old token
            // therefore hang.
            let token_may_hang = error.kind == RequestErrorKind::Timeout && session.token.is_some();
            if needs_login || token_may_hang {
                session.is_expired.store(true, Ordering::Relaxed);
            }
            if !needs_login || is_retry {
                return Err(error);
            }
            is_retry = true;
        }
    }

    /// Sends a request when no etcd user is configured. If etcd demands one, the error names the settings.
    async fn request_without_login(&self, path: &str, body: Bytes) -> Result<Reply, RequestError> {
        self.post(path, body, None).await.map_err(|error| match error.cause.classify() {
            ErrorClass::Login => RequestError::credentials(format!(
                "{} requires authentication ({}); set etcd_user and etcd_password_file",
                self.endpoint, error.cause
            )),
            _ => error,
        })
    }

    pub(super) fn parse<T: DeserializeOwned>(&self, body: &[u8]) -> Result<T, RequestError> {
        serde_json::from_slice(body).map_err(|error| RequestError::malformed(&self.endpoint, error))
    }

    /// Returns the current session, and logs in first if there is no valid one.
    async fn session(&self, login: &Login) -> Result<Arc<Session>, RequestError> {
        let started = Instant::now();
        let mut state = self.login.lock().await;
        match &*state {
            LoginState::Succeeded(session) if !session.is_expired.load(Ordering::Relaxed) => return Ok(session.clone()),
            LoginState::Failed { error, until } if started < *until => return Err(error.clone()),
            _ => {}
        }
        let session = self.log_in(login).await.map(|token| Arc::new(Session { token, is_expired: false.into() }));
        *state = match &session {
            Ok(session) => LoginState::Succeeded(session.clone()),
            Err(error) => {
                let backoff = if error.kind == RequestErrorKind::Setup { LOGIN_BACKOFF } else { Duration::ZERO };
                LoginState::Failed { error: error.clone(), until: Instant::now() + backoff }
            }
        };
        session
    }

    /// Requests a token. Returns `None` if etcd has authentication disabled.
    async fn log_in(&self, Login { user, password_file }: &Login) -> Result<Option<HeaderValue>, RequestError> {
        #[derive(Deserialize)]
        struct Authenticated {
            token: String,
        }
        let endpoint = &self.endpoint;
        let file = password_file.display();
        let password = std::fs::read_to_string(password_file)
            .map_err(|error| RequestError::credentials(format!("cannot read etcd_password_file {file}: {error}")))?;
        let credentials = json!({"name": user, "password": password.trim_end_matches(['\r', '\n'])});
        let reply = match self.post("auth/authenticate", credentials.to_string().into(), None).await {
            Ok(reply) => reply,
            Err(error) if error.cause.to_string().contains("authentication is not enabled") => {
                tracing::warn!(user, %endpoint, "etcd_user is ignored: etcd has authentication disabled");
                return Ok(None);
            }
            Err(RequestError { cause, .. }) if cause.classify() == ErrorClass::Rejected => {
                return Err(RequestError::credentials(format!(
                    "{endpoint} rejected the login of {user:?} ({cause}); check etcd_user and etcd_password_file {file}"
                )));
            }
            Err(error) => return Err(error),
        };
        let Authenticated { token } = self.parse(&reply.body)?;
        let mut token = HeaderValue::try_from(token).map_err(|error| RequestError::malformed(endpoint, error))?;
        token.set_sensitive(true);
        self.login_count.fetch_add(1, Ordering::Relaxed);
        Ok(Some(token))
    }

    /// Sends one HTTP request, and records the cluster ID in its response.
    async fn post(&self, path: &str, body: Bytes, token: Option<HeaderValue>) -> Result<Reply, RequestError> {
        let endpoint = &self.endpoint;
        let mut request = self.transport.client().post(format!("{endpoint}/v3/{path}"));
        if let Some(token) = token {
            request = request.header(AUTHORIZATION, token);
        }
        let on_transport_error = |error| {
            // A different etcd may come up at this address.
            self.cluster_id.store(0, Ordering::Relaxed);
            RequestError::transport(endpoint, error)
        };
        let response =
            request.header(CONTENT_TYPE, "application/json").body(body).send().await.map_err(on_transport_error)?;
        let status = response.status();
        let body = response.bytes().await.map_err(on_transport_error)?;
        let error_response = || RequestError::response(endpoint, status.as_u16(), &body);
        if !status.is_success() {
            return Err(error_response());
        }
        // A streaming call reports its error in the body of a successful response.
        let envelope: Envelope = self.parse(&body)?;
        if envelope.is_error() {
            return Err(error_response());
        }
        let cluster_id = envelope.cluster_id();
        if let Some(cluster_id) = cluster_id {
            self.cluster_id.store(cluster_id, Ordering::Relaxed);
        }
        Ok(Reply { cluster_id, body })
    }
}
