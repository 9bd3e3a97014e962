//! A table's directory on a local disk or in S3.

use std::{
    env, fmt, fs, io,
    path::{Component, PathBuf},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::{
    ClientOptions, Error as StoreError, ObjectMeta, ObjectStore, ObjectStoreExt as _, PutPayload, RetryConfig,
    aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, AwsCredentialProvider},
    local::LocalFileSystem,
    path::Path,
};
use ratified_protocol::looks_like_url;
use ratified_runtime::{SinkError, author::blocking, spi::not_as_staged};
use url::Url;

use crate::{copies::ConfirmingConnector, store_error, vended::VendedConnector};

/// An older copy is refreshed before it is committed, so that cleanup does not take it for an orphan.
const RECENT: Duration = Duration::from_secs(5 * 60);
/// One request uploads or copies a whole file.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);

/// A directory in an object store. Cheap to clone.
#[derive(Clone)]
pub struct Storage {
    store: Arc<dyn ObjectStore>,
    /// The same store, if it is a local disk. `None` means S3.
    local: Option<Arc<LocalFileSystem>>,
    root: Path,
    url: Url,
    options: Arc<[(String, String)]>,
    bulk: Arc<BulkDeletes>,
    /// Whether the credentials are temporary ones from a catalog.
    pub(crate) is_vended: bool,
}

/// A client that uses DeleteObjects, until that fails. Some compatible stores lack it.
#[derive(Default)]
struct BulkDeletes {
    store: OnceLock<Option<AmazonS3>>,
    has_failed: AtomicBool,
}

impl fmt::Debug for Storage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Storage").field(&self.url.as_str()).finish()
    }
}

impl Storage {
    /// Opens a directory or a `file:`, `s3:` or `s3a:` URL without connecting. `options` are `object_store`'s S3 keys,
    /// and override the `AWS_*` environment variables.
    ///
    /// # Errors
    /// The location or an option is invalid.
    pub fn open(location: &str, options: &[(String, String)]) -> Result<Self, SinkError> {
        Self::open_named("table location", location, options)
    }

    pub(crate) fn open_named(what: &str, location: &str, options: &[(String, String)]) -> Result<Self, SinkError> {
        let invalid = |why: String| {
            SinkError::unusable(format!(
                "invalid {what}: {why}; use a directory, file:///path, s3://bucket/path or s3a://bucket/path"
            ))
        };
        let url = parse_location(location).map_err(invalid)?;
        let root = Path::from_url_path(url.path()).map_err(|error| invalid(error.to_string()))?;
        let mut local = None;
        let store: Arc<dyn ObjectStore> = match (url.scheme(), url.host_str()) {
            ("file", None) => local.insert(Arc::new(LocalFileSystem::new().with_fsync(true))).clone(),
            ("s3" | "s3a", Some(bucket)) => Arc::new(s3(bucket, options)?),
            _ => return Err(invalid(format!("{url} is not supported"))),
        };
        let options = if local.is_some() { Arc::default() } else { options.into() };
        Ok(Self { store, local, root, url, options, bulk: Arc::default(), is_vended: false })
    }

    /// Declares that the options hold temporary credentials, which each load of the table renews. Their expiry is then
    /// a temporary error.
    ///
    /// # Errors
    /// An option is invalid.
    pub fn vended(self) -> Result<Self, SinkError> {
        let Some(bucket) = self.url.host_str() else { return Ok(self) };
        let builder = s3_builder(bucket, &self.options)?.with_http_connector(VendedConnector);
        let store = Arc::new(builder.build().map_err(invalid_options)?);
        Ok(Self { store, is_vended: true, ..self })
    }

    /// The AWS credentials that [`open`](Self::open) would use with these options.
    ///
    /// # Errors
    /// An option is invalid.
    pub fn aws_credentials(options: &[(String, String)]) -> Result<AwsCredentialProvider, SinkError> {
        Ok(s3("unused", options)?.credentials().clone())
    }

