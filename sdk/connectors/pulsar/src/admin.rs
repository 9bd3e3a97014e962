//! The admin API, for the settings and statistics that the binary protocol lacks.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use bytes::Bytes;
use magnetar_proto::pb::ServerError;
use ratified_runtime::spi;
use reqwest::{
    Method, StatusCode,
    header::{HeaderMap, LOCATION},
};
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::OnceCell;

use crate::{
    Pulsar,
    error::{Error, Result},
    message::EntryId,
    topic::Topic,
    wire::{batch::MAX_UNCOMPRESSED_BYTES, retrying},
};

const MAX_REDIRECTS: usize = 8;
const INSECURE_REDIRECT: &str = "the Pulsar admin API redirects to a URL without TLS; enable TLS on every broker";
/// The statistics of a partition with 100,000 ledgers take about 20 MiB.
const MAX_JSON_BYTES: usize = 64 << 20;
const MAX_ENTRY_BYTES: usize = MAX_UNCOMPRESSED_BYTES as usize;

#[derive(Debug)]
pub(crate) struct Admin {
    pulsar: Pulsar,
    http: OnceCell<reqwest::Client>,
    /// The job may do without an API that it has never reached. The API is then *absent*, and requests are forbidden.
    is_optional: AtomicBool,
    has_responded: AtomicBool,
    has_failed: AtomicBool,
    /// Once set, a 404 for a topic's policies, or a proxy's for its statistics, is an outage and not a wrong URL.
    has_found_topic: AtomicBool,
}

#[derive(Debug)]
pub(crate) enum Response<T = Value> {
    /// Null for an empty body.
    Found(T),
    Missing,
    /// The role lacks the permission, the broker lacks the feature, or the job has no access to the API.
    Forbidden,
}

/// The settings that let a broker drop messages which a subscription has not acknowledged.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Expiry {
    pub(crate) ttl_seconds: Option<u64>,
    pub(crate) evicts_backlog: bool,
    /// The age at which the backlog is evicted, or else blocks producers.
    pub(crate) max_age_seconds: Option<u64>,
}

/// A partition's list of ledgers in the metadata store.
#[derive(Debug, Deserialize)]
pub(crate) struct Ledgers {
    /// Counts the changes of the list.
    pub(crate) version: u64,
    #[serde(default)]
    ledgers: Vec<Ledger>,
    #[serde(default)]
    cursors: Value,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Ledger {
    ledger_id: i64,
    /// Known once the ledger is closed.
    entries: Option<i64>,
}

impl Ledgers {
    /// A subscription's position as of the last time that a broker unloaded the partition.
    pub(crate) fn stored_position(&self, subscription: &str) -> Option<EntryId> {
        let position = self.cursors.get(subscription)?.get("markDelete")?;
        Some(EntryId(position.get("ledgerId")?.as_i64()?, position.get("entryId")?.as_i64()?))
    }

    /// The version, unless a closed ledger has entries after this one, as an open transaction may.
    pub(crate) fn version_after(&self, entry: EntryId) -> Option<u64> {
        let is_later = |ledger: &Ledger| {
            ledger.entries.is_some_and(|count| count > 0 && EntryId(ledger.ledger_id, count - 1) > entry)
        };
        (!self.ledgers.iter().any(is_later)).then_some(self.version)
    }
}

impl Expiry {
    fn of(ttl: &Value, quotas: &Value) -> Self {
        let is_limited = |quota: &Value| {
            ["limitSize", "limitTime"].iter().any(|limit| quota.get(limit).and_then(Value::as_i64) > Some(0))
        };
        let evicts = |quota: &Value| {
            quota.get("policy").is_some_and(|policy| policy == "consumer_backlog_eviction") && is_limited(quota)
        };
        let evicts_backlog = quotas.as_object().is_some_and(|quotas| quotas.values().any(evicts));
        let seconds = |value: Option<&Value>| value?.as_u64().filter(|seconds| *seconds > 0);
        let max_age_seconds = seconds(quotas.pointer("/message_age/limitTime"));
        Self { ttl_seconds: seconds(Some(ttl)), evicts_backlog, max_age_seconds }
    }

