//! The further capabilities of the built-in sinks.

use std::sync::Arc;

use ratified_protocol::{ClientName, TxnId};

use crate::{
    connector::{Capabilities, JobContext, Notices, StateStore},
    error::SinkError,
};

/// What the built-in sinks declare in their [`Capabilities`], besides what any sink may.
pub trait CapabilitiesExt: Sized {
    /// Adds a target.
    #[must_use]
    fn target(self, name: impl Into<String>) -> Self;

    /// Sets `threads_per_client`.
    #[must_use]
    fn threads_per_client(self, count: usize) -> Self;

    /// Offers a store beside the output, for the large state of a job that
    /// [keeps its state there](crate::job::JobBuilder::state_in_destination). `create` must not connect.
    #[must_use]
    fn state_store<S: StateStore>(self, create: impl Fn() -> S + Send + Sync + 'static) -> Self;

    /// Adds a [start check](Capabilities::start_check) that is skipped if the sink commits directly.
    #[must_use]
    fn staging_check<F>(self, check: impl Fn(ClientName) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<(), SinkError>> + Send + 'static;

    /// Adds a [start check](Capabilities::start_check) of the record type. It gets a few records that the new copy has
    /// made from committed input, and must fail only if no record of their type fits.
    #[must_use]
    fn record_check<R, F>(self, check: impl Fn(ClientName, Vec<R>) -> F + Send + Sync + 'static) -> Self
    where
        R: Send + 'static,
        F: Future<Output = Result<(), SinkError>> + Send + 'static;

    /// Tells whether a job without a position must not start, wherever it keeps its state. A table's sink returns
    /// `true` if the table has rows that a replay would change.
    ///
    /// Without this probe, a [`DirectSink`](crate::direct::DirectSink) uses [`has_output`](Capabilities::has_output).
    /// Without both, it always needs a position.
    #[must_use]
    fn needs_position<F>(self, probe: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<bool, SinkError>> + Send + 'static;

    /// Reports whether the sink's directory has published files.
    #[must_use]
    fn has_files<F>(self, probe: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<bool, SinkError>> + Send + 'static;

    /// Like [`has_output`](Capabilities::has_output), for the records of an [ordered](Capabilities::is_ordered) sink
    /// that a run from the start would not duplicate. Without this probe, such a sink is assumed to have some.
    #[must_use]
    fn has_keyed_output<F>(self, probe: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<bool, SinkError>> + Send + 'static;

    /// Looks up the id of the database or cluster, which is the same under all its addresses. With the
    /// [`targets`](Capabilities::targets), it shows that two copies of a job have one destination.
    #[must_use]
    fn system_id<F>(self, lookup: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Option<String>, SinkError>> + Send + 'static;

    /// Reports whether the sink writes a string in a `serde_json::Value` as the text of a document, as for Avro's
    /// `Json`.
    #[must_use]
    fn takes_json_text<F>(self, probe: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<bool, SinkError>> + Send + 'static;

    /// Lists the columns that store text. A CSV source of dynamic rows then keeps `1.10` in such a column from becoming
    /// 1.1.
    #[must_use]
    fn text_columns<F>(self, lookup: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Vec<String>, SinkError>> + Send + 'static;

    /// Adds a read of a client's records that may take long, and that speeds up the committer's calls. It precedes
    /// `open` and every command. It has no deadline, so it must log its progress, and fail once it makes none.
    #[must_use]
    fn catch_up<F>(self, read: impl Fn(ClientName) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<(), SinkError>> + Send + 'static;

    /// Copies settings that the sink stores under a job's name. The command `accept` calls this with the old and the
    /// new name of a renamed job, before it moves the position. It calls it again if it is repeated after a crash.
    #[must_use]
    fn on_rename<F>(self, copy: impl Fn(ClientName, ClientName) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<(), SinkError>> + Send + 'static;

    /// Reads the keys and values of the [claims](crate::author::ClaimStore) that another kind of sink keeps for a
    /// client in the same database, in one snapshot. A job without a disk that last ran with that sink then stops,
    /// instead of starting over. It continues with `accept` or a
    /// [`previous_sink`](crate::job::JobBuilder::previous_sink).
    #[must_use]
    fn other_records<F>(self, read: impl Fn(ClientName) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Vec<(String, Vec<u8>)>, SinkError>> + Send + 'static;

    /// Passes the job to the sink before any I/O, also inside a wrapper or a `Composite`. `Job::named` and
    /// `JobSink::named` call this once, for the output first and the dead-letter sink last. Other APIs do not call it.
    #[must_use]
    fn on_job(self, join: impl Fn(&mut JobContext) + Send + Sync + 'static) -> Self;

    /// Looks up the clients that made these commits, and omits the commits that the destination no longer lists.
    /// `redrive` then holds back the dead letters that other jobs have written to a shared table.
    #[must_use]
    fn commit_owners<F>(self, lookup: impl Fn(Vec<TxnId>) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Vec<(TxnId, ClientName)>, SinkError>> + Send + 'static;

    /// Gives a [`DirectSink`](crate::direct::DirectSink) the [positions](crate::direct::Marker::positions) of each
    /// commit. A checkpoint without output then has a transaction too. The commands `seek`, `accept` and `reset` have
    /// none.
    #[must_use]
    fn tracks_position(self, tracks: bool) -> Self;

    /// Includes these warnings of the sink in the job's summary.
    #[must_use]
    fn notices(self, notices: Notices) -> Self;

    /// Describes, for `status`, the behaviour that a client keeps from its earlier runs.
    #[must_use]
    fn recorded_choices<F>(self, describe: impl Fn(ClientName) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Vec<String>, SinkError>> + Send + 'static;

    /// Sets `holds_transaction`.
    #[must_use]
    fn holds_transaction(self, holds: bool) -> Self;

    /// Declares that a commit costs the destination little more than its records. A
    /// [prompt](crate::CheckpointHint::is_prompt) job without a disk then commits up to 200 times a second. Call this
    /// after [`checkpoint_hint`](Capabilities::checkpoint_hint), which resets it.
    #[must_use]
    fn cheap_commits(self, are_cheap: bool) -> Self;
}

impl CapabilitiesExt for Capabilities {
    fn target(mut self, name: impl Into<String>) -> Self {
        self.targets.push(name.into());
        self
    }

    fn threads_per_client(mut self, count: usize) -> Self {
        self.threads_per_client = count;
        self
    }

    fn state_store<S: StateStore>(mut self, create: impl Fn() -> S + Send + Sync + 'static) -> Self {
        self.services.state_store = Some(Arc::new(move || Arc::new(create())));
        self
    }

    fn staging_check<F>(mut self, check: impl Fn(ClientName) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<(), SinkError>> + Send + 'static,
    {
        self.services.staging_checks.push(Arc::new(move |client| Box::pin(check(client))));
        self
    }

    fn record_check<R, F>(mut self, check: impl Fn(ClientName, Vec<R>) -> F + Send + Sync + 'static) -> Self
    where
        R: Send + 'static,
        F: Future<Output = Result<(), SinkError>> + Send + 'static,
    {
        self.services.record_check =
            Some(Arc::new(move |client, records| Some(Box::pin(check(client, records.downcast()?)))));
        self
    }

    fn needs_position<F>(mut self, probe: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<bool, SinkError>> + Send + 'static,
    {
        self.services.position_probes.push(Arc::new(move || Box::pin(probe())));
        self
    }

    fn has_files<F>(mut self, probe: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<bool, SinkError>> + Send + 'static,
    {
        self.services.file_probes.push(Arc::new(move || Box::pin(probe())));
        self
    }

    fn has_keyed_output<F>(mut self, probe: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<bool, SinkError>> + Send + 'static,
    {
        self.services.keyed_probes.push(Arc::new(move || Box::pin(probe())));
        self
    }

    fn system_id<F>(mut self, lookup: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Option<String>, SinkError>> + Send + 'static,
    {
        self.services.system_ids = Some(vec![Arc::new(move || Box::pin(lookup()))]);
        self
    }

    fn takes_json_text<F>(mut self, probe: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<bool, SinkError>> + Send + 'static,
    {
        self.services.json_text_probes.push(Arc::new(move || Box::pin(probe())));
        self
    }

    fn text_columns<F>(mut self, lookup: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Vec<String>, SinkError>> + Send + 'static,
    {
        self.services.text_columns.push(Arc::new(move || Box::pin(lookup())));
        self
    }

    fn catch_up<F>(mut self, read: impl Fn(ClientName) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<(), SinkError>> + Send + 'static,
    {
        self.services.catch_ups.push(Arc::new(move |client| Box::pin(read(client))));
        self
    }

    fn on_rename<F>(mut self, copy: impl Fn(ClientName, ClientName) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<(), SinkError>> + Send + 'static,
    {
        self.services.on_rename.push(Arc::new(move |from, to| Box::pin(copy(from, to))));
        self
    }

    fn other_records<F>(mut self, read: impl Fn(ClientName) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Vec<(String, Vec<u8>)>, SinkError>> + Send + 'static,
    {
        self.services.other_records.push(Arc::new(move |client| Box::pin(read(client))));
        self
    }

    fn on_job(mut self, join: impl Fn(&mut JobContext) + Send + Sync + 'static) -> Self {
        self.services.on_job.push(Arc::new(join));
        self
    }

    fn commit_owners<F>(mut self, lookup: impl Fn(Vec<TxnId>) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Vec<(TxnId, ClientName)>, SinkError>> + Send + 'static,
    {
        self.services.commit_owners.push(Arc::new(move |commits| Box::pin(lookup(commits))));
        self
    }

    fn tracks_position(mut self, tracks: bool) -> Self {
        self.services.tracks_position = tracks;
        self
    }

    fn notices(mut self, notices: Notices) -> Self {
        self.services.notices.push(notices);
        self
    }

    fn recorded_choices<F>(mut self, describe: impl Fn(ClientName) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Vec<String>, SinkError>> + Send + 'static,
    {
        self.services.recorded_choices.push(Arc::new(move |client| Box::pin(describe(client))));
        self
    }

    fn holds_transaction(mut self, holds: bool) -> Self {
        self.holds_transaction = holds;
        self
    }

    fn cheap_commits(mut self, are_cheap: bool) -> Self {
        self.checkpoint_hint.has_cheap_commits = are_cheap;
        self
    }
}