    /// Whether one client reaches both directories, so that the store can copy between them.
    pub(crate) fn is_same_store(&self, other: &Self) -> bool {
        self.url.host_str() == other.url.host_str() && self.options == other.options
    }

    /// The store, rooted at the bucket or the file system's root.
    pub fn store(&self) -> &Arc<dyn ObjectStore> {
        &self.store
    }

    /// The store's path for a path relative to this directory.
    pub fn path(&self, relative: &str) -> Path {
        // `Path::from` escapes characters that table metadata stores literally.
        let relative = Path::parse(relative).unwrap_or_else(|_| Path::from(relative));
        self.root.parts().chain(relative.parts()).collect()
    }

    /// The directory's URL, with a trailing slash.
    pub fn url(&self) -> &Url {
        &self.url
    }

    pub(crate) fn display(&self, path: &Path) -> String {
        if self.local.is_some() { format!("/{path}") } else { format!("s3://{}/{path}", self.url.authority()) }
    }

    pub(crate) async fn read(&self, path: &Path) -> Result<Option<Bytes>, SinkError> {
        optional(async { self.store.get(path).await?.bytes().await }.await).map_err(store_error("read", path))
    }

    pub(crate) async fn write(&self, path: &Path, content: PutPayload) -> Result<(), SinkError> {
        self.store.put(path, content).await.map(drop).map_err(store_error("write", path))
    }

    pub(crate) async fn list(&self, directory: &Path) -> Result<Vec<ObjectMeta>, SinkError> {
        self.store.list(Some(directory)).try_collect().await.map_err(store_error("list", directory))
    }

    /// The names of the subdirectories. On a disk they include those that hold only an interrupted write.
    pub(crate) async fn subdirectories(&self, directory: &Path) -> Result<Vec<String>, SinkError> {
        let paths = if self.local.is_some() {
            let listing = self.store.list_with_delimiter(Some(directory)).await;
            listing.map_err(store_error("list", directory))?.common_prefixes
        } else {
            // Some S3 servers keep listing a prefix after its last object is deleted.
            self.list(directory).await?.into_iter().map(|object| object.location).collect()
        };
        let name = |path: &Path| Some(path.prefix_match(directory)?.next()?.as_ref().to_owned());
        Ok(paths.iter().filter_map(name).collect())
    }

    pub(crate) async fn delete(&self, paths: Vec<Path>) -> Result<(), SinkError> {
        let Some(first) = paths.first().cloned() else { return Ok(()) };
        let mut results = self.store.delete_stream(stream::iter(paths).map(Ok).boxed());
        while let Some(result) = results.next().await {
            optional(result).map_err(store_error("delete", &first))?;
        }
        Ok(())
    }

    /// Returns whether S3 has deleted them all. Otherwise the caller must delete them one by one.
    pub(crate) async fn delete_in_bulk(&self, paths: Vec<Path>) -> bool {
        let open = || {
            let enabled = ("aws_disable_bulk_delete".to_owned(), "false".to_owned());
            s3(self.url.host_str()?, &[&[enabled], &*self.options].concat()).ok()
        };
        let store = self.bulk.store.get_or_init(open).as_ref();
        let Some(store) = store.filter(|_| !self.bulk.has_failed.load(Ordering::Relaxed)) else { return false };
        let deleted: Result<Vec<_>, _> = store.delete_stream(stream::iter(paths).map(Ok).boxed()).try_collect().await;
        self.bulk.has_failed.store(deleted.is_err(), Ordering::Relaxed);
        deleted.is_ok()
    }

    /// Copies an object without the checks of [`publish`](Self::publish). Returns whether S3 has confirmed the copy.
    /// Otherwise the caller uses `publish`, which reports any error.
    pub(crate) async fn copy_in_bucket(&self, from: &Path, target: &Self, to: &Path) -> bool {
        self.local.is_none() && self.is_same_store(target) && self.store.copy(from, to).await.is_ok()
    }

