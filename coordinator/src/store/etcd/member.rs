//! Authenticated requests to one etcd endpoint.
//!
//! Each endpoint has its own token: a restarted member forgets tokens that the others still accept, and a login that hangs
//! on one member must not delay requests to the next.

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
    /// The cluster ID in the last response; 0 if the last request got none.
    cluster_id: AtomicU64,
}

#[derive(Debug)]
enum LoginState {
    Never,
    Succeeded(Arc<Session>),
    /// Requests that began before `until` get this error.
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

/// A successful response.
pub(super) struct Reply {
    pub(super) cluster_id: Option<u64>,
    pub(super) body: Bytes,
}

impl Member {
    pub(super) fn new(endpoint: Endpoint, transport: Arc<Transport>) -> Self {
        let login = Mutex::new(LoginState::Never);
        Self { endpoint, transport, login, login_count: AtomicU64::new(0), cluster_id: AtomicU64::new(0) }
    }

    pub(super) fn cluster_id(&self) -> Option<u64> {
        Some(self.cluster_id.load(Ordering::Relaxed)).filter(|id| *id != 0)
    }

    pub(super) fn login_count(&self) -> u64 {
        self.login_count.load(Ordering::Relaxed)
    }

    /// `None` if the member does not report it.
    pub(super) async fn version(&self) -> Option<EtcdVersion> {
        #[derive(Deserialize)]
        struct Versions {
            etcdserver: EtcdVersion,
        }
        let request = self.transport.client().get(format!("{}/version", self.endpoint));
        let response = request.timeout(self.transport.options.request_timeout).send().await.ok()?;
        Some(response.json::<Versions>().await.ok()?.etcdserver)
    }

    /// Sends a request. If etcd rejects the token, it has applied nothing, and the request is repeated with a new token.
    pub(super) async fn request(&self, path: &str, body: Bytes) -> Result<Reply, RequestError> {
        let Some(login) = &self.transport.options.login else {
            return self.post(path, body, None).await.map_err(|error| match error.fault.classify() {
                ErrorClass::Login => RequestError::credentials(format!(
                    "{} requires authentication ({}); set etcd_user and etcd_password_file",
                    self.endpoint, error.fault
                )),
                _ => error,
            });
        };
        let mut may_repeat = true;
        loop {
            let session = self.session(login).await?;
            let error = match self.post(path, body.clone(), session.token.clone()).await {
                Ok(reply) => return Ok(reply),
                Err(error) => error,
            };
            let is_rejected =
                error.fault.classify() == ErrorClass::Login || (session.token.is_none() && error.fault.is_denied());
            // A simple token names a Raft index, and etcd waits until it has reached it. After a restore the request hangs.
            if is_rejected || (error.kind == RequestErrorKind::Timeout && session.token.is_some()) {
                session.is_expired.store(true, Ordering::Relaxed);
            }
            if !(is_rejected && std::mem::take(&mut may_repeat)) {
                return Err(error);
            }
        }
    }

    pub(super) fn parse<T: DeserializeOwned>(&self, body: &[u8]) -> Result<T, RequestError> {
        serde_json::from_slice(body).map_err(|error| RequestError::malformed(&self.endpoint, error))
    }

    async fn session(&self, login: &Login) -> Result<Arc<Session>, RequestError> {
        let began = Instant::now();
        let mut state = self.login.lock().await;
        match &*state {
            LoginState::Succeeded(session) if !session.is_expired.load(Ordering::Relaxed) => return Ok(session.clone()),
            LoginState::Failed { error, until } if began < *until => return Err(error.clone()),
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

    async fn log_in(&self, Login { user, password_file }: &Login) -> Result<Option<HeaderValue>, RequestError> {
        #[derive(Deserialize)]
        struct Authenticated {
            token: String,
        }
        let (endpoint, file) = (&self.endpoint, password_file.display());
        let password = std::fs::read_to_string(password_file)
            .map_err(|error| RequestError::credentials(format!("cannot read etcd_password_file {file}: {error}")))?;
        let credentials = json!({"name": user, "password": password.trim_end_matches(['\r', '\n'])});
        let reply = match self.post("auth/authenticate", credentials.to_string().into(), None).await {
            Ok(reply) => reply,
            Err(error) if error.fault.to_string().contains("authentication is not enabled") => {
                tracing::warn!(user, %endpoint, "etcd_user is ignored: etcd has authentication disabled");
                return Ok(None);
            }
            Err(RequestError { fault, .. }) if fault.classify() == ErrorClass::Refused => {
                return Err(RequestError::credentials(format!(
                    "{endpoint} rejected the login of {user:?} ({fault}); check etcd_user and etcd_password_file {file}"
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

    async fn post(&self, path: &str, body: Bytes, token: Option<HeaderValue>) -> Result<Reply, RequestError> {
        let endpoint = &self.endpoint;
        let mut request = self.transport.client().post(format!("{endpoint}/v3/{path}"));
        if let Some(token) = token {
            request = request.header(AUTHORIZATION, token);
        }
        let failed = |error| {
            // A different etcd may come up at this address.
            self.cluster_id.store(0, Ordering::Relaxed);
            RequestError::transport(endpoint, error)
        };
        let response = request.header(CONTENT_TYPE, "application/json").body(body).send().await.map_err(failed)?;
        let status = response.status();
        let body = response.bytes().await.map_err(failed)?;
        let envelope = status.is_success().then(|| self.parse::<Envelope>(&body)).transpose()?;
        let Some(envelope) = envelope.filter(|envelope| !envelope.is_error()) else {
            return Err(RequestError::response(endpoint, status.as_u16(), &body));
        };
        let cluster = envelope.cluster_id();
        if let Some(cluster) = cluster {
            self.cluster_id.store(cluster, Ordering::Relaxed);
        }
        Ok(Reply { cluster_id: cluster, body })
    }
}