    /// How long an unread message is sure to stay.
    pub(crate) fn lifetime_seconds(&self) -> Option<u64> {
        self.max_age_seconds.filter(|_| self.evicts_backlog).into_iter().chain(self.ttl_seconds).min()
    }
}

/// The error for a status that means neither a missing resource nor a missing permission.
pub(crate) fn failure(method: &Method, url: &str, status: StatusCode, body: &[u8]) -> Error {
    let body = format!("{:.300}", String::from_utf8_lossy(body));
    let is_temporary = match status {
        StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS => true,
        // The requests here are valid, so a read fails in this way only while a topic moves between brokers.
        StatusCode::CONFLICT | StatusCode::PRECONDITION_FAILED => {
            method == Method::GET || body.contains("Concurrent modification") || body.contains("find owner for topic")
        }
        _ => status.is_server_error(),
    };
    let fact = format!("{method} {url} returned {status}: {}", body.escape_debug());
    if is_temporary { retried(&fact) } else { Error::Permanent(fact + "; check the admin URL and the topic's name") }
}

/// An error that [`retrying`] retries.
fn retried(fact: &str) -> Error {
    Error::broker(ServerError::ServiceNotReady.into(), fact)
}

/// `None` if the body has more than `max_bytes`.
async fn read_body(mut response: reqwest::Response, max_bytes: usize) -> reqwest::Result<Option<Bytes>> {
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        if body.len() + chunk.len() > max_bytes {
            return Ok(None);
        }
        body.extend_from_slice(&chunk);
    }
    Ok(Some(body.into()))
}

impl Admin {
    pub(crate) fn new(pulsar: Pulsar) -> Self {
        Self {
            pulsar,
            http: OnceCell::new(),
            is_optional: AtomicBool::new(false),
            has_responded: AtomicBool::new(false),
            has_failed: AtomicBool::new(false),
            has_found_topic: AtomicBool::new(false),
        }
    }

    pub(crate) fn set_optional(&self, is_optional: bool) {
        self.is_optional.store(is_optional, Relaxed);
    }

    pub(crate) fn is_absent(&self) -> bool {
        self.has_failed.load(Relaxed) && !self.has_responded.load(Relaxed)
    }

    /// Uses an absent API again if it responds now.
    pub(crate) async fn probe(&self) {
        if self.is_absent() {
            let _ = self.attempt(&Method::GET, "v2/brokers/ready", None).await;
        }
    }

    pub(crate) async fn call(&self, method: Method, path: &str) -> Result<Response> {
        self.send(method, path, None).await
    }

    pub(crate) async fn send(&self, method: Method, path: &str, body: Option<Value>) -> Result<Response> {
        self.json(method, &format!("v2/{path}"), body).await
    }

    pub(crate) async fn transactions(&self, path: &str) -> Result<Response> {
        self.json(Method::GET, &format!("v3/transactions/{path}"), None).await
    }

    /// The metadata and the uncompressed payload of an entry, whether or not it has committed.
    pub(crate) async fn entry(&self, partition: &Topic, id: EntryId) -> Result<Response<(HeaderMap, Bytes)>> {
        self.request(&Method::GET, &format!("v2/{}/ledger/{}/entry/{}", partition.path(), id.0, id.1), None).await
    }

    async fn json(&self, method: Method, path: &str, body: Option<Value>) -> Result<Response> {
        match self.request(&method, path, body.as_ref()).await? {
            Response::Found((_, body)) if body.is_empty() => Ok(Response::Found(Value::Null)),
            Response::Found((_, body)) => serde_json::from_slice(&body).map(Response::Found).map_err(|_| {
                Error::Permanent(format!(
                    "{method} admin/{path} at {} returned no JSON; check the admin URL",
                    self.pulsar.admin
                ))
            }),
            Response::Missing => Ok(Response::Missing),
            Response::Forbidden => Ok(Response::Forbidden),
        }
    }

    /// Retries until the timeout if a broker responds with a temporary error.
    async fn request(&self, method: &Method, path: &str, body: Option<&Value>) -> Result<Response<(HeaderMap, Bytes)>> {
        if self.is_absent() {
            return Ok(Response::Forbidden);
        }
        retrying(self.pulsar.timeout, || self.attempt(method, path, body)).await
    }

