//! HTTP requests and their responses.

use std::time::Duration;

use bytes::Bytes;
use ratified_runtime::{Cause, SinkError, spi::Certainty};
use reqwest::{
    Client, RequestBuilder, Url,
    header::{HeaderMap, HeaderName, HeaderValue, RETRY_AFTER},
};
use serde::de::DeserializeOwned;

use super::{failure::Failure, sigv4::Signer};
use crate::properties::Properties;

/// Asks the catalog for storage credentials.
pub(super) const DELEGATION: &str = "x-iceberg-access-delegation";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_RETRY_AFTER_SECONDS: u64 = 60;

/// The error omits the text, which may contain a password.
pub(crate) fn parse_url(text: &str) -> Result<Url, SinkError> {
    match Url::parse(text) {
        Ok(url) if !url.username().is_empty() || url.password().is_some() => {
            Err(SinkError::unusable("a catalog URL must not contain credentials; use token() or oauth()"))
        }
        Ok(url) if matches!(url.scheme(), "http" | "https") => Ok(url),
        _ => Err(SinkError::unusable("invalid catalog or OAuth URL; use the form https://host:port/path")),
    }
}

pub(super) fn join<'a>(base: &Url, segments: impl IntoIterator<Item = &'a str>) -> Url {
    let mut url = base.clone();
    if let Ok(mut path) = url.path_segments_mut() {
        path.pop_if_empty().extend(segments);
    }
    url
}

pub(super) fn client(url: &Url, properties: &Properties) -> Result<Client, SinkError> {
    let mut headers = HeaderMap::new();
    let named = properties.iter().filter_map(|(key, value)| Some((key.strip_prefix("header.")?, value)));
    for (name, value) in named.filter(|(name, value)| !(value.is_empty() && name.eq_ignore_ascii_case(DELEGATION))) {
        let (Ok(name), Ok(mut value)) = (HeaderName::try_from(name), HeaderValue::try_from(value)) else {
            return Err(SinkError::unusable(format!("the HTTP header {name:?} is invalid; correct its property")));
        };
        value.set_sensitive(true);
        headers.insert(name, value);
    }
    let builder = Client::builder()
        .default_headers(headers)
        // A redirect can turn a POST into a GET, whose success would look like a commit.
        .redirect(reqwest::redirect::Policy::none())
        .connect_timeout(CONNECT_TIMEOUT)
        .timeout(REQUEST_TIMEOUT)
        .pool_idle_timeout(Duration::from_secs(15))
        .user_agent(concat!("ratified/", env!("CARGO_PKG_VERSION")));
    // Plain HTTP must work on a host without CA certificates.
    let builder = if url.scheme() == "http" { builder.tls_certs_only([]) } else { builder };
    builder.build().map_err(SinkError::unusable)
}

pub(super) struct Response {
    pub(super) status: u16,
    /// `None` for a success.
    failure: Option<Failure>,
    request: String,
    certainty: Certainty,
    retry_after: Option<Duration>,
    body: Bytes,
}

/// Sends a request once. `certainty` describes its effect on the table if it fails temporarily.
pub(super) async fn send(
    builder: RequestBuilder,
    signer: Option<&Signer>,
    certainty: Certainty,
) -> Result<Response, SinkError> {
    let (client, request) = builder.build_split();
    let mut request =
        request.map_err(|_| SinkError::unusable("the catalog token has invalid characters; correct it"))?;
    if let Some(signer) = signer {
        signer.sign(&mut request).await?;
    }
    let description = format!("the Iceberg catalog request {} {}", request.method(), request.url());
    let failed = |error: reqwest::Error| {
        // reqwest has no accessor for TLS errors.
        let untrusted = format!("{error:?}").contains("InvalidCertificate");
        let message = format!("{description} failed: {}", Cause::new(error.without_url()));
        if untrusted {
            return SinkError::unusable(format!("{message}; fix the certificate, or name its CA in SSL_CERT_FILE"));
        }
        SinkError::Retry { after: None, certainty, cause: Cause::new(message) }
    };
    let response = client.execute(request).await.map_err(failed)?;
    let status = response.status().as_u16();
    let seconds = response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
    let retry_after = seconds.map(|seconds| Duration::from_secs(MAX_RETRY_AFTER_SECONDS.min(seconds)));
    let aws_type = response.headers().get("x-amzn-errortype").and_then(|value| value.to_str().ok()).map(str::to_owned);
    let is_success = response.status().is_success();
    let body = response.bytes().await.map_err(failed)?;
    let failure = (!is_success).then(|| Failure::new(status, aws_type.as_deref(), &body));
    Ok(Response { status, failure, request: description, certainty, retry_after, body })
}

impl Response {
    pub(super) fn has_failed(&self, is_of_kind: impl FnOnce(&Failure) -> bool) -> bool {
        self.failure.as_ref().is_some_and(is_of_kind)
    }

    pub(super) fn check(&self) -> Result<(), SinkError> {
        let Some(failure) = &self.failure else { return Ok(()) };
        Err(match failure.remedy() {
            Some(remedy) => SinkError::unusable(format!("{}; {remedy}", self.describe())),
            None => self.temporary(), // A failure has no remedy if a retry may succeed.
        })
    }

    /// This failure as a temporary error. A commit may have taken effect, whatever the response says.
    pub(super) fn temporary(&self) -> SinkError {
        SinkError::Retry { after: self.retry_after, certainty: self.certainty, cause: Cause::new(self.describe()) }
    }

    pub(super) fn describe(&self) -> String {
        format!("{} returned {}", self.request, self.failure.as_ref().map(Failure::describe).unwrap_or_default())
    }

    pub(super) fn json<T: DeserializeOwned>(&self) -> Result<T, SinkError> {
        self.check()?;
        serde_json::from_slice(&self.body).map_err(|error| {
            SinkError::unusable(format!(
                "{} returned an unexpected body: {error}; check that the URL is an Iceberg REST catalog",
                self.request
            ))
        })
    }
}
