//! Lists a folder that may be huge, or hold keys that `object_store` cannot parse.
//!
//! One key such as `a//b` fails its whole page. S3 can start a page at any key, which allows stepping over such keys,
//! and over old objects. Apart from partitions, all keys of this sink are at most two segments below the listed folder.
//! They sort after `<folder>/0`. Keys that are equal up to their transaction id form a *series*, which sorts by time.

use std::any::Any;

use async_trait::async_trait;
use futures_util::TryStreamExt as _;
use object_store::{
    Error, ObjectMeta, ObjectStore,
    aws::AmazonS3,
    list::{PaginatedListOptions, PaginatedListStore},
    path::{Error as PathError, Path},
};
use ratified_runtime::{TxnId, author::Partition};

use super::names::ObjectKey;

/// After this many keys, the startup check on S3 stops listing everything and skips to each target's newest objects.
pub const MAX_LISTED_OBJECTS: usize = 100_000;
const PAGE_KEYS: usize = 1000;
/// A transaction id starts with a 48-bit timestamp.
const END_OF_TIME: u64 = 1 << 48;

/// Receives keys and sizes, in any order and possibly twice. May return a *floor*: an id below which it needs no keys.
pub(super) type Visit<'a> = &'a mut (dyn FnMut(&str, u64) -> Option<TxnId> + Send);

pub(super) async fn visit_folder(store: &impl ObjectStore, folder: &Path, visit: Visit<'_>) -> Result<(), Error> {
    // Directory buckets (S3 Express) list in no particular order.
    let s3 = (store as &dyn Any).downcast_ref::<AmazonS3>().filter(|s3| !s3.to_string().contains("--x-s3"));
    let mut listed = store.list(Some(folder));
    let mut count = 0;
    loop {
        match (listed.try_next().await, s3) {
            (Ok(None), _) => return Ok(()),
            (Err(Error::InvalidPath { .. }), Some(s3)) => return seek_through(s3, folder, visit).await,
            (Err(error), _) => return Err(error),
            (Ok(_), Some(s3)) if count == MAX_LISTED_OBJECTS => return seek_through(s3, folder, visit).await,
            (Ok(Some(object)), _) => _ = visit(object.location.as_ref(), object.size),
        }
        count_key(&mut count, folder);
    }
}

pub(super) enum Key {
    Object(ObjectMeta),
    Unparsable(String),
}

/// Visits every key below a folder once, until `visit` returns `false`.
pub(super) async fn visit_all(
    store: &dyn ObjectStore,
    s3: Option<&AmazonS3>,
    folder: &Path,
    visit: &mut (dyn FnMut(Key) -> bool + Send),
) -> Result<(), Error> {
    let Some(s3) = s3.filter(|s3| !s3.to_string().contains("--x-s3")) else {
        let mut listed = store.list(Some(folder));
        while listed.try_next().await?.is_some_and(|object| visit(Key::Object(object))) {}
        return Ok(());
    };
    let prefix = if folder.as_ref().is_empty() { String::new() } else { format!("{folder}/") };
    let mut options = PaginatedListOptions::default();
    loop {
        let size = options.max_keys.unwrap_or(PAGE_KEYS);
        match s3.list_paginated(Some(&prefix), options.clone()).await {
            Ok(page) => {
                let is_wanted = page.result.objects.into_iter().all(|object| visit(Key::Object(object)));
                if !is_wanted || page.page_token.is_none() {
                    return Ok(());
                }
                let max_keys = Some(size * 8).filter(|size| *size < PAGE_KEYS);
                options = PaginatedListOptions { page_token: page.page_token, max_keys, ..Default::default() };
            }
            Err(Error::InvalidPath { .. }) if size > 1 => options.max_keys = Some(size.div_ceil(8)),
            Err(Error::InvalidPath {
                source: PathError::EmptySegment { path } | PathError::BadSegment { path, .. },
            }) if options.offset.as_ref() != Some(&path) => {
                // One producer's keys are adjacent, so the next is likely to be unparsable too.
                options = PaginatedListOptions { offset: Some(path.clone()), max_keys: Some(1), ..Default::default() };
                visit(Key::Unparsable(path));
            }
            Err(error) => return Err(error),
        }
    }
}

fn count_key(count: &mut usize, folder: &Path) {
    *count += 1;
    if count.is_multiple_of(MAX_LISTED_OBJECTS) {
        tracing::info!(%folder, keys = *count, "still listing objects; raise open_deadline if startup times out");
    }
}

#[async_trait]
pub(super) trait Pages: Sync {
    /// Up to `size` objects after a key, in order, and whether more follow.
    async fn page(&self, prefix: &str, after: &str, size: usize) -> Result<(Vec<ObjectMeta>, bool), Error>;
}