    /// Follows redirects to the broker that owns a topic.
    async fn attempt(&self, method: &Method, path: &str, body: Option<&Value>) -> Result<Response<(HeaderMap, Bytes)>> {
        let base = self.pulsar.admin.as_str().trim_end_matches('/');
        let http = self.http.get_or_try_init(async || spi::http_client(&self.pulsar.tls)).await;
        let http = http.map_err(|cause| Error::Permanent(cause.to_string()))?;
        let unavailable = |error: reqwest::Error| {
            let causes = std::iter::successors(Some(&error as &dyn std::error::Error), |error| error.source());
            let root_cause = causes.last().unwrap_or(&error);
            Error::Unavailable(format!("cannot reach the Pulsar admin API at {base}: {root_cause}"))
        };
        let mut url = format!("{base}/admin/{path}");
        for _ in 0..MAX_REDIRECTS {
            let mut request = http.request(method.clone(), &url).header("content-type", "application/json");
            if let Some(token) = self.pulsar.token()? {
                request = request.bearer_auth(token);
            }
            if let Some(body) = body {
                request = request.body(body.to_string());
            }
            let response = match request.timeout(self.pulsar.timeout).send().await {
                Ok(response) => response,
                Err(error) if self.is_optional.load(Relaxed) && !self.has_responded.load(Relaxed) => {
                    if !self.has_failed.swap(true, Relaxed) {
                        tracing::warn!("{}; skipping the checks that need it", unavailable(error));
                    }
                    return Ok(Response::Forbidden);
                }
                Err(error) => return Err(unavailable(error)),
            };
            self.has_responded.store(true, Relaxed);
            let status = response.status();
            if let Some(target) = response.headers().get(LOCATION).filter(|_| status.is_redirection()) {
                url = match target.to_str() {
                    Ok(target) if target.starts_with("https://") || !base.starts_with("https") => target.to_owned(),
                    _ => return Err(Error::Permanent(INSECURE_REDIRECT.to_owned())),
                };
                continue;
            }
            let headers = response.headers().clone();
            let max_bytes = if path.contains("/entry/") { MAX_ENTRY_BYTES } else { MAX_JSON_BYTES };
            let Some(body) = read_body(response, max_bytes).await.map_err(unavailable)? else {
                let why = format!("the response to {url} exceeds {} MiB; check the admin URL", max_bytes >> 20);
                return Err(Error::Permanent(why));
            };
            return match status {
                _ if status.is_success() => Ok(Response::Found((headers, body))),
                StatusCode::NOT_FOUND if self.has_lost_route(path, &body) => {
                    Err(retried(&format!("a proxy in front of {base} returned {status} for {path}")))
                }
                StatusCode::NOT_FOUND => Ok(Response::Missing),
                StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN | StatusCode::METHOD_NOT_ALLOWED => {
                    Ok(Response::Forbidden)
                }
                _ => Err(failure(method, &format!("{base}/admin/{path}"), status, &body)),
            };
        }
        Err(Error::Unavailable(format!("the Pulsar admin API redirected {path} {MAX_REDIRECTS} times")))
    }

    /// Whether a 404 is a proxy's, whose backend is gone. A source would take it for a deleted partition. A broker
    /// gives its reason as JSON.
    fn has_lost_route(&self, path: &str, body: &[u8]) -> bool {
        let is_from_broker = serde_json::from_slice::<Value>(body).is_ok_and(|body| body.get("reason").is_some());
        path.ends_with("/internalStats") && self.has_found_topic.load(Relaxed) && !is_from_broker
    }

    /// Reads something about a topic that is known to exist.
    pub(crate) async fn get(&self, topic: &Topic, path: &str) -> Result<Value> {
        match self.call(Method::GET, &format!("{}/{path}", topic.path())).await? {
            Response::Found(value) => Ok(value),
            Response::Missing => Err(self.missing(topic)),
            Response::Forbidden => Err(Error::Permanent(format!(
                "cannot read {path} of {topic} from the admin API; check its URL, and grant the consume permission"
            ))),
        }
    }

    fn missing(&self, topic: &Topic) -> Error {
        Error::Permanent(format!(
            "the admin API at {} does not know {topic}; use the admin URL of the same cluster",
            self.pulsar.admin
        ))
    }

    /// The settings in effect, wherever they are set. `None` without the permission to read them.
    pub(crate) async fn expiry(&self, topic: &Topic) -> Result<Option<Expiry>> {
        let path = topic.whole().path();
        let policy = async |name| self.call(Method::GET, &format!("{path}/{name}?applied=true")).await;
        let expiry = match (policy("messageTTL").await?, policy("backlogQuotaMap").await?) {
            (Response::Found(ttl), Response::Found(quotas)) => Some(Expiry::of(&ttl, &quotas)),
            (Response::Missing, _) | (_, Response::Missing) => {
                let error = self.missing(topic);
                let is_outage = self.has_found_topic.load(Relaxed);
                return Err(if is_outage { Error::Unavailable(error.to_string()) } else { error });
            }
            _ => None,
        };
        self.has_found_topic.fetch_or(!self.is_absent(), Relaxed);
        Ok(expiry)
    }

