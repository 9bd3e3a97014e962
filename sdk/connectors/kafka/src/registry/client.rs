//! The client of the Schema Registry's HTTP API. A failure is temporary only if waiting can fix it.

use std::{
    collections::{BTreeSet, HashMap},
    fmt,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use ratified_avro::Schema;
use ratified_protocol::Escaped;
use ratified_runtime::{BoxError, Cause, Tls, spi::http_client};
use reqwest::{
    Client, StatusCode, Url,
    header::{AUTHORIZATION, CONTENT_TYPE, HeaderName, HeaderValue},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::sync::OnceCell;

use super::AVRO;
use crate::{KafkaError, failure::shown, mutex::Mutex};

const TIMEOUT: Duration = Duration::from_secs(30);
/// How long a new schema id may be unknown to an instance that follows the registry's leader.
const MAX_LAG: Duration = Duration::from_secs(3);
const LAG_PAUSE: Duration = Duration::from_millis(250);
/// Also the limit of a schema together with those that it refers to.
const MAX_RESPONSE_BYTES: usize = 16 << 20;
const MAX_REFERENCES: usize = 1000;
/// The registry's codes for an unknown subject, version and schema.
const NOT_FOUND: [u32; 3] = [40401, 40402, 40403];

type Authorization = Arc<dyn Fn() -> Result<String, BoxError> + Send + Sync>;

/// A Confluent-compatible Schema Registry. Clones share their connections and the schemas that they have fetched.
///
/// Needs the feature `avro`.
///
/// A framed record is a zero byte, a four-byte schema id and the payload. Requests time out after 30 seconds, and use
/// no proxy. A sink needs the registry only when the job starts.
///
/// A schema and those that it refers to, at most 1,000, may have 16 MiB together. A source keeps each schema that it
/// has met in memory.
///
/// # Failures
///
/// The job commits the earlier records and retries if the registry is unreachable, or responds with 408, 429 or
/// 5xx. It also retries a proxy's 404 for a schema id, once it has fetched another schema.
///
/// A record is a dead letter if:
///
/// - it has a wrong first byte, a truncated datum or trailing bytes;
/// - a value would be rounded or overflow, or is null where that is not allowed.
///
/// The job stops in these cases:
///
/// - The registry responds with 401 or 403, or its certificate is not trusted.
/// - The registry does not know a record's schema id for three seconds, so it may be the wrong registry. The job first
///   commits the earlier records. The command `skip` passes a single record with a stray id.
/// - A writer's schema cannot fill the Rust type, or has an enum symbol that the type lacks. The job first commits the
///   earlier records, and the error names the id and the field. `#[serde(other)]` accepts unknown symbols.
/// - The sink's schema is missing, or its registration is incompatible. The job stops before it writes.
/// - The sink's type does not fit its schema. The job stops at the first record, and names the field.
#[derive(Clone)]
pub struct SchemaRegistry {
    urls: Arc<[Url]>,
    /// The URL that has responded last.
    current: Arc<AtomicUsize>,
    authorization: Option<Authorization>,
    headers: Vec<(HeaderName, HeaderValue)>,
    tls: Tls,
    pub(super) dead_letter_ids: Arc<BTreeSet<u32>>,
    client: Arc<OnceCell<Client>>,
    cache: Arc<Mutex<HashMap<u32, Arc<Registered>>>>,
    /// When the registry first lacked each id of a record.
    missed: Arc<Mutex<HashMap<u32, Instant>>>,
}

impl fmt::Debug for SchemaRegistry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SchemaRegistry").field("url", &self.urls()).finish_non_exhaustive()
    }
}

/// A schema as the registry stores it.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Source {
    pub(super) schema: String,
    /// Absent for Avro.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) schema_type: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) references: Option<Vec<Reference>>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Reference {
    pub(super) name: String,
    pub(super) subject: String,
    pub(super) version: u32,
}

