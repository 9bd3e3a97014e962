//! One reader's view of a bucket: which objects have changed, and their downloads. Blocks.

use std::{
    borrow::Cow,
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use ratified_runtime::Cause;

use super::{
    client::{Client, Request, failed},
    downloads::{Download, Downloads, Wanted},
    keys::{plain_name, split_url},
};
use crate::{
    bytes::{input::Input, read_options::ReadOptions},
    directory::{
        Result,
        finished::{Diff, Finished},
        found::Found,
        journal::Visit,
        position::State,
        settings::Settings,
    },
    error,
};

const UNAVAILABLE: &str = "the store lists this object, but it cannot be downloaded. Its key may start or end with a \
    slash, or have a control character or a `.` segment; move the object to a plain key with another file name";

/// After a denial, this many other objects are tried before all count as denied.
const MAX_PROBES: usize = 64;

pub(crate) struct Objects {
    client: Arc<Client>,
    /// The URL of the bucket.
    pub(in super::super) root: PathBuf,
    /// The folder that precedes the first wildcard, with a final slash.
    prefix: String,
    downloads: Mutex<Downloads>,
    settings: Settings,
}

impl Objects {
    pub(in super::super) fn new(client: Arc<Client>, folder_url: &Path, settings: Settings) -> Self {
        let url = folder_url.to_string_lossy();
        let (root, folder) = split_url(&url);
        let downloads = Mutex::new(Downloads::new(client.bucket.clone()));
        Self { client, root: root.into(), prefix: format!("{folder}/"), downloads, settings }
    }

    /// The name that the glob and a filter see.
    pub(crate) fn relative<'a>(&self, key: &'a str) -> Cow<'a, str> {
        plain_name(key.strip_prefix(&self.prefix).unwrap_or(key))
    }

    fn downloads(&self) -> MutexGuard<'_, Downloads> {
        self.downloads.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// `None` if that version is gone. An "invalid record" is an object that is unreadable by itself, as when archived.
    fn download(&self, name: &str, etag: Option<&str>) -> Result<Option<Download>> {
        let cause = match self.downloads().get(name, etag) {
            Ok(download) => return Ok(download),
            Err(cause) => cause,
        };
        let url = self.root.join(name);
        let is_denied = cause.as_error().downcast_ref().map(io::Error::kind) == Some(io::ErrorKind::PermissionDenied);
        // An I/O error concerns one file, which can be set aside. An error of the bucket stops the job.
        if cause.is_invalid_record() || (is_denied && self.may_download_another(name)?) {
            return Err(error::failed(&url)(io::Error::other(cause.to_string())));
        }
        let all_denied = || Cause::new(format!("no other object can be read either, so the job stops: {cause}"));
        Err(failed(&url)(if is_denied { all_denied() } else { cause }))
    }

    /// Tries objects from all parts of the listing, since a policy usually denies a whole folder.
    fn may_download_another(&self, denied: &str) -> Result<bool> {
        let listing = self.client.listing(&self.settings, Duration::ZERO)?;
        let others = listing.objects.iter().rev().filter(|object| object.name != denied);
        for object in others.step_by(listing.objects.len().div_ceil(MAX_PROBES).max(1)) {
            let bucket = self.client.bucket.clone();
            let key = object.name.clone();
            let request = Request::send(async move { bucket.may_download(&key).await });
            if request.and_then(Request::wait).map_err(failed(&self.root.join(&object.name)))? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Downloads this version, or else the one that has replaced it.
    pub(in super::super) fn download_or_later(&self, name: &str, etag: Option<&str>) -> Result<Option<Download>> {
        match self.download(name, etag)? {
            None if etag.is_some() => self.download(name, None),
            download => Ok(download),
        }
    }

    /// A removed object needs no entry, because its key stays known. Also returns when to list again.
    pub(in super::super) fn diff(&self, finished: &Finished) -> Result<(Diff, Instant)> {
        let listing = self.client.listing(&self.settings, Duration::ZERO)?;
        let mut diff = Diff::default();
        for object in &listing.objects {
            diff.total_bytes += object.size;
            match finished.last(&object.name).filter(|known| self.settings.is_unchanged(known, object.stamp)) {
                Some(known) if known.state == State::Incomplete => diff.incomplete.push(object.name.clone()),
                Some(_) => {}
                None => diff.changed.push(object.clone()),
            }
        }
        Ok((diff, listing.expires))
    }

    pub(in super::super) fn listed(&self, name: &str) -> Result<Option<Found>> {
        let listing = self.client.listing(&self.settings, Duration::ZERO)?;
        Ok(listing.objects.iter().find(|object| object.name == name).cloned())
    }

    /// `None` if the object was removed. One that stays listed although it cannot be downloaded is a bad file.
    pub(in super::super) fn download_listed(&self, object: &Found) -> Result<Option<Download>> {
        if let Some(download) = self.download_or_later(&object.name, object.etag.as_deref())? {
            return Ok(Some(download));
        }
        self.client.forget_listing();
        if self.listed(&object.name)?.is_none_or(|listed| listed.stamp != object.stamp) {
            return Ok(None);
        }
        // It may have been uploaded again meanwhile.
        match self.download(&object.name, None)? {
            None => Err(error::failed(&self.root.join(&object.name))(io::Error::other(UNAVAILABLE))),
            download => Ok(download),
        }
    }

    pub(in super::super) fn input(&self, name: &str, options: ReadOptions) -> Result<Input> {
        let url = self.root.join(name);
        let download = self.download(name, None)?.ok_or_else(|| error::failed(&url)(io::ErrorKind::NotFound.into()))?;
        Input::open_from(&url, Some(download.file), options)
    }

    /// Downloads ahead for the visits that are to be repeated, and then for the queue, whose first object is last.
    pub(in super::super) fn prefetch<'a>(&self, visits: impl Iterator<Item = &'a Visit>, queue: &'a [Found]) {
        let visits =
            visits.map(|visit| Wanted { name: &visit.start.name, etag: visit.etag.as_deref(), size: visit.size });
        let queue =
            queue.iter().rev().map(|file| Wanted { name: &file.name, etag: file.etag.as_deref(), size: file.size });
        self.downloads().prefetch(visits.chain(queue));
    }

    /// Frees the temporary files while there is nothing to read.
    pub(in super::super) fn drop_downloads(&self) {
        self.downloads().clear();
    }
}
