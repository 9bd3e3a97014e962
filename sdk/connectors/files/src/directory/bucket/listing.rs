//! Lists a bucket. The readers of one source share each listing, because listings cost money. Blocks.

use std::{
    collections::BTreeSet,
    sync::{Arc, PoisonError},
    time::{Duration, Instant, SystemTime},
};

use ratified_runtime::Cause;

use super::{
    Bucket, BucketObject, MAX_BUCKET_OBJECTS,
    client::{Client, Listing, Request, Tables, failed},
    keys::{plain_name, split_url, table_of},
    tables,
};
use crate::directory::{Result, found::Found, listing::Selection, settings::Settings};

const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// The pause after a slow listing, as a multiple of its duration.
const PAUSE_FACTOR: u32 = 10;
const PROGRESS_KEYS: usize = 100_000;

impl Client {
    /// The last listing, unless it has expired more than `grace` ago.
    pub(in super::super) fn listing(&self, settings: &Settings, grace: Duration) -> Result<Arc<Listing>> {
        let mut last = self.listing.lock().unwrap_or_else(PoisonError::into_inner);
        last.take_if(|last| last.expires + grace <= Instant::now());
        if let Some(listing) = &*last {
            return Ok(listing.clone());
        }
        let request = list(self.bucket.clone(), settings.clone(), Selection::of(settings)?, self.tables_above.clone());
        let listing = Request::send(request).and_then(Request::wait).map_err(failed(&settings.path))?;
        Ok(last.insert(Arc::new(listing)).clone())
    }
}

async fn list(
    bucket: Arc<dyn Bucket>,
    settings: Settings,
    selection: Selection,
    above: Arc<Tables>,
) -> Result<Listing, Cause> {
    let started = Instant::now();
    let url = selection.root.to_string_lossy();
    let (_, folder) = split_url(&url);
    let prefix = if folder.is_empty() { String::new() } else { format!("{folder}/") };
    let mut objects = Vec::new();
    let mut keys = 0_usize;
    let mut tables = BTreeSet::new();
    let mut visit = |object: BucketObject| {
        keys += 1;
        if keys.is_multiple_of(PROGRESS_KEYS) {
            tracing::info!(%url, keys, "still listing the bucket");
        }
        // The marker of a folder is empty.
        let Some(name) = object.key.strip_prefix(&prefix).filter(|_| object.size > 0) else { return true };
        // The job must not read its own output.
        if settings.own.contains_object(&url, name) {
            return true;
        }
        if settings.options.binary.is_some() {
            tables.extend(table_of(&object.key).map(str::to_owned));
        }
        if selection.selects_file(&plain_name(name)) {
            objects.push(Found::of_object(object.key.clone(), &object));
        }
        objects.len() <= MAX_BUCKET_OBJECTS
    };
    // `list` calls `visit` until that returns `false`. It returns the keys that it has no metadata for, such as `a//b`.
    for key in bucket.list(folder, &mut visit).await? {
        if !key.strip_prefix(&prefix).is_some_and(|name| selection.selects_file(&plain_name(name))) {
            continue;
        }
        // An object that cannot be requested stays listed, so that the reader reports it as a bad file. Its size is 1,
        // because `visit` ignores empty objects.
        let found = bucket.find(&key).await?;
        if !visit(found.unwrap_or(BucketObject { key, size: 1, modified: SystemTime::UNIX_EPOCH, etag: None })) {
            break;
        }
    }
    if objects.len() > MAX_BUCKET_OBJECTS {
        return Err(Cause::new(format!(
            "more than {MAX_BUCKET_OBJECTS} objects match; remove the finished ones, or give each job a narrower prefix"
        )));
    }
    if folder.is_empty() {
        separate_twins(&mut objects);
    }
    // A URL without wildcards that has no keys below it may name one object instead of a folder.
    let may_be_object = keys == 0 && !folder.is_empty() && settings.path.as_os_str() == selection.root.as_os_str();
    if may_be_object && let Some(object) = bucket.find(folder).await? {
        objects.push(Found::of_object(folder.to_owned(), &object));
    }
    // Reject the data files of Delta Lake and Iceberg tables, because they include deleted rows.
    if settings.options.binary.is_some() && !objects.is_empty() {
        tables.extend(above.get_or_try_init(|| tables::above(&*bucket, folder)).await?.iter().cloned());
        tables::check(&tables, objects.iter().map(|object| object.name.as_str()))?;
    }
    let pause = settings.poll_interval.unwrap_or(POLL_INTERVAL.max(started.elapsed() * PAUSE_FACTOR));
    objects.shrink_to_fit();
    Ok(Listing { objects, expires: Instant::now() + pause })
}

/// The client lists the key `/a` as `a`, before the real `a`. A copy counts once. Otherwise the first gets its slash
/// back, because one name with two versions would look changed in every listing.
fn separate_twins(objects: &mut Vec<Found>) {
    objects.sort_by(|one, other| one.name.cmp(&other.name));
    objects.dedup_by(|one, other| one.name == other.name && one.stamp == other.stamp);
    for twins in objects.chunk_by_mut(|one, other| one.name == other.name) {
        if let [first, _, ..] = twins {
            first.name.insert(0, '/');
        }
    }
}