/// A version of a subject.
#[derive(Deserialize)]
pub(super) struct Version {
    pub(super) id: u32,
    #[serde(default)]
    pub(super) version: u32,
    #[serde(flatten)]
    pub(super) source: Source,
}

pub(super) enum Registered {
    Avro(Schema),
    /// A schema of this language, which is not interpreted.
    Other(String),
}

#[derive(Deserialize, Default)]
struct ErrorBody {
    error_code: Option<u32>,
    message: Option<String>,
}

impl SchemaRegistry {
    /// A registry at a URL such as `https://registry:8081`, or `http://apicurio:8080/apis/ccompat/v6`. Separate the
    /// URLs of several instances by commas; the next one is used when one is unavailable.
    ///
    /// # Errors
    /// [`KafkaError::OutOfBounds`] if a URL is invalid or contains credentials.
    pub fn new(url: &str) -> Result<Self, KafkaError> {
        let is_valid = |url: &Url| {
            matches!(url.scheme(), "http" | "https") && url.username().is_empty() && url.password().is_none()
        };
        let bounds = "an http or https URL without credentials; pass those to basic_auth";
        let urls: Option<_> = url.split(',').map(|url| Url::parse(url.trim()).ok().filter(is_valid)).collect();
        let urls = urls.ok_or(KafkaError::OutOfBounds { key: "the registry", bounds })?;
        let (current, authorization, headers, tls, dead_letter_ids, client, cache, missed) = Default::default();
        Ok(Self { urls, current, authorization, headers, tls, dead_letter_ids, client, cache, missed })
    }

    /// Adds a header to each request, such as Confluent Cloud's `target-sr-cluster`.
    ///
    /// # Errors
    /// [`KafkaError::OutOfBounds`] if HTTP does not allow the name or the value.
    pub fn header(mut self, name: &str, value: &str) -> Result<Self, KafkaError> {
        let invalid =
            KafkaError::OutOfBounds { key: "a header of the registry", bounds: "a valid HTTP name and value" };
        let (name, mut value) =
            HeaderName::try_from(name).ok().zip(HeaderValue::try_from(value).ok()).ok_or(invalid)?;
        value.set_sensitive(true);
        self.headers.push((name, value));
        Ok(self)
    }

    /// Authenticates with a user and password, such as an API key and its secret.
    #[must_use]
    pub fn basic_auth(self, user: &str, password: &str) -> Self {
        let header = format!("Basic {}", STANDARD.encode(format!("{user}:{password}")));
        Self { authorization: Some(Arc::new(move || Ok(header.clone()))), ..self }
    }

    /// Authenticates with a fixed bearer token.
    #[must_use]
    pub fn bearer_token(self, token: impl Into<String>) -> Self {
        let token = token.into();
        self.bearer_token_from(move || Ok(token.clone()))
    }

    /// Authenticates with a token that expires. `token` is called for each request, and may block. Its errors are
    /// retried.
    #[must_use]
    pub fn bearer_token_from(self, token: impl Fn() -> Result<String, BoxError> + Send + Sync + 'static) -> Self {
        Self { authorization: Some(Arc::new(move || Ok(format!("Bearer {}", token()?.trim())))), ..self }
    }

    /// Sets the trusted certificates and a client certificate. Default: the system's certificates.
    #[must_use]
    pub fn tls(self, tls: Tls) -> Self {
        Self { tls, client: Arc::default(), ..self }
    }

    /// Makes the records with this schema id dead letters, instead of stopping the job because the schema is unknown or
    /// does not fit. Can be repeated.
    ///
    /// Use it for other event types in the same topic. Remove it before you `redrive` those records.
    #[must_use]
    pub fn dead_letter_schema(mut self, id: u32) -> Self {
        Arc::make_mut(&mut self.dead_letter_ids).insert(id);
        self
    }

