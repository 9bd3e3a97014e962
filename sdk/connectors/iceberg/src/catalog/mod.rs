//! A REST catalog client for one table. It never retries or rebases a commit: the commit protocol does.

mod auth;
mod failure;
mod http;
mod sigv4;
mod vending;

use std::{
    mem,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Instant,
};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use ratified_lake::format::Attempt;
use ratified_runtime::{Cause, SinkError, spi::Certainty};
use reqwest::{Client, RequestBuilder, Url};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use self::{
    auth::Auth,
    failure::Failure,
    http::{DELEGATION, Response},
    sigv4::Signer,
    vending::Vending,
};
pub(crate) use self::{http::parse_url, sigv4::is_property as is_sigv4_property};
use crate::{
    metadata::{Metadata, null_as_default},
    properties::Properties,
    snapshot::Commit,
    storage::{Options, Vended},
};

/// Stricter than a URL path requires, because Java catalogs decode `+` as a space.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'_').remove(b'-');

pub(crate) struct Catalog {
    client: Client,
    auth: Auth,
    signer: Option<Signer>,
    vending: Mutex<Vending>, // Whether loads request credentials. After a refusal, they do not for a while.
    /// Whether a load has found the table. The URL is then right, so a 404 without JSON is an outage.
    was_found: AtomicBool,
    namespace: Vec<String>,
    name: String,
    namespaces_url: String,
    tables_url: String,
    table_url: String,
    /// The properties that the catalog gives its clients.
    config: Properties,
}

#[derive(Deserialize)]
struct ConfigResponse {
    #[serde(default, deserialize_with = "null_as_default")]
    defaults: Properties,
    #[serde(default, deserialize_with = "null_as_default")]
    overrides: Properties,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct LoadResponse {
    metadata: Metadata,
    #[serde(default, deserialize_with = "null_as_default")]
    metadata_location: String,
    #[serde(default, deserialize_with = "null_as_default")]
    config: Properties,
    #[serde(default, deserialize_with = "null_as_default")]
    storage_credentials: Vec<Vended>,
}

pub(crate) struct Loaded {
    pub(crate) metadata: Metadata,
    /// The catalog's properties and the table's, which include storage settings.
    pub(crate) config: Properties,
    pub(crate) vended: Vec<Vended>,
    /// Replaces the client's token in commits.
    pub(crate) token: Option<String>,
}

#[derive(Clone, Copy)]
pub(crate) enum Snapshots {
    /// Those that a branch or a tag names.
    Referenced,
    All,
}

/// Where the credentials for a table's storage come from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Credentials {
    Own,
    /// The catalog is asked to issue, or *vend*, temporary ones.
    Vended,
}

impl Catalog {
    pub(crate) async fn connect(url: &str, table: &str, user: &Properties, s3: &Options) -> Result<Self, SinkError> {
        let (namespace, name) = split_name(table)?;
        let url = parse_url(url)?;
        let mut client = http::client(&url, user)?;
        let mut auth = Auth::new(&url, user)?;
        let signer = Signer::new(user, s3)?;
        let query = Vec::from_iter(user.get_key_value("warehouse"));
        let request = || client.get(http::join(&url, ["v1", "config"])).query(&query);
        let response = auth.send(request, signer.as_ref(), Certainty::Determinate).await?;
        let ConfigResponse { defaults, overrides } = response.json()?;

        let merged: Properties = [&defaults, user, &overrides].into_iter().flat_map(Clone::clone).collect();
        let base = overrides.get("uri").map_or_else(|| Ok(url.clone()), |uri| redirected(&url, uri))?;
        let has_new_headers =
            merged.iter().any(|(key, value)| key.starts_with("header.") && user.get(key) != Some(value));
        if base != url || has_new_headers {
            client = http::client(&base, &merged)?;
        }
        if merged.get("token") != user.get("token") && !user.contains_key("credential") {
            auth = Auth::new(&base, &merged)?;
        }
        let sets_delegation = merged
            .keys()
            .any(|key| key.strip_prefix("header.").is_some_and(|name| name.eq_ignore_ascii_case(DELEGATION)));
        let get = |key: &str| merged.get(key);
        let namespaces_url = namespaces_url(&base, get("prefix").map_or("", String::as_str));
        let escape = |part: &String| utf8_percent_encode(part, ESCAPED).to_string();
        let separator = get("namespace-separator").map_or("%1F", String::as_str);
        let levels: Vec<_> = namespace.iter().map(escape).collect();
        let tables_url = format!("{namespaces_url}/{}/tables", levels.join(separator));
        let table_url = format!("{tables_url}/{}", escape(&name));
        let config = defaults.into_iter().chain(overrides).collect();
        let vending = Mutex::new(if sets_delegation { Vending::Configured } else { Vending::Untried });
        let was_found = AtomicBool::new(false);
        Ok(Self {
            client,
            auth,
            signer,
            vending,
            was_found,
            namespace,
            name,
            namespaces_url,
            tables_url,
            table_url,
            config,
        })
    }

