//! An object store as the backend of the directory source.

use std::{any::Any, env, fs::File, io::Write as _, sync::Arc};

use async_trait::async_trait;
use futures_util::TryStreamExt as _;
use object_store::{
    Error, GetOptions, GetRange, ObjectMeta, ObjectStore, ObjectStoreExt as _, RetryConfig,
    aws::{AmazonS3, AmazonS3Builder},
    path::{Path, PathPart},
};
use ratified_files::{
    DirectorySource,
    spi::{Bucket, BucketObject},
};
use ratified_runtime::Cause;
use tokio::sync::OnceCell;

use super::{
    errors::read_error,
    listing::{Key, visit_all},
    shown::excerpt,
};

const PROGRESS_BYTES: u64 = 1 << 30;

/// Makes a source of files read a bucket. Its path is then a URL such as `s3://bucket/prefix/*.csv`.
///
/// ```no_run
/// # use ratified::job::{CsvSource, DirectorySource};
/// # use ratified_object_store::InBucket;
/// # #[derive(serde::Deserialize)] struct Order { id: u64 }
/// let source = DirectorySource::new(CsvSource::<Order>::new("s3://shop/orders/*.csv").follow(true)).s3();
/// ```
///
/// The URL names a glob, a folder or one object. Keys are literal, without percent-encoding. Every key below the folder
/// that precedes the first wildcard is listed, and up to [`MAX_BUCKET_OBJECTS`](ratified_files::MAX_BUCKET_OBJECTS) may
/// match. Their keys are kept in memory.
///
/// Each object is downloaded to the temporary directory, which needs space for the largest one and 64 MiB more.
///
/// On S3, a key such as `a//b` is read, and a glob sees it as `a/b`. Each such key adds two requests to a listing. In
/// other stores it fails the listing. A key cannot be downloaded if it starts with a slash, or has a control character
/// or a `.` segment. If the glob matches such a key, the object is a bad file. The client lists `/a` as `a`, so once
/// `/a` is set aside, the same bytes at `a` count as set aside too. Give the object another file name.
///
/// The job remembers whole keys, so you can widen or narrow the glob. It can also switch from a synced directory to its
/// bucket.
///
/// `seek` downloads nothing. An object that it has skipped is read if its content changes.
///
/// If access to an object is denied, the source tries up to 64 other objects from all parts of the listing. If it can
/// read one of them, the denied object is a bad file. Otherwise the job stops, even with `set_aside_bad_files`.
///
/// An archived object is a bad file too. To load an object that was skipped or set aside, copy it to another key.
///
/// # S3 settings
///
/// | If | Then |
/// |---|---|
/// | Objects are encrypted with a KMS key | Also grant `kms:Decrypt` |
/// | The bucket is outside `us-east-1` | Set `AWS_REGION` to its region. Redirects are not followed |
/// | The requester pays | Set `AWS_REQUEST_PAYER=true` |
/// | The bucket is public | Set `AWS_SKIP_SIGNATURE=true` |
/// | You use a profile | `AWS_PROFILE` is not read. Run `eval "$(aws configure export-credentials --format env)"` |
pub trait InBucket: Sized {
    /// Reads from S3, with the credentials, region and endpoint of the `AWS_*` environment variables.
    #[must_use]
    fn s3(self) -> Self;

    /// Reads from this store, which must be rooted at the URL's bucket. Any scheme will do, such as `gs://` or `az://`.
    #[must_use]
    fn store(self, store: impl ObjectStore) -> Self;
}

impl<T: Send + 'static> InBucket for DirectorySource<T> {
    fn s3(self) -> Self {
        let url = self.path().to_string_lossy().into_owned();
        self.bucket(Store { url, store: OnceCell::new() })
    }

    fn store(self, store: impl ObjectStore) -> Self {
        let s3 = (&store as &dyn Any).downcast_ref::<AmazonS3>().cloned();
        let store = OnceCell::from(Connected { store: Arc::new(store), s3 });
        self.bucket(Store { url: String::new(), store })
    }
}