    /// Like [`by_id`](Self::by_id), for an id that a producer may have registered just now.
    pub(super) async fn await_id(&self, id: u32) -> Result<Option<Arc<Registered>>, Cause> {
        loop {
            if let Some(found) = self.by_id(id).await? {
                return Ok(Some(found));
            }
            let since = *self.missed.lock().entry(id).or_insert(Instant::now());
            if since.elapsed() >= MAX_LAG {
                return Ok(None);
            }
            // Another instance may be further.
            self.current.store((self.current.load(Relaxed) + 1) % self.urls.len(), Relaxed);
            tokio::time::sleep(LAG_PAUSE).await;
        }
    }

    pub(super) async fn by_id(&self, id: u32) -> Result<Option<Arc<Registered>>, Cause> {
        if let Some(known) = self.cache.lock().get(&id) {
            return Ok(Some(known.clone()));
        }
        let Some(source) = self.request::<Source>(&["schemas", "ids", &id.to_string()], None).await? else {
            return Ok(None);
        };
        let registered = Arc::new(match source.schema_type.clone().filter(|kind| kind != AVRO) {
            Some(kind) => Registered::Other(kind),
            None => Registered::Avro(self.parse(source).await?),
        });
        self.cache.lock().insert(id, registered.clone());
        Ok(Some(registered))
    }

    /// Parses an Avro schema together with all that it refers to.
    pub(super) async fn parse(&self, source: Source) -> Result<Schema, Cause> {
        let mut bytes = source.schema.len();
        let mut open = vec![source];
        let mut texts = Vec::new();
        let mut seen = BTreeSet::new();
        while let Some(mut source) = open.pop() {
            let Some(Reference { subject, version, .. }) = source.references.as_mut().and_then(Vec::pop) else {
                texts.push(source.schema);
                continue;
            };
            open.push(source);
            if seen.len() >= MAX_REFERENCES {
                let why = format!("a schema in {self} has over {MAX_REFERENCES} references; merge some of them");
                return Err(Cause::new(why));
            } else if seen.insert((subject.clone(), version)) {
                let found: Source = self.version(&subject, version).await?.ok_or_else(|| {
                    let subject = shown(&subject);
                    Cause::new(format!("{self} lacks version {version} of \"{subject}\", which a schema refers to"))
                })?;
                bytes += found.schema.len();
                open.push(found);
            }
            if bytes > MAX_RESPONSE_BYTES {
                let why = format!("a schema in {self} exceeds 16 MiB with those that it refers to; use a smaller one");
                return Err(Cause::new(why));
            }
        }
        Schema::parse(texts.iter().map(String::as_str))
            .map_err(|why| Cause::new(format!("an Avro schema for {self} is invalid: {}", Escaped(&why))))
    }

    /// The newest version that is not deleted.
    pub(super) async fn latest(&self, subject: &str) -> Result<Option<Version>, Cause> {
        self.request(&["subjects", subject, "versions", "latest"], None).await
    }

    /// Also finds a soft-deleted version, which other schemas and old messages may still use.
    pub(super) async fn version<T: DeserializeOwned>(&self, subject: &str, version: u32) -> Result<Option<T>, Cause> {
        self.query(&["subjects", subject, "versions", &version.to_string()], Some("deleted=true"), None).await
    }

    /// A POST if there is a body, and else a GET. `None` if the registry lacks the subject, version or schema.
    pub(super) async fn request<T: DeserializeOwned>(
        &self,
        path: &[&str],
        body: Option<&Source>,
    ) -> Result<Option<T>, Cause> {
        self.query(path, None, body).await
    }

