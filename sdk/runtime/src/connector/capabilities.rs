//! The properties that a connector declares to the runtime. Every default is safe for a connector that only implements
//! the required methods.

use std::{path::PathBuf, sync::Arc, time::Duration};

use ratified_protocol::{ClientName, TxnId};

use super::{CheckpointHint, JobContext, Notices, Place, StateStore, services::Services};
use crate::error::SinkError;

/// The properties of a [sink](super::TwoPhaseSink::capabilities).
///
/// The defaults suit a sink that only appends.
///
/// Three probes guide the job's commands: `has_output`, `has_keyed_output` and `overwrites`. Without them, the job assumes that
/// a reload duplicates rows.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Capabilities {
    /// The sink's locations, as far as they are known without connecting. A job rejects two sinks that share one.
    pub places: Vec<Place>,
    /// Whether each transaction must be visible before the next begins, as with updates and deletes. A job then behaves
    /// as with `max_pending(1)`. Engines and half messages cannot guarantee that order, and reject the sink.
    pub is_ordered: bool,
    /// The default checkpoint limits of a job built with `Job::named`.
    pub checkpoint_hint: CheckpointHint,
    /// Where the output goes, as operators name it: "table public.orders in db.internal/shop". It must not contain
    /// credentials. A job reports a change between runs. If this is empty, it uses `places`.
    pub destinations: Vec<String>,
    /// Whether the writer holds a transaction of the destination from its first write on. A job then collects records
    /// before it writes them, and commits instead of waiting for input while that transaction is open.
    pub holds_transaction: bool,
    /// The tables, topics or other outputs, without the address of their system: "public.orders". Two deployments of one
    /// name that share none of these are different jobs.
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

    /// Adds a target.
    #[must_use]
    pub fn target(mut self, name: impl Into<String>) -> Self {
        self.targets.push(name.into());
        self
    }

    /// Adds a local directory.
    #[must_use]
    pub fn local_dir(mut self, dir: impl Into<PathBuf>) -> Self {
        self.local_dirs.push(dir.into());
        self
    }

    /// Sets `threads_per_client`.
    #[must_use]
    pub const fn threads_per_client(mut self, count: usize) -> Self {
        self.threads_per_client = count;
        self
    }

    /// Offers a store beside the output, for the large state of a job that
    /// [keeps its state there](crate::job::JobBuilder::state_in_destination). `create` must not connect.
    #[must_use]
    pub fn state_store<S: StateStore>(mut self, create: impl Fn() -> S + Send + Sync + 'static) -> Self {
        self.services.state_store = Some(Arc::new(move || Arc::new(create())));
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

    /// Adds a [start check](Self::start_check) that is skipped if the sink commits directly.
    #[must_use]
    pub fn staging_check<F>(mut self, check: impl Fn(ClientName) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<(), SinkError>> + Send + 'static,
    {
        self.services.staging_checks.push(Arc::new(move |client| Box::pin(check(client))));
        self
    }

    /// Adds a [start check](Self::start_check) of the record type. It gets a few records that the new copy has made from
    /// committed input, and must fail only if no record of their type fits.
    #[doc(hidden)]
    #[must_use]
    pub fn record_check<R, F>(mut self, check: impl Fn(ClientName, Vec<R>) -> F + Send + Sync + 'static) -> Self
    where
        R: Send + 'static,
        F: Future<Output = Result<(), SinkError>> + Send + 'static,
    {
        self.services.record_check =
            Some(Arc::new(move |client, records| Some(Box::pin(check(client, records.downcast()?)))));
        self
    }

    /// Tells whether the target has records that a run from the start could duplicate. A job that
    /// [keeps its state there](crate::job::JobBuilder::state_in_destination) and finds no state then does not start. The
    /// remedy for lost output depends on it too.
    #[must_use]
    pub fn has_output<F>(mut self, probe: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<bool, SinkError>> + Send + 'static,
    {
        self.services.output_probes.push(Arc::new(move || Box::pin(probe())));
        self
    }

    /// Tells whether a job without a position must not start, wherever it keeps its state. A table's sink returns `true` if
    /// the table has rows that a replay would change.
    ///
    /// Without this probe, a [`DirectSink`](crate::direct::DirectSink) uses [`has_output`](Self::has_output). Without both, it
    /// always needs a position.
    #[must_use]
    pub fn needs_position<F>(mut self, probe: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<bool, SinkError>> + Send + 'static,
    {
        self.services.position_probes.push(Arc::new(move || Box::pin(probe())));
        self
    }

    /// Like [`has_output`](Self::has_output), for the records of an [ordered](Self::is_ordered) sink that a run from the
    /// start would not duplicate. Without this probe, such a sink is assumed to have some.
    #[must_use]
    pub fn has_keyed_output<F>(mut self, probe: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<bool, SinkError>> + Send + 'static,
    {
        self.services.keyed_probes.push(Arc::new(move || Box::pin(probe())));
        self
    }

    /// Tells whether a record can replace an earlier one, as in a compacted topic. `redrive` then needs `--overwrite`. It also needs
    /// that for an [ordered](Self::is_ordered) or [transactional](Self::holds_transaction) sink without this probe.
    #[must_use]
    pub fn overwrites<F>(mut self, probe: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<bool, SinkError>> + Send + 'static,
    {
        self.services.overwrite_probes.push(Arc::new(move || Box::pin(probe())));
        self.services.lacks_overwrite_probe = false;
        self
    }

    /// Looks up the id of the database or cluster, which is the same under all its addresses. With the
    /// [`targets`](Self::targets), it shows that two copies of a job have one destination.
    #[must_use]
    pub fn system_id<F>(mut self, lookup: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Option<String>, SinkError>> + Send + 'static,
    {
        self.services.system_ids = Some(vec![Arc::new(move || Box::pin(lookup()))]);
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

    /// Reports whether the sink writes a string in a `serde_json::Value` as the text of a document, as for Avro's `Json`.
    #[doc(hidden)]
    #[must_use]
    pub fn takes_json_text<F>(mut self, probe: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<bool, SinkError>> + Send + 'static,
    {
        self.services.json_text_probes.push(Arc::new(move || Box::pin(probe())));
        self
    }

    /// Lists the columns that store text. A CSV source of dynamic rows then keeps `1.10` in such a column from becoming 1.1.
    #[must_use]
    pub fn text_columns<F>(mut self, lookup: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Vec<String>, SinkError>> + Send + 'static,
    {
        self.services.text_columns.push(Arc::new(move || Box::pin(lookup())));
        self
    }

    /// Declares that writing a record again duplicates nothing, as with an upsert. A directory source then reads a file that
    /// is delivered again, instead of stopping.
    #[must_use]
    pub const fn idempotent(mut self, is_idempotent: bool) -> Self {
        self.services.is_idempotent = is_idempotent;
        self
    }

    /// Adds a read of a client's records that may take long, and that speeds up the committer's calls. It precedes `open` and
    /// every command. It has no deadline, so it must log its progress, and fail once it makes none.
    #[doc(hidden)]
    #[must_use]
    pub fn catch_up<F>(mut self, read: impl Fn(ClientName) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<(), SinkError>> + Send + 'static,
    {
        self.services.catch_ups.push(Arc::new(move |client| Box::pin(read(client))));
        self
    }

    /// Copies settings that the sink stores under a job's name. The command `accept` calls this with the old and the new name
    /// of a renamed job, before it moves the position. It calls it again if it is repeated after a crash.
    #[must_use]
    pub fn on_rename<F>(mut self, copy: impl Fn(ClientName, ClientName) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<(), SinkError>> + Send + 'static,
    {
        self.services.on_rename.push(Arc::new(move |from, to| Box::pin(copy(from, to))));
        self
    }

    /// Reads the keys and values of the [claims](crate::ClaimStore) that another kind of sink keeps for a client in the same
    /// database, in one snapshot. A job without a disk that last ran with that sink then stops, instead of starting over. It
    /// continues with `accept` or a [`previous_sink`](crate::job::JobBuilder::previous_sink).
    #[must_use]
    pub fn other_records<F>(mut self, read: impl Fn(ClientName) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Vec<(String, Vec<u8>)>, SinkError>> + Send + 'static,
    {
        self.services.other_records.push(Arc::new(move |client| Box::pin(read(client))));
        self
    }

    /// Passes the job to the sink before any I/O, also inside a wrapper or a `Composite`. `Job::named` and `JobSink::named` call
    /// this once, for the output first and the dead-letter sink last. Other APIs do not call it.
    #[must_use]
    pub fn on_job(mut self, join: impl Fn(&mut JobContext) + Send + Sync + 'static) -> Self {
        self.services.on_job.push(Arc::new(join));
        self
    }

    /// Looks up the clients that made these commits, and omits the commits that the destination no longer lists. `redrive` then
    /// holds back the dead letters that other jobs have written to a shared table.
    #[must_use]
    pub fn commit_owners<F>(mut self, lookup: impl Fn(Vec<TxnId>) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Vec<(TxnId, ClientName)>, SinkError>> + Send + 'static,
    {
        self.services.commit_owners.push(Arc::new(move |commits| Box::pin(lookup(commits))));
        self
    }

    /// Gives a [`DirectSink`](crate::direct::DirectSink) the [positions](crate::direct::Marker::positions) of each commit. A
    /// checkpoint without output then has a transaction too. The commands `seek`, `accept` and `reset` have none.
    #[must_use]
    pub const fn tracks_position(mut self, tracks: bool) -> Self {
        self.services.tracks_position = tracks;
        self
    }

    /// Includes these warnings of the sink in the job's summary.
    #[must_use]
    pub fn notices(mut self, notices: Notices) -> Self {
        self.services.notices.push(notices);
        self
    }

    /// Describes, for `status`, the behaviour that a client keeps from its earlier runs.
    #[doc(hidden)]
    #[must_use]
    pub fn recorded_choices<F>(mut self, describe: impl Fn(ClientName) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Vec<String>, SinkError>> + Send + 'static,
    {
        self.services.recorded_choices.push(Arc::new(move |client| Box::pin(describe(client))));
        self
    }

    /// The destinations, or else the places.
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

    /// Sets `holds_transaction`.
    #[must_use]
    pub fn holds_transaction(mut self, holds: bool) -> Self {
        self.holds_transaction = holds;
        self
    }

    /// Sets `checkpoint_hint`.
    #[must_use]
    pub fn checkpoint_hint(mut self, hint: CheckpointHint) -> Self {
        self.checkpoint_hint = hint;
        self
    }

    /// The capabilities of two sinks that commit together.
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

/// The properties of a [writer](super::SinkWriter::capabilities). They may depend on the destination's schema.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct WriterCapabilities {
    /// Whether [`undo_write`](super::SinkWriter::undo_write) is implemented.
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

    /// The capabilities of two writers that receive the same batches.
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
    /// Whether [`at_boundary`](super::Source::at_boundary) can be `false`. A job never splits or rereads a checkpoint of
    /// such a source, so a rejection by the sink stops it. Without this flag, the rule applies only once a batch has
    /// ended between boundaries.
    pub has_boundaries: bool,
    /// Whether records hold many rows, and [`split_records`](super::Source::split_records) is implemented. A rejection
    /// then makes one row a dead letter instead of its whole record, and the dead-letter budget counts rows. The source
    /// must also [rewind](Self::can_rewind) and report [record sizes](super::Source::record_size).
    pub splits_records: bool,
    /// Whether a job without a position starts at the end of the input. Such a job cannot duplicate earlier output, so it
    /// starts on a topic that is not empty. This flag is read before the first `seek`.
    pub starts_at_end: bool,
    /// Whether the program names where a job without a position starts, such as a time or another consumer's offsets. Such a
    /// job also starts on a topic that is not empty. This flag is read before the first `seek`.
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

/// Implements the deprecated flag methods of a `sink`, `writer` or `source` from its `capabilities`. Every built-in
/// connector needs this, because wrappers written for 0.2.0 forward those methods.
#[doc(hidden)]
#[macro_export]
macro_rules! deprecated_flags {
    (sink) => {
        $crate::deprecated_flags!($crate::TwoPhaseSink:
            places -> Vec<$crate::Place>, is_ordered -> bool, checkpoint_hint -> $crate::CheckpointHint);
    };
    (writer) => {
        $crate::deprecated_flags!($crate::SinkWriter: can_undo -> bool, reads_earlier_commits -> bool);
    };
    (source) => {
        $crate::deprecated_flags!($crate::job::Source: can_rewind -> bool, commits_start -> bool, has_boundaries -> bool);
    };
    ($owner:path: $($flag:ident -> $type:ty),*) => {
        $(fn $flag(&self) -> $type {
            <Self as $owner>::capabilities(self).$flag
        })*
    };
}