fn s3_bucket(url: &str) -> Result<&str, &'static str> {
    let bucket = url.strip_prefix("s3://").or(url.strip_prefix("s3a://")).and_then(|rest| rest.split('/').next());
    bucket.ok_or("this is not an s3:// or s3a:// URL")
}

/// A client for the bucket of an `s3://` URL, as the `AWS_*` environment variables configure it.
///
/// # Errors
/// The URL or a variable is invalid, or there are no credentials.
pub async fn s3_from_env(url: &str) -> Result<AmazonS3, Cause> {
    let bucket = s3_bucket(url).map_err(Cause::new)?;
    let is_http = |name| env::var(name).is_ok_and(|endpoint| endpoint.starts_with("http://"));
    let mut builder = AmazonS3Builder::from_env().with_retry(RetryConfig { max_retries: 5, ..RetryConfig::default() });
    if ["AWS_ENDPOINT", "AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"].into_iter().any(is_http) {
        builder = builder.with_allow_http(true);
    }
    let invalid = |error| Cause::new(format!("cannot configure S3; correct the AWS_* environment variables: {error}"));
    let store = builder.with_bucket_name(bucket).build().map_err(invalid)?;
    if env::var("AWS_SKIP_SIGNATURE").is_err()
        && let Err(error) = store.credentials().get_credential().await
    {
        // A configured provider may be down. Without one, only an EC2 instance would have responded.
        let is_provider =
            |name: &str| name.starts_with("AWS_CONTAINER_CREDENTIALS") || name == "AWS_WEB_IDENTITY_TOKEN_FILE";
        let why = format!(
            "no AWS credentials were found; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or give the host a role. \
             AWS_PROFILE is not read; export a profile with `aws configure export-credentials --format env`. For a \
             public bucket, set AWS_SKIP_SIGNATURE=true: {error}"
        );
        let has_provider = env::vars_os().any(|(name, _)| is_provider(&name.to_string_lossy()));
        return Err(if has_provider { Cause::temporary(why) } else { Cause::new(why) });
    }
    Ok(store)
}

struct Connected {
    store: Arc<dyn ObjectStore>,
    /// The same store, if its listing can step over keys.
    s3: Option<AmazonS3>,
}

struct Store {
    url: String,
    store: OnceCell<Connected>,
}

impl Store {
    async fn connected(&self) -> Result<&Connected, Cause> {
        let connect = async || {
            // Unlike other callers of `s3_from_env`, a source can use any store.
            s3_bucket(&self.url)
                .map_err(|why| Cause::new(format!("{why}; for another object store, pass its client to .store")))?;
            s3_from_env(&self.url).await.map(|s3| Connected { store: Arc::new(s3.clone()), s3: Some(s3) })
        };
        self.store.get_or_try_init(connect).await
    }
}

/// `None` if the client cannot request this key. `Path::parse` rejects an empty segment, which `join` keeps.
fn path_of(key: &str) -> Option<Path> {
    let path = key.split('/').try_fold(Path::ROOT, |path, segment| Some(path.join(PathPart::parse(segment).ok()?)))?;
    (path.as_ref() == key).then_some(path)
}

fn object_of(meta: ObjectMeta) -> BucketObject {
    BucketObject { key: meta.location.into(), size: meta.size, modified: meta.last_modified.into(), etag: meta.e_tag }
}