    /// `None` if the table does not exist.
    pub(crate) async fn load(
        &self,
        snapshots: Snapshots,
        credentials: Credentials,
    ) -> Result<Option<Loaded>, SinkError> {
        let query = [("snapshots", if matches!(snapshots, Snapshots::All) { "all" } else { "refs" })];
        let plain = || self.client.get(&self.table_url).query(&query).header("cache-control", "no-cache");
        let requests_vended = credentials == Credentials::Vended && self.vending().is_requested(Instant::now());
        let response = if requests_vended {
            self.request_vended(plain).await?
        } else {
            self.send(plain, Certainty::Determinate).await?
        };
        if response.status == 404 && !response.has_failed(Failure::says_temporary) {
            // A gateway returns its own 404, without JSON, while it has no route to the catalog.
            let is_unrouted = self.was_found.load(Relaxed) && response.has_failed(|failure| !failure.is_json);
            return if is_unrouted { Err(response.temporary()) } else { Ok(None) };
        }
        let LoadResponse { mut metadata, metadata_location, mut config, storage_credentials } = response.json()?;
        self.was_found.store(true, Relaxed);
        metadata.file = metadata_location;
        metadata.normalize();
        let token = config.remove("token");
        let config = self.config.clone().into_iter().chain(config).collect();
        Ok(Some(Loaded { metadata, config, vended: storage_credentials, token }))
    }

    /// Sends a load with a request for credentials, and without it if the catalog refuses them.
    async fn request_vended(&self, plain: impl Fn() -> RequestBuilder) -> Result<Response, SinkError> {
        let first = self.send(|| plain().header(DELEGATION, "vended-credentials"), Certainty::Determinate).await?;
        if first.status == 200 {
            *self.vending() = Vending::Accepted;
        }
        // A catalog that cannot vend, or not to this principal, may fail the whole request.
        if !matches!(first.status, 400 | 403 | 406 | 422 | 501) || first.has_failed(Failure::says_temporary) {
            return Ok(first);
        }
        let second = self.send(plain, Certainty::Determinate).await?;
        if second.status != 200 {
            return Ok(second);
        }
        // A catalog that has vended before probably has an outage, and the job may have no other credentials.
        if self.vending().is_outage(first.status) {
            return Err(first.temporary());
        }
        let earlier = mem::replace(&mut *self.vending(), Vending::RefusedAt(Instant::now()));
        if !matches!(earlier, Vending::RefusedAt(_)) {
            let error = Cause::new(first.describe());
            tracing::warn!(
                table = ?self.name, %error,
                "the catalog refuses to vend credentials; using the environment's"
            );
        }
        Ok(second)
    }