    pub(crate) async fn delete_directory(&self, directory: &Path) -> Result<(), SinkError> {
        if self.local.is_some() {
            return self.on_disk("delete", directory, fs::remove_dir_all).await;
        }
        self.delete(self.list(directory).await?.into_iter().map(|object| object.location).collect()).await
    }

    /// Ensures that `to` in `target` is a recently modified copy of the staged file `from`. Returns whether it may have
    /// existed before.
    pub(crate) async fn publish(&self, from: &Path, target: &Self, to: &Path, bytes: u64) -> Result<bool, SinkError> {
        let (copy, may_exist) = match optional(target.store.head(to).await) {
            // Without the permission to list, S3 does not reveal that an object is missing.
            Err(StoreError::PermissionDenied { .. }) => (None, true),
            found => found.map(|copy| (copy.clone(), copy.is_some())).map_err(store_error("read", to))?,
        };
        if !copy.is_some_and(|copy| is_recent_copy(&copy, bytes)) {
            self.copy(from, target, to, bytes).await?;
        }
        Ok(may_exist)
    }

    async fn copy(&self, from: &Path, target: &Self, to: &Path, bytes: u64) -> Result<(), SinkError> {
        let lost = || ratified_runtime::author::lost(&format!("the staged file {}", self.display(from)));
        let size = self.metadata(from).await?.ok_or_else(lost)?.size;
        if size != bytes {
            return Err(not_as_staged(&self.display(from), "file", &format!("it has {size} bytes instead of {bytes}")));
        }
        let directory = |path: &Path| PathBuf::from(format!("/{path}"));
        if !self.is_same_store(target) || (self.local.is_some() && device(&directory(from)) != device(&directory(to))) {
            return target.write(to, self.read(from).await?.ok_or_else(lost)?.into()).await;
        }
        // A local copy is a hard link, which shares the original's modification time. Cleanup must not find it old.
        let touch = |file| fs::File::open(file)?.set_modified(SystemTime::now());
        self.on_disk("touch", from, touch).await?;
        if self.local.is_some() {
            self.on_disk("touch", to, touch).await?;
            // A file of the right size is an earlier attempt's copy. Any other is overwritten below.
            match self.store.copy_if_not_exists(from, to).await {
                Ok(()) => return Ok(()),
                Err(_) if self.metadata(to).await?.is_some_and(|copy| copy.size == bytes) => return Ok(()),
                Err(_) => {}
            }
        }
        let Err(error) = self.store.copy(from, to).await else { return Ok(()) };
        // A response can fail to confirm a copy that has succeeded.
        if self.store.head(to).await.is_ok_and(|copy| is_recent_copy(&copy, bytes)) {
            return Ok(());
        }
        // If the staged file has just disappeared, the next attempt reports it.
        Err(store_error("copy", from)(error))
    }

    /// Rejects a directory from which files cannot be hard-linked into the table.
    pub(crate) fn check_same_file_system(&self, directory: &str) -> Result<(), SinkError> {
        let Some(table) = self.local.as_ref().and_then(|_| self.url.to_file_path().ok()) else { return Ok(()) };
        let path = std::path::Path::new(directory);
        if path.is_absolute() && device(path) == device(&table) {
            return Ok(());
        }
        Err(SinkError::unusable(format!(
            "invalid staging_prefix {directory:?}; use an absolute path on the table's file system"
        )))
    }

    async fn metadata(&self, path: &Path) -> Result<Option<ObjectMeta>, SinkError> {
        optional(self.store.head(path).await).map_err(store_error("read", path))
    }

