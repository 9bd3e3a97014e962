//! The address and settings of a table.

use std::{fmt, sync::Arc};

use arrow_schema::Schema;
use async_trait::async_trait;
use ratified_lake::format::{Table, TableFormat};
use ratified_runtime::{SinkError, author::Place};
use tokio::sync::OnceCell;

use crate::{
    catalog::{Catalog, Credentials, Loaded, Snapshots, is_sigv4_property, parse_url},
    create,
    properties::Properties,
    storage::{self, Access, StorageCache},
    table::LoadedTable,
};

/// A table in an Iceberg REST catalog. The settings are validated when the sink opens.
///
/// The sink follows the catalog's `uri` and `prefix`, but never from `https` to `http`. It commits with a table's own
/// token if the catalog returns one. Name a private CA in `SSL_CERT_FILE`.
///
/// # Vended credentials
///
/// Your S3 settings override the catalog's, which override the `AWS_*` variables. The sink requests credentials from
/// the catalog, except in these cases:
///
/// - You have set an access key through [`property`](Self::property) or [`storage_option`](Self::storage_option).
/// - You have set `staging_prefix`, which such credentials would not cover.
/// - `header.X-Iceberg-Access-Delegation` is set. An empty value turns the request off.
///
/// If the catalog refuses the request, the sink logs a warning, uses the environment's credentials, and tries again
/// every five minutes. Throttling is no refusal, and after a first success only status 403 is one. Expired credentials
/// are renewed.
///
/// Remote signing is not implemented. The tests simulate overrides, table tokens and vended credentials with a proxy.
///
/// # Table properties
///
/// - `commit.manifest-merge.enabled`: with `true`, commits merge small manifests of the current partition spec.
///   Default: `false`.
/// - `commit.manifest.min-count-to-merge`: the number of small manifests that starts a merge. Default: 100.
/// - `commit.manifest.target-size-bytes`: the most that one commit merges. A manifest of half this size is left alone.
///   Default: 8 MiB.
/// - `write.metadata.metrics.default` and `write.metadata.metrics.column.<name>`: `none`, `counts`, `truncate(n)` or
///   `full`. Under `full`, bounds are exact, and absent if one exceeds 4 KiB. UUIDs, lists and maps have no bounds.
///   Default: `truncate(16)`.
/// - `write.metadata.metrics.max-inferred-column-defaults`: without a default mode, only this many columns have
///   metrics. Default: 100.
/// - `write.data.path` and `write.metadata.path`: any directory or bucket. Default: inside the table.
/// - `write.parquet.compression-codec` and `write.parquet.compression-level`: Zstandard is the default, and also
///   replaces Brotli and LZ4.
/// - `write.target-file-size-bytes`: applies unless the sink has `file_bytes`. Default: 128 MiB.
///
/// The property `ratified.<sink>.<client>` is part of the proof of commits. If it disagrees with the snapshots, the job
/// stops and prints the value to set.
///
/// # Table changes
///
/// Staged files still commit after a column is renamed, widened or dropped, or the partition spec changes. Records must
/// match the new names from the next checkpoint. If a column is replaced or a partition column is dropped, the job
/// stops until you revert the change.
///
/// # Limits
///
/// The sink writes the `main` branch of format versions 1 to 3, and creates version 2. Rows are neither sorted nor
/// deduplicated by identifier fields. The sink rejects these by name when it opens:
///
/// - Table encryption.
/// - Nanosecond timestamps, `variant`, geospatial types, and unknown types or transforms.
/// - `write.upsert.enabled`, and a default file format other than Parquet.
///
/// Records must supply a value for a binary or nested column that has a default. Do not partition by the value of a
/// `fixed` column: Java Iceberg 1.11 cannot read such manifests.
#[derive(Clone)]
pub struct IcebergTable {
    url: String,
    name: String,
    properties: Properties,
    storage_options: Vec<(String, String)>,
    location: Option<String>,
    table_properties: Properties,
    catalog: OnceCell<Arc<Catalog>>,
    storage: Arc<StorageCache>,
}

impl IcebergTable {
    /// The table `namespace.table` in the catalog at `url`, which excludes `/v1`. Dots also separate nested namespaces.
    pub fn rest(url: impl Into<String>, name: impl Into<String>) -> Self {
        Self {
            url: url.into(),
            name: name.into(),
            properties: Properties::new(),
            storage_options: Vec::new(),
            location: None,
            table_properties: Properties::new(),
            catalog: OnceCell::new(),
            storage: Arc::default(),
        }
    }

    /// Selects the catalog's warehouse.
    #[must_use]
    pub fn warehouse(self, warehouse: impl Into<String>) -> Self {
        self.property("warehouse", warehouse)
    }

    /// Authenticates with a fixed bearer token.
    #[must_use]
    pub fn token(self, token: impl Into<String>) -> Self {
        self.property("token", token)
    }

    /// Authenticates with OAuth 2.0 client credentials, and renews the token when it expires. The properties
    /// `oauth2-server-uri` and `scope` default to the catalog's own endpoint and `catalog`.
    #[must_use]
    pub fn oauth(self, client_id: impl AsRef<str>, client_secret: impl AsRef<str>) -> Self {
        self.property("credential", format!("{}:{}", client_id.as_ref(), client_secret.as_ref()))
    }