    /// `None` without the permission to read them.
    pub(crate) async fn ledgers(&self, partition: &Topic) -> Result<Option<Ledgers>> {
        match self.call(Method::GET, &format!("{}/internal-info", partition.path())).await? {
            Response::Found(info) => serde_json::from_value(info).map(Some).map_err(Error::protocol),
            Response::Missing | Response::Forbidden => Ok(None),
        }
    }

    /// `stats` or `internalStats`. They are null for a partition that does not exist, and `None` without access.
    pub(crate) async fn statistics(&self, partition: &Topic, kind: &str) -> Result<Option<Value>> {
        Ok(match self.call(Method::GET, &format!("{}/{kind}", partition.path())).await? {
            Response::Found(value) => Some(value),
            Response::Missing => Some(Value::Null),
            Response::Forbidden => None,
        })
    }

    /// Whether a partition has a message. `true` without the permission to find out.
    pub(crate) async fn may_have_messages(&self, partition: &Topic) -> Result<bool> {
        Ok(match self.call(Method::GET, &format!("{}/lastMessageId", partition.path())).await? {
            Response::Found(id) => id.get("entryId").and_then(Value::as_i64).is_none_or(|entry| entry >= 0),
            Response::Missing => false,
            Response::Forbidden => true,
        })
    }

    /// The minutes after which an unused subscription is deleted. The broker's default needs a superuser to read.
    pub(crate) async fn subscription_expiry(&self, namespace: &str) -> Result<Option<u64>> {
        let path = format!("namespaces/{namespace}/subscriptionExpirationTime");
        if let Response::Found(Value::Number(minutes)) = self.call(Method::GET, &path).await? {
            return Ok(minutes.as_u64().filter(|minutes| *minutes > 0));
        }
        let Response::Found(all) = self.call(Method::GET, "brokers/configuration/runtime").await? else {
            return Ok(None);
        };
        let minutes = all.get("subscriptionExpirationTimeMinutes").and_then(|text| text.as_str()?.parse::<u64>().ok());
        Ok(minutes.filter(|minutes| *minutes > 0))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use ratified_servers::{
        memory,
        proxy::{self, HttpProxy},
    };

    use super::*;

    fn admin_at(server: &HttpProxy) -> Admin {
        Admin::new(Pulsar::new("pulsar://127.0.0.1:1", &server.url()).unwrap())
    }

    #[test]
    fn a_version_counts_only_if_the_closed_ledgers_are_read() {
        let info = r#"{"version":4,"ledgers":[{"ledgerId":7,"entries":3},{"ledgerId":8,"entries":0},{"ledgerId":9}]}"#;
        let ledgers: Ledgers = serde_json::from_str(info).unwrap();
        assert_eq!([1, 2].map(|entry| ledgers.version_after(EntryId(7, entry))), [None, Some(4)]);
    }

    #[tokio::test]
    async fn only_the_404_of_a_broker_means_that_a_partition_is_gone() {
        let requests = AtomicUsize::new(0);
        let server = HttpProxy::start(move |_| {
            Ok(match requests.fetch_add(1, Relaxed) {
                0 => proxy::Response::new(404, "text/plain", "no route"),
                1 => proxy::Response::new(200, "application/json", "7"),
                _ => proxy::Response::new(404, "application/json", r#"{"reason":"Topic not found"}"#),
            })
        });
        let admin = admin_at(&server);
        admin.has_found_topic.store(true, Relaxed);
        for expected in [Value::from(7), Value::Null] {
            assert_eq!(admin.statistics(&Topic::parse("t").unwrap(), "internalStats").await.unwrap(), Some(expected));
        }
    }

    #[tokio::test]
    async fn an_oversized_response_is_rejected() {
        if !memory::is_alone() {
            return;
        }
        let server = HttpProxy::start(|_| Ok(proxy::Response::new(200, "text/plain", vec![b' '; MAX_JSON_BYTES + 1])));
        let _cap = memory::cap();
        let error = admin_at(&server).call(Method::GET, "brokers/ready").await.unwrap_err();
        assert!(!error.is_temporary() && error.to_string().contains("exceeds 64 MiB"), "{error}");
    }
}
