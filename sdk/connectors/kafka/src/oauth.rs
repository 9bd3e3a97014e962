//! SASL/OAUTHBEARER tokens.
//!
//! librdkafka requests a token only from a client that is being polled, which admin clients and idle committers are
//! not. One thread therefore fetches tokens and pushes them to all clients of a [`Brokers`](crate::Brokers).

use std::{
    fmt,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    thread,
    time::{Duration, SystemTime},
};

use rdkafka::{ClientContext, client::Client};

use crate::{ffi, mutex::Mutex};

const TICK: Duration = Duration::from_millis(200);
const RETRY_AFTER: Duration = Duration::from_secs(2);

/// A bearer token, returned by the callback of [`Brokers::oauth`](crate::Brokers::oauth). `Debug` omits its value.
#[derive(Clone)]
pub struct OAuthToken {
    pub(crate) value: String,
    pub(crate) extensions: Vec<[String; 2]>,
    expires_at: SystemTime,
}

impl OAuthToken {
    /// Creates a token that is valid until `expires_at`.
    pub fn new(value: impl Into<String>, expires_at: SystemTime) -> Self {
        Self { value: value.into(), extensions: Vec::new(), expires_at }
    }

    /// Adds a SASL extension, which some providers use to select a cluster or an identity pool.
    #[must_use]
    pub fn extension(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.extensions.push([name.into(), value.into()]);
        self
    }

    pub(crate) fn expires_at_ms(&self) -> i64 {
        let since = self.expires_at.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        // librdkafka converts this to microseconds, which must not overflow.
        i64::try_from(since.as_millis()).unwrap_or(i64::MAX).min(i64::MAX / 1000)
    }
}

impl fmt::Debug for OAuthToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OAuthToken").field("expires_at", &self.expires_at).finish_non_exhaustive()
    }
}

type Fetch = Box<dyn Fn() -> Result<OAuthToken, String> + Send + Sync>;
/// Gives a client the token, if there is one. Returns `None` once the client is closed.
type Subscriber = Box<dyn Fn(Option<&OAuthToken>) -> Option<Result<(), String>> + Send>;

pub(crate) struct Tokens {
    /// The wrapper keeps `Brokers` unwind-safe.
    fetch: AssertUnwindSafe<Fetch>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    token: Option<OAuthToken>,
    refresh_at: Option<SystemTime>,
    failure: Option<String>,
    /// The thread runs exactly while this is not empty.
    clients: Vec<Subscriber>,
}

impl Tokens {
    pub(crate) fn new(fetch: Fetch) -> Self {
        Self { fetch: AssertUnwindSafe(fetch), state: Mutex::default() }
    }

    pub(crate) fn failure(&self) -> Option<String> {
        self.state.lock().failure.clone()
    }

    /// Supplies a client with tokens until it is dropped.
    pub(crate) fn subscribe<T: Send + Sync + 'static, C: ClientContext + 'static>(
        self: &Arc<Self>,
        owner: &Arc<T>,
        client: fn(&T) -> &Client<C>,
    ) -> std::io::Result<()> {
        let mut state = self.state.lock();
        if state.clients.is_empty() {
            let tokens = self.clone();
            thread::Builder::new().name("ratified-kafka-oauth".to_owned()).spawn(move || tokens.run())?;
        }
        if state.token.as_ref().is_some_and(|token| ffi::set_token(client(owner), token).is_err()) {
            state.refresh_at = None;
        }
        let owner = Arc::downgrade(owner);
        state.clients.push(Box::new(move |token| match token {
            Some(token) => owner.upgrade().map(|owner| ffi::set_token(client(&owner), token)),
            None => (owner.strong_count() > 0).then_some(Ok(())),
        }));
        Ok(())
    }

    fn run(&self) {
        loop {
            let mut state = self.state.lock();
            state.clients.retain(|client| client(None).is_some());
            if state.clients.is_empty() {
                return;
            }
            let is_due = state.refresh_at.is_none_or(|at| at <= SystemTime::now());
            drop(state);
            if is_due {
                self.refresh();
            }
            thread::sleep(TICK);
        }
    }

    fn refresh(&self) {
        let fetch = &self.fetch;
        let fetched = catch_unwind(move || (**fetch)()).unwrap_or_else(|_| Err("it panicked".to_owned()));
        let mut state = self.state.lock();
        let now = SystemTime::now();
        let lifetime = fetched.and_then(|token| {
            let lifetime = token.expires_at.duration_since(now).map_err(|_| "it returned an expired token")?;
            state.clients.iter().filter_map(|client| client(Some(&token))).collect::<Result<(), _>>()?;
            state.token = Some(token);
            Ok(lifetime)
        });
        state.refresh_at = Some(now + lifetime.as_ref().map_or(RETRY_AFTER, |lifetime| *lifetime / 2));
        state.failure = lifetime.err();
        if let Some(error) = &state.failure {
            tracing::warn!(error, "the OAuth token callback failed; retrying");
        }
    }
}
