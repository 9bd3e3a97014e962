//! Downloads the present object, and a few that follow it. Blocks.

use std::{sync::Arc, time::SystemTime};

use ratified_runtime::Cause;

use super::{Bucket, client::Request};
use crate::{bytes::scratch::Scratch, directory::found::Found};

/// The limit on downloads ahead of the reader. Each takes a connection and a file descriptor.
const MAX_AHEAD: usize = 32;
/// The temporary directory holds this much besides the present object.
const MAX_AHEAD_BYTES: u64 = 64 << 20;

#[derive(Clone)]
pub(in super::super) struct Download {
    pub(in super::super) found: Found,
    pub(super) file: Arc<Scratch>,
}

/// An object that the reader will visit.
#[derive(Clone, Copy)]
pub(in super::super) struct Wanted<'a> {
    pub(in super::super) name: &'a str,
    pub(in super::super) etag: Option<&'a str>,
    pub(in super::super) size: u64,
}

struct Pending {
    name: String,
    etag: Option<String>,
    request: Request<Option<Download>>,
}

impl Pending {
    fn is(&self, name: &str, etag: Option<&str>) -> bool {
        self.name == name && self.etag.as_deref() == etag
    }
}

pub(super) struct Downloads {
    bucket: Arc<dyn Bucket>,
    ahead: Vec<Pending>,
    present: Option<Download>,
}

impl Downloads {
    pub(super) const fn new(bucket: Arc<dyn Bucket>) -> Self {
        Self { bucket, ahead: Vec::new(), present: None }
    }

    /// Without an ETag, any version will do. `None` if that object is gone.
    pub(super) fn get(&mut self, name: &str, etag: Option<&str>) -> Result<Option<Download>, Cause> {
        if !self.is_present(name, etag) {
            self.present = None;
            let pending = self.ahead.extract_if(.., |pending| pending.is(name, etag)).next();
            self.present = pending.map_or_else(|| self.start(name, etag), Ok)?.request.wait()?;
        }
        Ok(self.present.clone())
    }

    /// Starts the downloads of the next objects, and ends all others. The first is the one that is about to be read.
    pub(super) fn prefetch<'a>(&mut self, mut upcoming: impl Iterator<Item = Wanted<'a>>) {
        let first = upcoming.next();
        let mut bytes = 0;
        let fits = |wanted: &Wanted<'_>| {
            bytes += wanted.size;
            bytes <= MAX_AHEAD_BYTES
        };
        let wanted: Vec<_> = first.into_iter().chain(upcoming.take(MAX_AHEAD).take_while(fits)).collect();
        self.ahead.retain(|pending| wanted.iter().any(|next| pending.is(next.name, next.etag)));
        for Wanted { name, etag, .. } in wanted {
            if !self.is_present(name, etag) && !self.ahead.iter().any(|pending| pending.is(name, etag)) {
                // `get` reports an error.
                self.ahead.extend(self.start(name, etag).ok());
            }
        }
    }

    pub(super) fn clear(&mut self) {
        self.ahead = Vec::new();
        self.present = None;
    }

    fn is_present(&self, name: &str, etag: Option<&str>) -> bool {
        let is_wanted = |found: &Found| found.name == name && (etag.is_none() || found.etag.as_deref() == etag);
        self.present.as_ref().is_some_and(|present| is_wanted(&present.found))
    }

    fn start(&self, name: &str, etag: Option<&str>) -> Result<Pending, Cause> {
        let unwritable =
            |error| Cause::new(format!("cannot create a temporary file: {error}; set TMPDIR to a writable directory"));
        let file = Scratch::new().map_err(unwritable)?;
        let bucket = self.bucket.clone();
        let own_name = name.to_owned();
        let own_etag = etag.map(str::to_owned);
        let request = Request::send(async move {
            let Some(mut object) = bucket.download(&own_name, own_etag.as_deref(), &file.file).await? else {
                return Ok(None);
            };
            // An old modification time keeps the reader from verifying the file again, as it does after a recent write.
            file.file.set_modified(SystemTime::UNIX_EPOCH).map_err(unwritable)?;
            object.etag = own_etag.or(object.etag);
            Ok(Some(Download { found: Found::of_object(own_name, &object), file: Arc::new(file) }))
        })?;
        Ok(Pending { name: name.to_owned(), etag: etag.map(str::to_owned), request })
    }
}