    /// Does nothing if the store is not local or the path does not exist.
    async fn on_disk(
        &self,
        action: &'static str,
        path: &Path,
        operation: fn(PathBuf) -> io::Result<()>,
    ) -> Result<(), SinkError> {
        let Some(local) = &self.local else { return Ok(()) };
        let file = local.path_to_filesystem(path).map_err(store_error(action, path))?;
        match blocking(move || Ok(operation(file))).await? {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Err(store_error(action, path)(StoreError::Generic { store: "LocalFileSystem", source: error.into() }))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(unix)]
fn device(path: &std::path::Path) -> Option<u64> {
    path.ancestors().find_map(|path| Some(std::os::unix::fs::MetadataExt::dev(&path.metadata().ok()?)))
}

#[cfg(not(unix))]
fn device(_: &std::path::Path) -> Option<u64> {
    None
}

pub(crate) fn age(object: &ObjectMeta) -> Duration {
    SystemTime::from(object.last_modified).elapsed().unwrap_or_default()
}

fn is_recent_copy(object: &ObjectMeta, bytes: u64) -> bool {
    object.size == bytes && age(object) < RECENT
}

fn optional<T>(result: Result<T, StoreError>) -> Result<Option<T>, StoreError> {
    match result {
        Err(StoreError::NotFound { .. }) => Ok(None),
        other => other.map(Some),
    }
}

fn parse_location(location: &str) -> Result<Url, String> {
    if looks_like_url(location) || location.starts_with("file:") {
        let url = Url::parse(&format!("{}/", location.trim_end_matches('/'))).map_err(|error| error.to_string())?;
        if url.password().is_some() || url.query().is_some() || url.fragment().is_some() {
            return Err("the URL has a password, query or fragment".to_owned());
        }
        return Ok(url);
    }
    let mut path = PathBuf::new();
    for component in std::path::absolute(location).map_err(|error| error.to_string())?.components() {
        path.push(component);
        // Object paths cannot contain `..`.
        if component == Component::ParentDir {
            path = path.canonicalize().map_err(|error| format!("{location:?}: {error}"))?;
        }
    }
    Url::from_directory_path(path).map_err(|()| format!("{location:?} is not a directory name"))
}

fn invalid_options(error: StoreError) -> SinkError {
    SinkError::unusable(format!("cannot configure S3; correct the storage options: {error}"))
}

fn s3(bucket: &str, options: &[(String, String)]) -> Result<AmazonS3, SinkError> {
    s3_builder(bucket, options)?.build().map_err(invalid_options)
}

fn s3_builder(bucket: &str, options: &[(String, String)]) -> Result<AmazonS3Builder, SinkError> {
    use AmazonS3ConfigKey::{AccessKeyId, Endpoint, S3Endpoint, Token};

    let parse = |(key, value): &(String, String)| Ok((key.to_ascii_lowercase().parse()?, value.clone()));
    let explicit: Vec<(AmazonS3ConfigKey, String)> =
        options.iter().map(parse).collect::<Result<_, StoreError>>().map_err(invalid_options)?;
    let is_set = |wanted| explicit.iter().any(|(key, _)| *key == wanted);
    // The environment's token is invalid with an explicit key, and its S3 endpoint would override an explicit one.
    let inherited = env::vars_os()
        .filter_map(|(key, value)| Some((key.into_string().ok()?, value.into_string().ok()?)))
        .filter(|(key, _)| key.starts_with("AWS_"))
        .filter_map(|variable| parse(&variable).ok())
        .filter(|(key, _)| !(*key == Token && is_set(AccessKeyId) || *key == S3Endpoint && is_set(Endpoint)));
    let all: Vec<_> = inherited.chain(explicit.iter().cloned()).collect();
    let is_http = all.iter().any(|(key, value)| matches!(key, Endpoint | S3Endpoint) && value.starts_with("http://"));
    let builder = AmazonS3Builder::new()
        .with_client_options(ClientOptions::new().with_timeout(REQUEST_TIMEOUT).with_allow_http(is_http))
        // S3 can report a failed copy in the body of a response with status 200. This layer checks that body.
        .with_http_connector(ConfirmingConnector)
        // Some compatible stores lack DeleteObjects, and all have DeleteObject.
        .with_disable_bulk_delete(true)
        .with_retry(RetryConfig { max_retries: 5, ..RetryConfig::default() });
    let builder = all.into_iter().fold(builder, |builder, (key, value)| builder.with_config(key, value));
    Ok(builder.with_bucket_name(bucket))
}