    /// Tries each URL once.
    async fn query<T: DeserializeOwned>(
        &self,
        path: &[&str],
        query: Option<&str>,
        body: Option<&Source>,
    ) -> Result<Option<T>, Cause> {
        let mut result = Ok(None);
        for (index, base) in self.urls.iter().enumerate().cycle().skip(self.current.load(Relaxed)).take(self.urls.len())
        {
            let mut url = base.clone();
            if let Ok(mut segments) = url.path_segments_mut() {
                segments.pop_if_empty().extend(path);
            }
            if let Some(query) = query {
                url.set_query(Some(&base.query().map_or_else(|| query.to_owned(), |own| format!("{own}&{query}"))));
            }
            match self.send(url, body).await.and_then(|(status, bytes)| self.interpret(path, status, bytes)) {
                Err(error) if error.is_temporary() => result = Err(error),
                responded => {
                    self.current.store(index, Relaxed);
                    result = responded;
                    break;
                }
            }
        }
        let invalid = |error: serde_json::Error| {
            let error = shown(&error.to_string());
            let request = shown(&path.join("/"));
            Cause::new(format!("the response of {self} to /{request} is invalid: {error}; check the URL"))
        };
        result?.map(|bytes| serde_json::from_slice(&bytes).map_err(invalid)).transpose()
    }

    fn interpret(&self, path: &[&str], status: StatusCode, bytes: Vec<u8>) -> Result<Option<Vec<u8>>, Cause> {
        let request = format!("/{}", shown(&path.join("/")));
        if status.is_success() {
            return Ok(Some(bytes));
        }
        let ErrorBody { error_code, message } = serde_json::from_slice(&bytes).unwrap_or_default();
        let detail = message.map(|message| format!(" ({})", shown(&message))).unwrap_or_default();
        let fact = format!("{self} responded to {request} with {status}{detail}");
        Err(match status.as_u16() {
            404 if error_code.is_some_and(|code| NOT_FOUND.contains(&code)) => return Ok(None),
            // This URL has served schemas, so a proxy has lost its route to the registry.
            404 if error_code.is_none() && path.starts_with(&["schemas"]) && !self.cache.lock().is_empty() => {
                Cause::temporary(fact)
            }
            408 | 429 | 500.. => Cause::temporary(fact),
            401 | 403 => Cause::new(format!("{fact}; check the credentials and their permissions")),
            409 => Cause::new(format!("{fact}; make the schema compatible with the subject's earlier versions")),
            422 => Cause::new(format!("{fact}; correct the schema")),
            _ => Cause::new(format!("{fact}; check the URL")),
        })
    }

    async fn send(&self, url: Url, body: Option<&Source>) -> Result<(StatusCode, Vec<u8>), Cause> {
        let client = self.client.get_or_try_init(async || http_client(&self.tls)).await?;
        let mut request = match body {
            Some(body) => client.post(url).header(CONTENT_TYPE, "application/vnd.schemaregistry.v1+json").json(body),
            None => client.get(url),
        };
        request = self.headers.iter().fold(request, |request, (name, value)| request.header(name, value));
        if let Some(authorization) = self.authorization.clone() {
            let header = tokio::task::spawn_blocking(move || authorization()).await.map_err(Cause::new)?;
            let header = header.map_err(|error| Cause::temporary(format!("cannot get a token for {self}: {error}")))?;
            let mut header = HeaderValue::try_from(header)
                .map_err(|_| Cause::new("the registry's token has a control character"))?;
            header.set_sensitive(true);
            request = request.header(AUTHORIZATION, header);
        }
        let mut response = request.timeout(TIMEOUT).send().await.map_err(|error| self.unreachable(error))?;
        let mut bytes = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(|error| self.unreachable(error))? {
            if bytes.len() + chunk.len() <= MAX_RESPONSE_BYTES {
                bytes.extend_from_slice(&chunk);
            } else if response.status().is_success() {
                return Err(Cause::new(format!("a response of {self} exceeds 16 MiB; check the URL")));
            } else {
                break;
            }
        }
        Ok((response.status(), bytes))
    }

    fn urls(&self) -> String {
        self.urls.iter().map(Url::as_str).collect::<Vec<_>>().join(",")
    }

    fn unreachable(&self, error: reqwest::Error) -> Cause {
        let fact = format!("cannot reach {self}: {}", Cause::new(error.without_url()));
        // rustls has no error type that survives the client's wrappers.
        if fact.contains("certificate") || fact.contains("Certificate") {
            return Cause::new(format!("{fact}; check the settings of SchemaRegistry::tls"));
        }
        Cause::temporary(fact)
    }
}

