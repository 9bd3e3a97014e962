//! A REST catalog client for one table. It never retries or rebases a commit: the commit protocol does.

mod auth;
mod http;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use ratified_lake::format::Attempt;
use ratified_runtime::{Certainty, SinkError};
use reqwest::{Client, Url};
use serde::Deserialize;
use serde_json::{Map, Value, json};

pub(crate) use self::http::parse_url;
use self::{auth::Auth, http::Response};
use crate::{
    Properties,
    metadata::{Metadata, null_as_default},
    snapshot::Commit,
};

/// Stricter than a URL path requires, because Java catalogs decode `+` as a space.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'_').remove(b'-');

pub(crate) struct Catalog {
    client: Client,
    auth: Auth,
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
    storage_credentials: Vec<StorageCredential>,
}

#[derive(Deserialize)]
struct StorageCredential {
    prefix: String,
    config: Properties,
}

impl Catalog {
    pub(crate) async fn connect(url: &str, table: &str, properties: &Properties) -> Result<Self, SinkError> {
        let (namespace, name) = split_name(table)?;
        let url = parse_url(url)?;
        let (client, auth) = (http::client(&url, properties)?, Auth::new(&url, properties)?);
        let query = Vec::from_iter(properties.get_key_value("warehouse"));
        let request = || client.get(http::join(&url, ["v1", "config"])).query(&query);
        let ConfigResponse { defaults, overrides } = auth.send(request, Certainty::Determinate).await?.json()?;

        let get = |key: &str| [&overrides, properties, &defaults].into_iter().find_map(|each| each.get(key));
        let namespaces_url = namespaces_url(&url, get("prefix").map_or("", String::as_str));
        let escape = |part: &String| utf8_percent_encode(part, ESCAPED).to_string();
        let separator = get("namespace-separator").map_or("%1F", String::as_str);
        let levels: Vec<_> = namespace.iter().map(escape).collect();
        let tables_url = format!("{namespaces_url}/{}/tables", levels.join(separator));
        let table_url = format!("{tables_url}/{}", escape(&name));
        let config = defaults.into_iter().chain(overrides).collect();
        Ok(Self { client, auth, namespace, name, namespaces_url, tables_url, table_url, config })
    }

    /// The table's metadata and the catalog's storage properties for it, or `None` if the table does not exist.
    pub(crate) async fn load(&self) -> Result<Option<(Metadata, Properties)>, SinkError> {
        let request =
            || self.client.get(&self.table_url).query(&[("snapshots", "refs")]).header("cache-control", "no-cache");
        let response = self.auth.send(request, Certainty::Determinate).await?;
        if response.status == 404 {
            return Ok(None);
        }
        let LoadResponse { mut metadata, metadata_location, config, storage_credentials } = response.json()?;
        metadata.file = metadata_location;
        let directory = format!("{}/", metadata.location());
        let matching = storage_credentials.into_iter().filter(|each| directory.starts_with(&each.prefix));
        let vended = matching.max_by_key(|each| each.prefix.len()).map(|each| each.config).unwrap_or_default();
        Ok(Some((metadata, self.config.clone().into_iter().chain(config).chain(vended).collect())))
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
        if response.status == 409 { Ok(()) } else { response.check() }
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

    pub(crate) async fn commit(&self, commit: &Commit) -> Result<Attempt, SinkError> {
        let body = json!({
            "identifier": {"namespace": self.namespace, "name": self.name},
            "requirements": commit.requirements,
            "updates": commit.updates,
        });
        let response = self.post(&self.table_url, &body).await?;
        if response.status == 409 { Ok(Attempt::Conflict) } else { response.check().map(|()| Attempt::Applied) }
    }

    async fn post(&self, url: &str, body: &Value) -> Result<Response, SinkError> {
        self.auth.send(|| self.client.post(url).json(body), Certainty::Indeterminate).await
    }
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
