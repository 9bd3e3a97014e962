//! The options of a directory source, without its record type.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use ratified_runtime::{
    Cause,
    spi::{Notices, OwnFiles},
};

use super::{
    bucket::client::Client,
    finished, index,
    listing::{self, Filter},
    pages::StoredPages,
    position::{self, DirectoryPosition},
    rewrite::OnRewrite,
};
use crate::{bytes::read_options::Tail, error::FileSourceError, records::thread::FileThread};

#[derive(Debug, Clone)]
pub(crate) struct Settings {
    pub(crate) path: PathBuf,
    pub(crate) tail: Tail,
    /// A job that does not follow waits for files to settle only if this is set.
    pub(crate) settle_time: Option<Duration>,
    pub(crate) on_rewrite: OnRewrite,
    pub(crate) sets_aside: bool,
    pub(crate) poll_interval: Option<Duration>,
    /// Set if the path is the URL of a bucket.
    pub(crate) bucket: Option<Arc<Client>>,
    pub(crate) filter: Option<Filter>,
    pub(crate) only: Option<Arc<BTreeSet<String>>>,
    pub(crate) index_dir: Option<PathBuf>,
    pub(crate) pages: Option<Arc<StoredPages>>,
    /// The pages of runs that kept their state in the destination, if this one does not.
    pub(crate) earlier_pages: Option<Arc<StoredPages>>,
    pub(crate) own: OwnFiles,
    pub(crate) notices: Notices,
}

impl Settings {
    pub(crate) fn settle_time(&self) -> Duration {
        self.settle_time.unwrap_or(SETTLE_TIME)
    }

    pub(crate) fn poll_interval(&self) -> Duration {
        self.poll_interval.unwrap_or(POLL_INTERVAL)
    }

    /// Whether a file that has this stamp now needs no visit.
    pub(crate) fn is_unchanged(&self, known: &position::Entry, stamp: u64) -> bool {
        known.stamp == stamp || self.tail.objects.is_some_and(|limit| known.stamp == finished::over_limit(stamp, limit))
    }

    /// The stamp of a file that is set aside after so many lines.
    pub(crate) fn stamp_after(&self, error: &FileSourceError, stamp: u64, lines: u64) -> u64 {
        // `ReadAgain` would repeat the records before the document.
        let may_resume = lines == 0 || self.on_rewrite != OnRewrite::ReadAgain;
        match error {
            FileSourceError::DocumentTooLong { limit, .. } if may_resume => finished::over_limit(stamp, *limit),
            _ => stamp,
        }
    }

    /// Reports that a name of which `lines` were loaded is read from its start, unless the program has asked for that.
    pub(crate) fn report_reread(&self, path: &Path, lines: u64) {
        if self.on_rewrite == OnRewrite::Detect && lines > 0 {
            self.notices.add(format!(
                "{path:?} has other content than was loaded, and is read in full again (to stop instead, set \
                 OnRewrite::Resume)"
            ));
        }
    }

    pub(crate) async fn fetch_pages(&self, position: &DirectoryPosition) -> Result<(), Cause> {
        let Some(newest) = position.finished.previous else { return Ok(()) };
        match (&self.pages, &self.earlier_pages) {
            (Some(pages), _) => pages.fetch(newest).await,
            (None, Some(earlier)) if !self.has_index(position).await => {
                // The missing page is the more useful error.
                earlier.fetch(newest).await.or_else(|error| if error.is_temporary() { Err(error) } else { Ok(()) })
            }
            _ => Ok(()),
        }
    }

    async fn has_index(&self, position: &DirectoryPosition) -> bool {
        let settings = self.clone();
        let latest = position.finished.clone();
        let load = move || index::Index::of(&settings, &listing::Selection::of(&settings)?).load(&latest).map(drop);
        FileThread::default().run(load).await.is_ok()
    }

    /// `reader` is the position of the open reader. Its next seek fetches any other pages again.
    pub(crate) async fn save_pages(&self, reader: Option<&DirectoryPosition>) -> Result<(), Cause> {
        let Some(pages) = &self.pages else { return Ok(()) };
        pages.save(reader.and_then(|position| position.finished.previous)).await
    }
}

/// An upload may stall for this long in the middle of a line.
pub(crate) const SETTLE_TIME: Duration = Duration::from_secs(60);

pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(500);
