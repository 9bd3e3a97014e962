//! Who the SDK says it is: a token, and where it is kept. Nothing here ever shows it.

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

/// How often a file is read again.
const EVERY: Duration = Duration::from_secs(1);
/// Longest token that is read.
const MAX_BYTES: u64 = 8192;

/// A bearer token created by `ratifyd token`. It is sent only over `https` or to a loopback address, and never logged.
#[derive(Clone, PartialEq, Eq)]
pub struct Credential(Source);

#[derive(Clone, PartialEq, Eq)]
enum Source {
    Given(String),
    File(PathBuf),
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

/// A credential in use: what the next request says.
#[derive(Clone)]
pub(crate) struct Authorization {
    file: Option<PathBuf>,
    kept: Arc<Mutex<Kept>>,
}

struct Kept {
    header: HeaderValue,
    read_at: Instant,
    /// Whether the file could not be read, which is told once.
    is_lost: bool,
    has_worked: bool,
}

impl Authorization {
    pub(crate) fn record_success(&self) {
        self.kept.lock().unwrap_or_else(PoisonError::into_inner).has_worked = true;
    }

    /// Whether the coordinator has accepted a token of this credential. A rejection is then an outage, as during a rotation.
    pub(crate) fn has_been_accepted(&self) -> bool {
        self.kept.lock().unwrap_or_else(PoisonError::into_inner).has_worked
    }

    /// Reads the credential for requests to these URLs.
    ///
    /// # Errors
    /// [`ApiError::Setup`]: there is no token, or it could be overheard; the caller must mend that.
    pub(crate) fn new(credential: &Credential, urls: &[&reqwest::Url]) -> Result<Self, ApiError> {
        let setup = |problem: String| ApiError::Setup(Cause::new(problem));
        if let Some(url) = urls.iter().find(|url| !is_https_or_loopback(url)) {
            return Err(setup(format!("{url}: cannot send a token unencrypted; use https or a loopback address")));
        }
        let (header, file) = match &credential.0 {
            Source::Given(token) => (header(token).map_err(|e| format!("the token is invalid: {e}")), None),
            Source::File(path) => (read(path).map_err(|e| format!("{}: {e}", path.display())), Some(path.clone())),
            Source::Variable(name) => {
                (variable(name).map_err(|e| format!("cannot use {name} from the environment: {e}")), None)
            }
        };
        let kept = Kept { header: header.map_err(setup)?, read_at: Instant::now(), is_lost: false, has_worked: false };
        Ok(Self { file, kept: Arc::new(Mutex::new(kept)) })
    }

    /// What a request says now. A file that cannot be read leaves what it said before.
    pub(crate) fn header(&self) -> HeaderValue {
        let mut kept = self.lock();
        if kept.read_at.elapsed() >= EVERY {
            self.read_again(&mut kept);
        }
        kept.header.clone()
    }

    /// Whether there is another token than the one that was refused.
    pub(crate) fn has_changed_from(&self, refused: &HeaderValue) -> bool {
        let mut kept = self.lock();
        if kept.header == *refused {
            self.read_again(&mut kept);
        }
        kept.header != *refused
    }

    fn read_again(&self, kept: &mut Kept) {
        let Some(path) = &self.file else { return };
        kept.read_at = Instant::now();
        let found = read(path);
        let was_lost = std::mem::replace(&mut kept.is_lost, found.is_err());
        match found {
            Ok(header) => kept.header = header,
            Err(error) if !was_lost => {
                tracing::warn!(file = %path.display(), %error, "cannot reload the token; keeping the previous one");
            }
            Err(_) => {}
        }
    }

    fn lock(&self) -> MutexGuard<'_, Kept> {
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether nobody on the way can read what is sent.
pub(crate) fn is_https_or_loopback(url: &reqwest::Url) -> bool {
    let host = url.host_str().unwrap_or_default();
    let address = host.trim_start_matches('[').trim_end_matches(']').parse::<std::net::IpAddr>();
    url.scheme() == "https" || address.map_or(host == "localhost", |address| address.is_loopback())
}

fn variable(name: &str) -> io::Result<HeaderValue> {
    header(&env::var(name).map_err(|_| io::Error::other("it is not set or is not valid UTF-8"))?)
}

fn read(path: &Path) -> io::Result<HeaderValue> {
    let mut text = String::new();
    File::open(path)?.take(MAX_BYTES).read_to_string(&mut text)?;
    header(&text)
}

/// The header that a token is sent in. An error does not show it.
fn header(token: &str) -> io::Result<HeaderValue> {
    let token = token.trim();
    let is_token = !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic());
    let header = HeaderValue::try_from(format!("Bearer {token}")).ok().filter(|_| is_token);
    let mut header =
        header.ok_or_else(|| io::Error::other("expected exactly one token, as created by `ratifyd token`"))?;
    header.set_sensitive(true);
    Ok(header)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn at(url: &str, credential: &Credential) -> Result<Authorization, ApiError> {
        Authorization::new(credential, &[&reqwest::Url::parse(url).unwrap()])
    }

    #[test]
    fn a_token_is_sent_only_where_nobody_overhears_it() {
        let credential = Credential::token("rtf1_x");
        for (url, is_taken) in [
            ("https://ratifyd.example", true),
            ("http://127.0.0.1:7117", true),
            ("http://[::1]:7117", true),
            ("http://localhost:7117/below", true),
            ("http://ratifyd.example", false),
            ("http://localhost.example", false),
            ("http://10.0.0.1", false),
            ("http://127.0.0.1@10.0.0.1", false),
        ] {
            assert_eq!(at(url, &credential).is_ok(), is_taken, "{url}");
        }
    }

    #[test]
    fn no_text_shows_a_token() {
        let secret = "rtf1_secret";
        let credential = Credential::token(secret);
        let authorization = at("https://a", &credential).unwrap();
        let shown = format!("{credential:?} {:?}", authorization.header());
        assert_eq!(shown, "Credential::token(..) Sensitive");
        for token in [format!("{secret} {secret}"), format!("{secret}\u{7f}"), format!("{secret}\n{secret}")] {
            let error = at("https://a", &Credential::token(token)).err().unwrap();
            assert!(!format!("{error} {error:?}").contains("secret"), "{error}");
        }
    }

    #[test]
    fn what_is_missing_is_named() {
        let missing = at("https://a", &Credential::token_env("RATIFIED_NOT_SET")).err().unwrap().to_string();
        assert!(
            missing.ends_with("RATIFIED_NOT_SET from the environment: it is not set or is not valid UTF-8"),
            "{missing}"
        );
        let missing = at("https://a", &Credential::token_file("/nowhere/token")).err().unwrap().to_string();
        assert!(missing.contains("/nowhere/token: No such file"), "{missing}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_file_is_read_again_each_second_and_when_its_token_was_refused() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("token");
        fs::write(&file, "first\n").unwrap();
        let authorization = at("https://a", &Credential::token_file(&file)).unwrap();
        let first = authorization.header();
        assert_eq!(first, "Bearer first");
        fs::write(&file, "second").unwrap();
        assert_eq!(authorization.header(), first);
        tokio::time::advance(EVERY).await;
        let second = authorization.header();
        assert_eq!(second, "Bearer second");

        assert!(!authorization.has_changed_from(&second));
        fs::write(&file, "third").unwrap();
        assert!(authorization.has_changed_from(&second) && authorization.has_changed_from(&first));
        assert_eq!(authorization.header(), "Bearer third");
        fs::remove_file(&file).unwrap();
        tokio::time::advance(EVERY).await;
        assert_eq!(authorization.header(), "Bearer third");
    }
}
