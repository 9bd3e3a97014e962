//! The options of a directory source, without its record type. The *index* lists the finished files that do not fit in
//! the position. Its immutable *pages* are in `index_dir`, or in the job's state store (`pages`).

use std::{
    collections::BTreeSet,
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use ratified_runtime::spi::{IndexStorage, JobInfo, Notices};

use super::{
    bucket::client::Client,
    found::{lacks_encoding, over_limit},
    pages::StoredPages,
    position,
    rewrite::OnRewrite,
};
use crate::{bytes::read_options::ReadOptions, error::FileSourceError};

#[derive(Debug, Clone, Default)]
pub(crate) struct Settings {
    pub(crate) path: PathBuf,
    pub(crate) options: ReadOptions,
    /// A job that does not follow waits for files to settle only if this is set.
    pub(crate) settle_time: Option<Duration>,
    pub(crate) on_rewrite: OnRewrite,
    pub(crate) sets_aside: bool,
    pub(crate) poll_interval: Option<Duration>,
    /// Set if the path is the URL of a bucket.
    pub(crate) bucket: Option<Arc<Client>>,
    pub(crate) filter: Option<Filter>,
    pub(crate) only: Option<Arc<BTreeSet<String>>>, // The exact names to read, in place of a listing.
    pub(crate) index_dir: Option<PathBuf>,
    pub(crate) pages: Option<Arc<StoredPages>>,
    /// The pages of runs that kept their state in the destination, if this one does not.
    pub(crate) earlier_pages: Option<Arc<StoredPages>>,
    pub(crate) own: JobInfo,
    pub(crate) notices: Notices,
}

impl Settings {
    pub(crate) fn settle_time(&self) -> Duration {
        self.settle_time.unwrap_or(SETTLE_TIME)
    }

    /// A bucket has no directory beside it for the index.
    pub(super) fn lacks_index_dir(&self) -> bool {
        self.bucket.is_some() && self.index_dir.is_none()
    }

    /// Set if the index may have to be in the job's state store. `own.index` is set for a job that keeps its state in
    /// the destination. Any other job has `own.earlier_index`, which applies to a bucket without an index directory.
    pub(crate) fn index_storage(&self) -> Option<&IndexStorage> {
        match &self.own.index {
            None if self.lacks_index_dir() => self.own.earlier_index.as_ref(),
            index => index.as_ref(),
        }
    }

    /// Whether a file that has this stamp now needs no visit. `stamp_after` explains the two altered stamps.
    pub(crate) fn is_unchanged(&self, known: &position::Entry, stamp: u64) -> bool {
        known.stamp == stamp
            || self.options.json_limit.is_some_and(|limit| known.stamp == over_limit(stamp, limit))
            || (self.options.encoding.is_none() && known.stamp == lacks_encoding(stamp))
    }

    /// The stamp of a file that is set aside after `lines`. If an option can fix the error, changing it causes a visit.
    pub(crate) fn stamp_after(&self, error: &FileSourceError, stamp: u64, lines: u64) -> u64 {
        // `ReadAgain` would repeat the records before the error.
        let may_resume = lines == 0 || self.on_rewrite != OnRewrite::ReadAgain;
        match error {
            FileSourceError::DocumentTooLong { limit, .. } if may_resume => over_limit(stamp, *limit),
            FileSourceError::Encoding { .. } if may_resume => lacks_encoding(stamp),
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
}

/// An upload may stall for this long in the middle of a line.
const SETTLE_TIME: Duration = Duration::from_secs(60);

#[derive(Clone)]
pub(crate) struct Filter(pub(crate) Arc<dyn Fn(&str) -> bool + Send + Sync>);

impl fmt::Debug for Filter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Filter")
    }
}
