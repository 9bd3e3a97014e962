//! The properties that a connector declares to the runtime. Every default is safe for a connector that only implements
//! the required methods.

use std::{path::PathBuf, sync::Arc, time::Duration};

use ratified_protocol::ClientName;

use super::{CheckpointHint, Place, services::Services};
use crate::error::SinkError;

/// The properties of a [sink](super::TwoPhaseSink::capabilities).
///
/// The defaults suit a sink that only appends.
///
/// The probes `has_output` and `overwrites` guide the job's commands. Without them, the job assumes that a reload
/// duplicates rows.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Capabilities {
    /// The sink's locations, as far as they are known without connecting. A job rejects two sinks that share one.
    pub places: Vec<Place>,
    /// Whether each transaction must be visible before the next begins, as with updates and deletes. A job then behaves
    /// as with `max_pending(1)`. Engines and half messages cannot guarantee that order, and reject the sink.
    pub is_ordered: bool,
    /// The default checkpoint limits of a job.
    pub checkpoint_hint: CheckpointHint,
    /// Where the output goes, as operators name it: "table public.orders in db.internal/shop". It must not contain
    /// credentials. A job reports a change between runs. If this is empty, it uses `places`.
    pub destinations: Vec<String>,
    /// Whether the writer holds a transaction of the destination from its first write on. A job then collects records
    /// before it writes them, and commits instead of waiting for input while that transaction is open.
    pub holds_transaction: bool,
    /// The tables, topics or other outputs, without the address of their system: "public.orders". Two deployments of
    /// one name that share none of these are different jobs.
    pub targets: Vec<String>,
    /// The local directories that must survive a restart, besides those in `places`.
    pub local_dirs: Vec<PathBuf>,
    /// The threads that each open client needs, if a driver starts its own.
    pub threads_per_client: usize,
    pub(crate) services: Services,
}

impl Capabilities {
    /// Adds a location.
    #[must_use]
    pub fn place(mut self, place: Place) -> Self {
        self.places.push(place);
        self
    }

    /// Adds a destination.
    #[must_use]
    pub fn destination(mut self, description: impl Into<String>) -> Self {
        self.destinations.push(description.into());
        self
    }

    /// Adds a local directory.
    #[must_use]
    pub fn local_dir(mut self, dir: impl Into<PathBuf>) -> Self {
        self.local_dirs.push(dir.into());
        self
    }

    /// Adds a check of the configuration and the permissions. A new copy of a job runs it before it replaces a running
    /// one, so the check must not disturb that copy. [`SinkError::Retry`] is retried until the deadline of `open`.
    #[must_use]
    pub fn start_check<F>(mut self, check: impl Fn(ClientName) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<(), SinkError>> + Send + 'static,
    {
        self.services.start_checks.push(Arc::new(move |client| Box::pin(check(client))));
        self
    }

    /// Tells whether the target has records that a run from the start could duplicate. A job that
    /// [keeps its state there](crate::job::JobBuilder::state_in_destination) and finds no state then does not start.
    /// The remedy for lost output depends on it too.
    #[must_use]
    pub fn has_output<F>(mut self, probe: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<bool, SinkError>> + Send + 'static,
    {
        self.services.output_probes.push(Arc::new(move || Box::pin(probe())));
        self
    }

    /// Tells whether a record can replace an earlier one, as in a compacted topic. `redrive` then needs `--overwrite`.
    /// It also needs that for an [ordered](Self::is_ordered) or [transactional](Self::holds_transaction) sink without
    /// this probe.
    #[must_use]
    pub fn overwrites<F>(mut self, probe: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<bool, SinkError>> + Send + 'static,
    {
        self.services.overwrite_probes.push(Arc::new(move || Box::pin(probe())));
        self.services.lacks_overwrite_probe = false;
        self
    }

    /// Shows one of the sink's records as the content of a dead letter, for example with
    /// [`json_content`](crate::author::json_content). A job needs this if the sink rejects an output of a
    /// [stateful](crate::job::Pipeline::stateful) transform. Without it, that letter holds the input instead.
    #[must_use]
    pub fn record_content<R: 'static>(mut self, show: impl Fn(&R) -> Option<Vec<u8>> + Send + Sync + 'static) -> Self {
        self.services.contents.push(Arc::new(move |record| show(record.downcast_ref()?)));
        self
    }

    /// Declares that writing a record again duplicates nothing, as with an upsert. A directory source then reads a file
    /// that is delivered again, instead of stopping.
    #[must_use]
    pub const fn idempotent(mut self, is_idempotent: bool) -> Self {
        self.services.is_idempotent = is_idempotent;
        self
    }

    pub(crate) fn described(&self) -> Vec<String> {
        let places = || self.places.iter().map(ToString::to_string).collect();
        if self.destinations.is_empty() { places() } else { self.destinations.clone() }
    }

    /// Sets `is_ordered`.
    #[must_use]
    pub fn ordered(mut self, is_ordered: bool) -> Self {
        self.is_ordered = is_ordered;
        self
    }

    /// Sets `checkpoint_hint`.
    #[must_use]
    pub fn checkpoint_hint(mut self, hint: CheckpointHint) -> Self {
        self.checkpoint_hint = hint;
        self
    }

    pub(crate) fn merge(mut self, mut other: Self) -> Self {
        self.complete_probes();
        other.complete_probes();
        let destinations = [self.described(), other.described()].concat();
        self.places.extend(other.places);
        Self {
            targets: [self.targets, other.targets].concat(),
            local_dirs: [self.local_dirs, other.local_dirs].concat(),
            threads_per_client: self.threads_per_client + other.threads_per_client,
            services: self.services.merge(other.services),
            destinations,
            places: self.places,
            is_ordered: self.is_ordered || other.is_ordered,
            holds_transaction: self.holds_transaction || other.holds_transaction,
            checkpoint_hint: self.checkpoint_hint.merge(other.checkpoint_hint),
        }
    }

    /// Records the assumptions about this sink, before a merge mixes its properties with another's.
    pub(crate) fn complete_probes(&mut self) {
        self.services.complete_probes(self.is_ordered, self.holds_transaction);
    }
}

/// The properties of a [writer](super::WriterHooks::capabilities). They may depend on the destination's schema.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct WriterCapabilities {
    /// Whether [`undo_write`](super::WriterRecordHooks::undo_write) is implemented.
    pub can_undo: bool,
    /// Whether records are validated against earlier commits, as by a foreign key. A job then waits for those commits
    /// before `begin`. Unlike an [ordered](Capabilities::is_ordered) sink, this one is still accepted by engines.
    pub reads_earlier_commits: bool,
}

impl WriterCapabilities {
    /// Sets `can_undo`.
    #[must_use]
    pub const fn can_undo(mut self, can_undo: bool) -> Self {
        self.can_undo = can_undo;
        self
    }

