//! The bearer token with which the SDK authenticates to the coordinator.
//!
//! [`Credential`] is the configured source of the token. [`Authorization`] turns it into a request header, and reloads
//! a token file so that the token can be rotated. No error, log line or `Debug` output contains the token.

use std::{
    env, fmt,
    fs::File,
    io::{self, Read as _},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use http::HeaderValue;
use tokio::time::Instant;

use crate::error::{ApiError, Cause};

const RELOAD_INTERVAL: Duration = Duration::from_secs(1);
const MAX_TOKEN_FILE_BYTES: u64 = 8192;

/// A bearer token created by `ratifyd token`. It is sent only over `https` or to a loopback address, and never logged.
#[derive(Clone, PartialEq, Eq)]
pub struct Credential(Source);

#[derive(Clone, PartialEq, Eq)]
enum Source {
    Given(String),
    File(PathBuf),
    /// The name of an environment variable.
    Variable(String),
}

impl Credential {
    /// Uses a fixed token.
    pub fn token(token: impl Into<String>) -> Self {
        Self(Source::Given(token.into()))
    }

    /// Reads the token from a file and reloads it while the job runs, so rotation needs no restart.
    pub fn token_file(path: impl Into<PathBuf>) -> Self {
        Self(Source::File(path.into()))
    }

    /// Reads the token from an environment variable.
    pub fn token_env(variable: impl Into<String>) -> Self {
        Self(Source::Variable(variable.into()))
    }
}

impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Source::Given(_) => f.write_str("Credential::token(..)"),
            Source::File(path) => write!(f, "Credential::token_file({path:?})"),
            Source::Variable(name) => write!(f, "Credential::token_env({name:?})"),
        }
    }
}

/// The current `Authorization` header of a credential. Clones share it.
#[derive(Clone)]
pub(crate) struct Authorization {
    /// The file to reload. `None` if the token never changes.
    file: Option<PathBuf>,
    state: Arc<Mutex<TokenState>>,
}

struct TokenState {
    header: HeaderValue,
    read_at: Instant,
    /// Whether the last reload has failed. Only the first failure in a row is logged.
    has_reload_failed: bool,
    has_been_accepted: bool,
}

impl Authorization {
    pub(crate) fn new(credential: &Credential, urls: &[&reqwest::Url]) -> Result<Self, ApiError> {
        let setup_error = |problem: String| ApiError::Setup(Cause::new(problem));
        if let Some(url) = urls.iter().find(|url| !is_https_or_loopback(url)) {
            return Err(setup_error(format!(
                "{url}: cannot send a token unencrypted; use https or a loopback address"
            )));
        }
        let header = match &credential.0 {
            Source::Given(token) => bearer_header(token).map_err(|e| format!("the token is invalid: {e}")),
            Source::File(path) => header_from_file(path).map_err(|e| format!("{}: {e}", path.display())),
            Source::Variable(name) => {
                header_from_env(name).map_err(|e| format!("cannot use {name} from the environment: {e}"))
            }
        };
        let file = match &credential.0 {
            Source::File(path) => Some(path.clone()),
            Source::Given(_) | Source::Variable(_) => None,
        };
        let state = TokenState {
            header: header.map_err(setup_error)?,
            read_at: Instant::now(),
            has_reload_failed: false,
            has_been_accepted: false,
        };
        Ok(Self { file, state: Arc::new(Mutex::new(state)) })
    }

    pub(crate) fn record_success(&self) {
        self.lock().has_been_accepted = true;
    }

    /// Returns whether the coordinator has ever accepted a token of this credential. The retry loop then treats a
    /// rejection as an outage, such as a rotation in progress.
    pub(crate) fn has_been_accepted(&self) -> bool {
        self.lock().has_been_accepted
    }

    /// Returns the header for the next request. If the token file cannot be reloaded, the previous token stays in use.
    pub(crate) fn header(&self) -> HeaderValue {
        let mut state = self.lock();
        if state.read_at.elapsed() >= RELOAD_INTERVAL {
            self.reload(&mut state);
        }
        state.header.clone()
    }

    /// Returns whether the token differs from the rejected one. Reloads the token file at once to find out.
    pub(crate) fn has_changed_from(&self, rejected: &HeaderValue) -> bool {
        let mut state = self.lock();
        if state.header == *rejected {
            self.reload(&mut state);
        }
        state.header != *rejected
    }