#[async_trait]
impl Pages for AmazonS3 {
    async fn page(&self, prefix: &str, after: &str, size: usize) -> Result<(Vec<ObjectMeta>, bool), Error> {
        let mut options =
            PaginatedListOptions { offset: Some(after.to_owned()), max_keys: Some(size), ..Default::default() };
        loop {
            let page = self.list_paginated(Some(prefix), options.clone()).await?;
            // A stretch of delete markers gives empty pages.
            if !page.result.objects.is_empty() || page.page_token.is_none() {
                return Ok((page.result.objects, page.page_token.is_some()));
            }
            options.page_token = page.page_token;
        }
    }
}

pub(super) async fn seek_through(pages: &dyn Pages, folder: &Path, visit: Visit<'_>) -> Result<(), Error> {
    let prefix = if folder.as_ref().is_empty() { String::new() } else { format!("{folder}/") };
    let mut after = format!("{prefix}0");
    let mut scan = Scan { pages, folder, prefix, visit, floor: None, size: PAGE_KEYS, count: 0 };
    while let Some(next) = scan.step(&after).await? {
        // A page that lies within one series suggests a long one, which is bisected instead of listed.
        after = match series_of(&next).filter(|(series, _)| after.starts_with(series)) {
            Some((series, _)) => {
                scan.newest_first(&series, next).await?;
                key_at(&series, END_OF_TIME)
            }
            None => next,
        };
    }
    Ok(())
}

struct Scan<'a> {
    pages: &'a dyn Pages,
    folder: &'a Path,
    prefix: String,
    visit: Visit<'a>,
    floor: Option<TxnId>,
    /// Shrinks near an unparsable key until that key is alone on its page.
    size: usize,
    count: usize,
}

impl Scan<'_> {
    /// Visits one page and returns the key to continue after, or `None` at the end.
    async fn step(&mut self, after: &str) -> Result<Option<String>, Error> {
        let last = loop {
            match self.pages.page(&self.prefix, after, self.size).await {
                Ok((objects, has_more)) => {
                    for object in &objects {
                        self.floor = (self.visit)(object.location.as_ref(), object.size);
                        count_key(&mut self.count, self.folder);
                    }
                    let Some(last) = objects.last().filter(|_| has_more) else { return Ok(None) };
                    // A folder placeholder has lost its trailing slash.
                    let slash = if last.location.as_ref() <= after { "/" } else { "" };
                    break format!("{}{slash}", last.location);
                }
                Err(Error::InvalidPath { .. }) if self.size > 1 => self.size = self.size.div_ceil(8),
                Err(Error::InvalidPath {
                    source: PathError::EmptySegment { path } | PathError::BadSegment { path, .. },
                }) => break path,
                Err(error) => return Err(error),
            }
        };
        self.size = PAGE_KEYS.min(self.size * 2);
        // Skip a deeper tree at once: `0` is the character after `/`.
        let ends_partition = |at: usize| last.split_at(at).0.rsplit('/').next().is_some_and(Partition::is_path);
        let slashes = last.match_indices('/').filter(|(at, _)| *at >= self.prefix.len());
        let too_deep = slashes.skip(1).find(|(at, _)| !ends_partition(*at));
        let next = too_deep.map_or_else(|| last.clone(), |(at, _)| format!("{}0", last.split_at(at).0));
        if next.as_str() <= after {
            return Err(Error::NotSupported { source: format!("the store listed {last:?} after {after:?}").into() });
        }
        Ok(Some(next))
    }

    /// Bisects the rest of a series by time, newer half first, so that the floor rises early and prunes the older
    /// halves.
    async fn newest_first(&mut self, series: &str, start: String) -> Result<(), Error> {
        let mut ranges = vec![(start, END_OF_TIME)];
        while let Some((after, until)) = ranges.pop() {
            let floor = self.floor.map(|floor| format!("{series}{floor}")).unwrap_or_default();
            let after = after.max(floor);
            let end = key_at(series, until);
            if after >= end {
                continue;
            }
            let Some(next) = self.step(&after).await?.filter(|next| *next < end) else { continue };
            match series_of(&next).map(|(_, time)| time.midpoint(until)).filter(|middle| key_at(series, *middle) > next)
            {
                Some(middle) => ranges.extend([(next, middle), (key_at(series, middle), until)]),
                None => ranges.push((next, until)),
            }
        }
        Ok(())
    }
}

/// A key's series, and the timestamp of its transaction id.
fn series_of(key: &str) -> Option<(String, u64)> {
    let id = ObjectKey::parse(key)?.txn_id().to_string();
    let time = u64::from_str_radix(&id.get(..13)?.replace('-', ""), 16).ok()?;
    Some((key.rsplit_once(&id)?.0.to_owned(), time))
}

/// Sorts after every key of the series that is older than `time`, and before all others. `g` follows all hex digits.
fn key_at(series: &str, time: u64) -> String {
    if time == END_OF_TIME { format!("{series}g") } else { format!("{series}{:08x}-{:04x}", time >> 16, time & 0xffff) }
}