    fn vending(&self) -> MutexGuard<'_, Vending> {
        self.vending.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Creates the table and any missing namespace, unless another process does so first.
    pub(crate) async fn create(&self, mut definition: Map<String, Value>) -> Result<(), SinkError> {
        definition.insert("name".to_owned(), json!(self.name));
        let definition = Value::Object(definition);
        let mut response = self.post(&self.tables_url, &definition).await?;
        if response.status == 404 {
            self.create_namespace().await?;
            response = self.post(&self.tables_url, &definition).await?;
        }
        if response.status != 409 {
            return response.check();
        }
        // A conflict with another request does not show that the table exists.
        let is_temporary = response.has_failed(Failure::says_temporary);
        if is_temporary && self.load(Snapshots::Referenced, Credentials::Own).await?.is_none() {
            return Err(response.temporary());
        }
        Ok(())
    }

    async fn create_namespace(&self) -> Result<(), SinkError> {
        // Only the last level's result counts: a parent may exist although the credentials could not create it.
        let mut result = Ok(());
        for depth in 1..=self.namespace.len() {
            let body = json!({"namespace": self.namespace.get(..depth), "properties": {}});
            let response = self.post(&self.namespaces_url, &body).await?;
            result = if response.status == 409 { Ok(()) } else { response.check() };
            if matches!(result, Err(SinkError::Retry { .. })) {
                break;
            }
        }
        result
    }

    pub(crate) async fn commit(&self, commit: &Commit, token: Option<&str>) -> Result<Attempt, SinkError> {
        let body = json!({
            "identifier": {"namespace": self.namespace, "name": self.name},
            "requirements": commit.requirements,
            "updates": commit.updates,
        });
        let mut response = None;
        if let Some(token) = token {
            let request = self.client.post(&self.table_url).json(&body).bearer_auth(token.trim());
            response = Some(http::send(request, self.signer.as_ref(), Certainty::Indeterminate).await?);
        }
        // The table's token may have expired. The catalog has then applied nothing, so the client's own token is tried.
        let response = match response.filter(|response| !response.has_failed(Failure::is_unauthenticated)) {
            Some(response) => response,
            None => self.post(&self.table_url, &body).await?,
        };
        if response.has_failed(Failure::is_conflict) {
            return Ok(Attempt::Conflict);
        }
        response.check().map(|()| Attempt::Applied)
    }

    async fn post(&self, url: &str, body: &Value) -> Result<Response, SinkError> {
        self.send(|| self.client.post(url).json(body), Certainty::Indeterminate).await
    }

    /// `certainty` goes into a temporary error. It is `Determinate` for a read, which cannot have changed anything.
    async fn send(&self, request: impl Fn() -> RequestBuilder, certainty: Certainty) -> Result<Response, SinkError> {
        self.auth.send(request, self.signer.as_ref(), certainty).await
    }
}

/// The address that the catalog wants its clients to use instead of `configured`.
fn redirected(configured: &Url, uri: &str) -> Result<Url, SinkError> {
    let url = parse_url(uri).map_err(|error| SinkError::unusable(format!("the catalog overrides its uri: {error}")))?;
    if configured.scheme() == "https" && url.scheme() != "https" {
        return Err(SinkError::unusable(format!(
            "the catalog at {configured} overrides its uri with {url}, which would expose the credentials; configure \
             its external URL with https"
        )));
    }
    Ok(url)
}

/// The prefix is already escaped, and may have several segments.
fn namespaces_url(base: &Url, prefix: &str) -> String {
    let parts = [base.as_str(), "v1", prefix, "namespaces"].map(|part| part.trim_matches('/'));
    parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join("/")
}

fn split_name(table: &str) -> Result<(Vec<String>, String), SinkError> {
    let valid = !table.split('.').any(str::is_empty) && !table.contains(char::is_control);
    let (namespace, name) = table.rsplit_once('.').filter(|_| valid).ok_or_else(|| {
        SinkError::unusable(format!("invalid Iceberg table name {table:?}; use the form namespace.table"))
    })?;
    Ok((namespace.split('.').map(str::to_owned).collect(), name.to_owned()))
}