    fn reload(&self, state: &mut TokenState) {
        let Some(path) = &self.file else { return };
        state.read_at = Instant::now();
        let reloaded = header_from_file(path);
        let had_reload_failed = state.has_reload_failed;
        state.has_reload_failed = reloaded.is_err();
        match reloaded {
            Ok(header) => state.header = header,
            Err(error) if !had_reload_failed => {
                tracing::warn!(file = %path.display(), %error, "cannot reload the token; keeping the previous one");
            }
            Err(_) => {}
        }
    }

    fn lock(&self) -> MutexGuard<'_, TokenState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(crate) fn is_https_or_loopback(url: &reqwest::Url) -> bool {
    let host = url.host_str().unwrap_or_default();
    let address = host.trim_start_matches('[').trim_end_matches(']').parse::<std::net::IpAddr>();
    url.scheme() == "https" || address.map_or(host == "localhost", |address| address.is_loopback())
}

fn header_from_env(name: &str) -> io::Result<HeaderValue> {
    bearer_header(&env::var(name).map_err(|_| io::Error::other("it is not set or is not valid UTF-8"))?)
}

fn header_from_file(path: &Path) -> io::Result<HeaderValue> {
    let mut text = String::new();
    File::open(path)?.take(MAX_TOKEN_FILE_BYTES).read_to_string(&mut text)?;
    bearer_header(&text)
}

/// Builds the header for `token`, marked as sensitive so that `Debug` hides it. The error does not quote the token.
fn bearer_header(token: &str) -> io::Result<HeaderValue> {
    let token = token.trim();
    let is_valid = !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic());
    let header = HeaderValue::try_from(format!("Bearer {token}")).ok().filter(|_| is_valid);
    let mut header =
        header.ok_or_else(|| io::Error::other("expected exactly one token, as created by `ratifyd token`"))?;
    header.set_sensitive(true);
    Ok(header)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn load(url: &str, credential: &Credential) -> Result<Authorization, ApiError> {
        Authorization::new(credential, &[&reqwest::Url::parse(url).unwrap()])
    }

    #[test]
    fn token_requires_https_or_a_loopback_address() {
        let credential = Credential::token("rtf1_x");
        for (url, is_allowed) in [
            ("https://ratifyd.example", true),
            ("http://127.0.0.1:7117", true),
            ("http://[::1]:7117", true),
            ("http://localhost:7117/below", true),
            ("http://ratifyd.example", false),
            ("http://localhost.example", false),
            ("http://10.0.0.1", false),
            ("http://127.0.0.1@10.0.0.1", false),
        ] {
            assert_eq!(load(url, &credential).is_ok(), is_allowed, "{url}");
        }
    }

    #[test]
    fn token_never_appears_in_debug_output_or_errors() {
        let secret = "rtf1_secret";
        let credential = Credential::token(secret);
        let authorization = load("https://a", &credential).unwrap();
        let debug_output = format!("{credential:?} {:?}", authorization.header());
        assert_eq!(debug_output, "Credential::token(..) Sensitive");
        for token in [format!("{secret} {secret}"), format!("{secret}\u{7f}"), format!("{secret}\n{secret}")] {
            let error = load("https://a", &Credential::token(token)).err().unwrap();
            assert!(!format!("{error} {error:?}").contains("secret"), "{error}");
        }
    }

    #[test]
    fn error_names_the_missing_variable_or_file() {
        let missing = load("https://a", &Credential::token_env("RATIFIED_NOT_SET")).err().unwrap().to_string();
        assert!(
            missing.ends_with("RATIFIED_NOT_SET from the environment: it is not set or is not valid UTF-8"),
            "{missing}"
        );
        let missing = load("https://a", &Credential::token_file("/nowhere/token")).err().unwrap().to_string();
        assert!(missing.contains("/nowhere/token: No such file"), "{missing}");
    }

    #[tokio::test(start_paused = true)]
    async fn token_file_is_reloaded_every_second_and_after_a_rejection() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("token");
        fs::write(&file, "first\n").unwrap();
        let authorization = load("https://a", &Credential::token_file(&file)).unwrap();
        let first = authorization.header();
        assert_eq!(first, "Bearer first");
        fs::write(&file, "second").unwrap();
        assert_eq!(authorization.header(), first);
        tokio::time::advance(RELOAD_INTERVAL).await;
        let second = authorization.header();
        assert_eq!(second, "Bearer second");

        assert!(!authorization.has_changed_from(&second));
        fs::write(&file, "third").unwrap();
        assert!(authorization.has_changed_from(&second) && authorization.has_changed_from(&first));
        assert_eq!(authorization.header(), "Bearer third");
        fs::remove_file(&file).unwrap();
        tokio::time::advance(RELOAD_INTERVAL).await;
        assert_eq!(authorization.header(), "Bearer third");
    }
}