#[async_trait]
impl Bucket for Store {
    async fn list(
        &self,
        folder: &str,
        visit: &mut (dyn FnMut(BucketObject) -> bool + Send),
    ) -> Result<Vec<String>, Cause> {
        let Connected { store, s3 } = self.connected().await?;
        let why =
            "the folder starts with a slash, or has a control character or a `.` or `..` segment; correct the URL";
        let folder = path_of(folder).ok_or_else(|| Cause::new(why))?;
        let mut unparsable = Vec::new();
        let mut visit = |key| match key {
            Key::Object(meta) => visit(object_of(meta)),
            Key::Unparsable(folder_marker) if folder_marker.ends_with('/') => true,
            Key::Unparsable(key) => {
                unparsable.push(key);
                true
            }
        };
        visit_all(&**store, s3.as_ref(), &folder, &mut visit).await.map_err(read_error("list the objects"))?;
        Ok(unparsable)
    }

    async fn find(&self, key: &str) -> Result<Option<BucketObject>, Cause> {
        let Some(path) = path_of(key) else { return Ok(None) };
        match self.connected().await?.store.head(&path).await {
            Err(Error::NotFound { .. }) => Ok(None),
            found => found.map(|meta| Some(object_of(meta))).map_err(read_error("read the object")),
        }
    }

    async fn download(&self, key: &str, etag: Option<&str>, file: &File) -> Result<Option<BucketObject>, Cause> {
        let Some(path) = path_of(key) else { return Ok(None) };
        let store = &*self.connected().await?.store;
        let mut transfer = Transfer { etag: etag.map(str::to_owned), written: 0, file };
        loop {
            let before = transfer.written;
            let error = match transfer.proceed(store, &path).await {
                Ok(meta) => return Ok(Some(object_of(meta))),
                Err(Failure::Other(cause)) => return Err(cause),
                Err(Failure::Store(error)) => error,
            };
            match error {
                Error::NotFound { source, .. } if !source.to_string().contains("NoSuchBucket") => return Ok(None),
                Error::Precondition { .. } => return Ok(None),
                // A client's timeout covers the whole body, which a large object can outlast.
                _ if transfer.written > before && transfer.etag.is_some() => {}
                error => return Err(read_error("read the object")(error)),
            }
        }
    }

    /// `head` would succeed without the permission to decrypt.
    async fn may_download(&self, key: &str) -> Result<bool, Cause> {
        let Some(path) = path_of(key) else { return Ok(false) };
        match self.connected().await?.store.get_range(&path, 0..1).await.map_err(read_error("read the object")) {
            Ok(_) => Ok(true),
            Err(error) if error.is_temporary() => Err(error),
            // Only a permitted request learns that an object is archived.
            Err(error) => Ok(error.is_invalid_record()),
        }
    }
}

struct Transfer<'a> {
    etag: Option<String>,
    written: u64,
    file: &'a File,
}

enum Failure {
    /// The download may be resumed.
    Store(Error),
    Other(Cause),
}

impl Transfer<'_> {
    /// Requests the rest of the object, and appends it to the file.
    async fn proceed(&mut self, store: &dyn ObjectStore, path: &Path) -> Result<ObjectMeta, Failure> {
        let range = (self.written > 0).then_some(GetRange::Offset(self.written));
        let options = GetOptions { if_match: self.etag.clone(), range, ..GetOptions::default() };
        let response = store.get_opts(path, options).await.map_err(Failure::Store)?;
        let meta = response.meta.clone();
        let mut body = response.into_stream();
        self.etag = self.etag.take().or(meta.e_tag.clone());
        while let Some(chunk) = body.try_next().await.map_err(Failure::Store)? {
            let full = |error| {
                Cause::new(format!("cannot write a temporary file: {error}; set TMPDIR to a directory with room"))
            };
            self.file.write_all(&chunk).map_err(full).map_err(Failure::Other)?;
            self.written += chunk.len() as u64;
            if self.written % PROGRESS_BYTES < chunk.len() as u64 {
                tracing::info!(key = %excerpt(path), done = self.written, total = meta.size, "downloading an object");
            }
        }
        if self.written != meta.size {
            let why = format!("the store sent {} of {} bytes", self.written, meta.size);
            return Err(Failure::Other(Cause::temporary(why)));
        }
        Ok(meta)
    }
}
