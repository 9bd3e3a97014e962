//! Finds the objects to read, and opens them. Blocks.

use std::{
    borrow::Cow,
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use ratified_runtime::Cause;

use super::{
    Client,
    client::{Request, failed},
    downloads::{Download, Downloads, Wanted},
    keys::{plain_name, split_url},
};
use crate::{
    FilePosition, FileSourceError,
    bytes::{input::Input, read_options::Tail},
    directory::{
        files::{Files, Survey, first_record},
        finished::{Finished, Found},
        journal::Visit,
        opening::visit_of,
        position::{Current, State, Traits},
        rewrite::Verdict,
        sample::Sample,
        settings::Settings,
    },
    error,
    records::decode::Decoder,
};

const UNAVAILABLE: &str = "the store lists this object, but it cannot be downloaded. Its key may start or end with a \
    slash, or have a control character or a `.` segment; move the object to a plain key with another file name";

/// After a denial, this many other objects are tried before all count as denied.
const MAX_PROBES: usize = 64;

/// One reader's view of a bucket.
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

    fn download(&self, name: &str, etag: Option<&str>) -> Result<Option<Download>, FileSourceError> {
        let downloaded = self.downloads().get(name, etag);
        let Err(cause) = downloaded else { return Ok(downloaded.unwrap_or_default()) };
        let url = self.root.join(name);
        let is_denied = cause.as_error().downcast_ref().map(io::Error::kind) == Some(io::ErrorKind::PermissionDenied);
        if cause.is_invalid_record() || (is_denied && self.may_download_another(name)?) {
            return Err(error::failed(&url)(io::Error::other(cause.to_string())));
        }
        let all =
            is_denied.then(|| Cause::new(format!("no other object can be read either, so the job stops: {cause}")));
        Err(failed(&url)(all.unwrap_or(cause)))
    }

    /// Tries objects from all parts of the listing, since a policy usually denies a whole folder.
    fn may_download_another(&self, denied: &str) -> Result<bool, FileSourceError> {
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

    fn download_or_later(&self, name: &str, etag: Option<&str>) -> Result<Option<Download>, FileSourceError> {
        match self.download(name, etag)? {
            None if etag.is_some() => self.download(name, None),
            download => Ok(download),
        }
    }

    /// A removed object needs no entry, because its key stays known. Also returns when to list again.
    pub(in super::super) fn survey(&self, finished: &Finished) -> Result<(Survey, Instant), FileSourceError> {
        let listing = self.client.listing(&self.settings, Duration::ZERO)?;
        let mut survey = Survey::default();
        for object in &listing.objects {
            survey.total_bytes += object.size;
            match finished.last(&object.name).filter(|known| self.settings.is_unchanged(known, object.stamp)) {
                Some(known) => {
                    survey.incomplete.extend((known.state == State::Incomplete).then(|| object.name.clone()))
                }
                None => survey.changed.push(object.clone()),
            }
        }
        Ok((survey, listing.expires))
    }

    pub(in super::super) fn listed(&self, name: &str) -> Result<Option<Found>, FileSourceError> {
        let listing = self.client.listing(&self.settings, Duration::ZERO)?;
        Ok(listing.objects.iter().find(|object| object.name == name).cloned())
    }

    /// `None` if the object was removed. One that stays listed although it cannot be downloaded is a bad file.
    fn download_listed(&self, object: &Found) -> Result<Option<Download>, FileSourceError> {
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

    pub(in super::super) fn input(&self, name: &str, tail: Tail) -> Result<Input, FileSourceError> {
        let url = self.root.join(name);
        let download = self.download(name, None)?.ok_or_else(|| error::failed(&url)(io::ErrorKind::NotFound.into()))?;
        Input::open_from(&url, Some(download.file), tail)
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
    pub(in super::super) fn rest(&self) {
        self.downloads().clear();
    }

    /// Starts to read a listed object. `None` if it was removed since. If it was replaced, the next listing shows a
    /// change, which the checksums then explain.
    pub(in super::super) fn begin<T: Send + 'static>(
        &self,
        files: &Files<T>,
        listed: &Found,
        finished: &Finished,
    ) -> Result<Option<(Visit, Decoder<T>)>, FileSourceError> {
        let Some(Download { found, .. }) = self.download_listed(listed)? else { return Ok(None) };
        let mut at = FilePosition::default();
        // The job may have read a directory that was synced from this folder. Only files have an inode.
        let relative = self.relative(&listed.name);
        let synced = || finished.last(&relative).filter(|file| file.traits.inode != 0).map(|file| (&*relative, file));
        if let Some((name, old)) = finished.last(&listed.name).map(|old| (listed.name.as_str(), old)).or_else(synced) {
            let mut content = files.content(listed, files.outline(listed, name)?, &old)?;
            if content.starts_as_read {
                // Blank lines may follow the last record.
                content.length = text_length(files, listed, &old.end).unwrap_or(content.length);
            }
            let path = files.path(&listed.name);
            let lines = old.end.lines;
            match files.settings.on_rewrite.classify_object(&old, content) {
                Verdict::Continue => at = old.end,
                Verdict::Ambiguous => return Err(FileSourceError::Redelivered { path, lines }),
                Verdict::Overwritten => return Err(FileSourceError::Replaced { path, lines }),
                Verdict::New | Verdict::Wait => files.settings.report_reread(&path, lines),
            }
        }
        let mut decoder = files.open(&listed.name, false)?;
        let first = first_record(&listed.name, decoder.input());
        let traits = Traits { first, sample: Sample::of(decoder.input()), ..listed.traits };
        if at.offset > 0 {
            decoder.resume(&at)?;
        }
        let start = Current { name: listed.name.clone(), at, length: decoder.input().length(), identity: None, traits };
        files.check_not_copied(listed, &start, finished)?;
        Ok(Some((Visit { stamp: listed.stamp, ..visit_of(&found, start) }, decoder)))
    }

    /// Opens a partly read object at `current`. `None` if its content is gone.
    pub(in super::super) fn find<T: Send + 'static>(
        &self,
        files: &Files<T>,
        current: &Current,
        visit: &mut Visit,
    ) -> Result<Option<Decoder<T>>, FileSourceError> {
        let download = self.download_or_later(&current.name, visit.etag.as_deref())?;
        download.map_or(Ok(None), |download| files.reopen(&download.found, current, visit))
    }
}

fn text_length<T: Send + 'static>(files: &Files<T>, object: &Found, last_record: &FilePosition) -> Option<u64> {
    let mut input = files.input(&object.name, false).ok()?;
    input.seek(last_record).ok().map(|()| input.text_length(last_record))
}