impl fmt::Display for SchemaRegistry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the Schema Registry at {}", self.urls())
    }
}

#[cfg(test)]
mod tests {
    use ratified_servers::{
        memory,
        proxy::{HttpProxy, Response},
    };
    use serde_json::json;

    use super::*;

    const LONG: &str = r#"{"schema": "\"long\""}"#;

    fn respond(status: u16, body: impl Into<Vec<u8>>) -> std::io::Result<Response> {
        Ok(Response::new(status, "application/json", body))
    }

    #[test]
    fn the_responses_of_each_provider_are_retried_or_name_their_remedy() {
        for (provider, has_served, status, body, expected) in [
            ("Confluent", false, 404, r#"{"error_code": 40403}"#, "missing"),
            ("Confluent", false, 500, r#"{"error_code": 50001}"#, "retry"),
            ("Confluent", false, 409, r#"{"error_code": 409}"#, "compatible"),
            ("Confluent", false, 422, r#"{"error_code": 42201}"#, "correct the schema"),
            ("Confluent Cloud", false, 429, "", "retry"),
            ("Confluent Cloud", true, 401, "", "check the credentials"),
            ("Confluent Cloud", true, 403, r#"{"error_code": 40301}"#, "permissions"),
            ("Karapace", false, 404, r#"{"error_code": 40401}"#, "missing"),
            ("Karapace", false, 500, r#"{"error_code": 50003}"#, "retry"),
            ("a proxy", false, 408, "", "retry"),
            ("a proxy", false, 503, "<html>", "retry"),
            ("a proxy", true, 404, "no route", "retry"),
            ("a proxy", false, 404, "no route", "check the URL"),
        ] {
            let registry = SchemaRegistry::new("http://127.0.0.1:1").unwrap();
            if has_served {
                registry.cache.lock().insert(1, Arc::new(Registered::Other("JSON".to_owned())));
            }
            let status = StatusCode::from_u16(status).unwrap();
            let outcome = match registry.interpret(&["schemas", "ids", "2"], status, body.into()) {
                Ok(found) => found.map_or("missing", |_| "found").to_owned(),
                Err(error) if error.is_temporary() => "retry".to_owned(),
                Err(error) => error.to_string(),
            };
            assert!(outcome.contains(expected), "{provider} {status}: {outcome}");
        }
    }

    #[tokio::test]
    async fn a_new_id_is_awaited_at_an_instance_that_lags() {
        let requests = AtomicUsize::new(0);
        let follower = HttpProxy::start(move |_| match requests.fetch_add(1, Relaxed) {
            0 => respond(404, r#"{"error_code": 40403}"#),
            _ => respond(200, LONG),
        });
        assert!(SchemaRegistry::new(&follower.url()).unwrap().await_id(7).await.unwrap().is_some());
    }

    #[tokio::test]
    async fn large_responses_and_references_are_rejected() {
        if !memory::is_alone() {
            return;
        }
        let references: Vec<_> = (0..999).map(|n| json!({"name": "n", "subject": "s", "version": n})).collect();
        let referring = json!({"schema": "\"long\"", "references": references}).to_string();
        let padded = format!(r#"{{"schema": "{}\"long\""}}"#, " ".repeat(4 << 20));
        let server = HttpProxy::start(move |request| match request.path.as_str() {
            "/schemas/ids/1" => respond(200, vec![b' '; MAX_RESPONSE_BYTES + 1]),
            "/schemas/ids/2" => respond(200, referring.as_str()),
            _ => respond(200, padded.as_str()),
        });
        let registry = SchemaRegistry::new(&server.url()).unwrap();
        let _cap = memory::cap();
        for (id, expected) in [(1, "exceeds 16 MiB; check the URL"), (2, "exceeds 16 MiB with those")] {
            let error = registry.by_id(id).await.err().unwrap();
            assert!(!error.is_temporary() && error.to_string().contains(expected), "{error}");
        }
    }
}