    /// Sets `reads_earlier_commits`.
    #[must_use]
    pub const fn reads_earlier_commits(mut self, reads: bool) -> Self {
        self.reads_earlier_commits = reads;
        self
    }

    pub(crate) const fn merge(self, other: Self) -> Self {
        Self {
            can_undo: self.can_undo && other.can_undo,
            reads_earlier_commits: self.reads_earlier_commits || other.reads_earlier_commits,
        }
    }
}

/// The properties of a [source](super::Source::capabilities). A job reads them after each start's first `seek`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SourceCapabilities {
    /// Whether the input has an end, as a file does that is not followed. If a signal stops a job before that end, the
    /// job returns an error.
    pub is_bounded: bool,
    /// Whether `seek` can return to the last commit at any time. A job whose transform can be repeated then keeps no
    /// outputs in memory, and reads a checkpoint again if the sink rejects a record.
    pub can_rewind: bool,
    /// Whether the job must commit the position before its first read, because `seek` chose it: the end of a topic, for
    /// example.
    pub commits_start: bool,
    /// Whether [`at_boundary`](super::Source::at_boundary) can be `false`. A job never splits or rereads a checkpoint
    /// of such a source, so a rejection by the sink stops it. Without this flag, the rule applies only once a batch has
    /// ended between boundaries.
    pub has_boundaries: bool,
    /// Whether records hold many rows, and [`split_records`](super::Source::split_records) is implemented. A rejection
    /// then makes one row a dead letter instead of its whole record, and the dead-letter budget counts rows. The source
    /// must also [rewind](Self::can_rewind) and report [record sizes](super::Source::record_size).
    pub splits_records: bool,
    /// Whether a job without a position starts at the end of the input. Such a job cannot duplicate earlier output, so
    /// it starts on a topic that is not empty. This flag is read before the first `seek`.
    pub starts_at_end: bool,
    /// Whether the program names where a job without a position starts, such as a time or another consumer's offsets.
    /// Such a job also starts on a topic that is not empty. This flag is read before the first `seek`.
    pub has_explicit_start: bool,
    /// Whether a process gets each record only once, and cannot copy it.
    pub(crate) is_read_once: bool,
    /// The time between a [`read`](super::Source::read) that finds nothing and the next. A stop interrupts that wait.
    /// Default: at most 50 ms.
    pub poll_interval: Option<Duration>,
}

impl SourceCapabilities {
    /// Sets `is_bounded`.
    #[must_use]
    pub const fn bounded(mut self, is_bounded: bool) -> Self {
        self.is_bounded = is_bounded;
        self
    }

    /// Sets `can_rewind`.
    #[must_use]
    pub const fn can_rewind(mut self, can_rewind: bool) -> Self {
        self.can_rewind = can_rewind;
        self
    }

    /// Sets `commits_start`.
    #[must_use]
    pub const fn commits_start(mut self, commits_start: bool) -> Self {
        self.commits_start = commits_start;
        self
    }

    /// Sets `starts_at_end`.
    #[must_use]
    pub const fn starts_at_end(mut self, starts_at_end: bool) -> Self {
        self.starts_at_end = starts_at_end;
        self
    }

    /// Sets `has_explicit_start`.
    #[must_use]
    pub const fn has_explicit_start(mut self, has_explicit_start: bool) -> Self {
        self.has_explicit_start = has_explicit_start;
        self
    }

    pub(crate) const fn states_its_start(self) -> bool {
        self.starts_at_end || self.has_explicit_start
    }

    /// Sets `has_boundaries`.
    #[must_use]
    pub const fn has_boundaries(mut self, has_boundaries: bool) -> Self {
        self.has_boundaries = has_boundaries;
        self
    }

    /// Sets `poll_interval`.
    #[must_use]
    pub const fn poll_interval(mut self, interval: Duration) -> Self {
        self.poll_interval = Some(interval);
        self
    }

    /// Sets `splits_records`.
    #[must_use]
    pub const fn splits_records(mut self, splits_records: bool) -> Self {
        self.splits_records = splits_records;
        self
    }
}