    /// Signs catalog requests with AWS Signature Version 4. The service is `glue` for AWS Glue, and `s3tables` for S3
    /// Tables.
    ///
    /// The credentials are the `rest.*` [properties](Self::property), else the table's S3 settings, else the
    /// environment's.
    ///
    /// | Catalog | URL | Warehouse |
    /// |---|---|---|
    /// | Glue | `https://glue.<region>.amazonaws.com/iceberg` | The catalog id |
    /// | S3 Tables | `https://s3tables.<region>.amazonaws.com/iceberg` | `arn:aws:s3tables:<region>:<account>:bucket/<name>` |
    ///
    /// A table in S3 Tables needs a `staging_location` in an ordinary bucket. The tests check the signatures against
    /// botocore. AWS itself has not been tried.
    #[must_use]
    pub fn sigv4(self, service: impl Into<String>, region: impl Into<String>) -> Self {
        let signing = self.property("rest.signing-name", service).property("rest.signing-region", region);
        signing.property("rest.sigv4-enabled", "true")
    }

    /// Sets a standard Iceberg client property. The sink reads these, and logs a warning for any other:
    ///
    /// - Catalog: `warehouse`, `prefix`, `header.<name>`.
    /// - Authentication: `token`, `credential`, `oauth2-server-uri`, `scope`, `audience`, `resource`.
    /// - SigV4: `rest.sigv4-enabled`, `rest.auth.type`, `rest.signing-name`, `rest.signing-region`,
    ///   `rest.access-key-id`, `rest.secret-access-key`, `rest.session-token`.
    /// - S3: `s3.endpoint`, `s3.region`, `client.region`, `s3.access-key-id`, `s3.secret-access-key`,
    ///   `s3.session-token`.
    #[must_use]
    pub fn property(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.properties.insert(key.into(), value.into());
        self.catalog.take();
        self
    }

    /// Sets several [properties](Self::property).
    #[must_use]
    pub fn properties(self, properties: impl IntoIterator<Item = (impl Into<String>, impl Into<String>)>) -> Self {
        properties.into_iter().fold(self, |table, (key, value)| table.property(key, value))
    }

    /// Sets an option of the `object_store` S3 client, such as `aws_sse_kms_key_id`. It overrides the properties.
    #[must_use]
    pub fn storage_option(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.storage_options.push((key.into(), value.into()));
        self.catalog.take();
        self
    }

    /// The directory of a table that the sink creates. By default the catalog chooses it.
    #[must_use]
    pub fn location(mut self, location: impl Into<String>) -> Self {
        self.location = Some(location.into());
        self
    }

    /// Sets a property of a table that the sink creates. An existing table is not changed.
    #[must_use]
    pub fn table_property(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.table_properties.insert(key.into(), value.into());
        self
    }

    async fn catalog(&self) -> Result<&Arc<Catalog>, SinkError> {
        let connect = || async {
            let s3 = storage::options(Properties::new(), &self.properties, &self.storage_options)?;
            Catalog::connect(&self.url, &self.name, &self.properties, &s3).await.map(Arc::new)
        };
        self.catalog.get_or_try_init(connect).await
    }

    async fn load_table(&self, wanted: Credentials) -> Result<Option<Arc<dyn Table>>, SinkError> {
        let catalog = Arc::clone(self.catalog().await?);
        let has_own_key = storage::has_own_key(&self.properties, &self.storage_options);
        let credentials = if has_own_key { Credentials::Own } else { wanted };
        let Some(loaded) = catalog.load(Snapshots::Referenced, credentials).await? else { return Ok(None) };
        let Loaded { metadata, config, vended, token } = loaded;
        let user = self.properties.clone();
        let explicit = self.storage_options.clone();
        let cache = Arc::clone(&self.storage);
        let access = Access { catalog: config, vended, user, explicit, cache };
        let storage = access.open(metadata.location())?;
        Ok(Some(Arc::new(LoadedTable { catalog, metadata, storage, access, token })))
    }
}

/// Omits the properties, which contain secrets.
impl fmt::Debug for IcebergTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("IcebergTable").field(&self.place()).finish_non_exhaustive()
    }
}

#[async_trait]
impl TableFormat for IcebergTable {
    fn place(&self) -> Place {
        let url = parse_url(&self.url).map_or_else(|_| "an invalid URL".to_owned(), String::from);
        let scopes = ["warehouse", "prefix"].into_iter();
        let scopes: String = scopes.filter_map(|key| Some(format!(", {key} {}", self.properties.get(key)?))).collect();
        Place::named(format!("Iceberg table {} at {}{scopes}", self.name, url.trim_end_matches('/')))
    }

    async fn load(&self) -> Result<Option<Arc<dyn Table>>, SinkError> {
        self.load_table(Credentials::Vended).await
    }

    async fn load_with_own_credentials(&self) -> Result<Option<Arc<dyn Table>>, SinkError> {
        self.load_table(Credentials::Own).await
    }

    async fn create(&self, schema: &Schema, partition_by: &[String]) -> Result<(), SinkError> {
        let definition = create::definition(schema, partition_by, self.location.as_deref(), &self.table_properties)?;
        self.catalog().await?.create(definition).await
    }

    async fn probe(&self) -> Result<(), SinkError> {
        let known =
            ["warehouse", "prefix", "token", "credential", "oauth2-server-uri", "scope", "audience", "resource"];
        for key in self.properties.keys() {
            let is_read = key.starts_with("header.") || storage::is_property(key) || is_sigv4_property(key);
            if !(is_read || known.contains(&key.as_str())) {
                tracing::warn!(property = ?key, "ignoring an unknown Iceberg client property");
            }
        }
        Ok(())
    }
}
