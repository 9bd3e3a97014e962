//! What a sink offers to a job besides transactions. It travels in the [capabilities](super::Capabilities), which every
//! wrapper forwards. Each list has the callbacks of all sinks that commit together. A *probe* answers a yes-or-no
//! question about the destination. The setters in `capabilities.rs` and `hooks/capabilities.rs` document each field.

use std::{any::Any, collections::BTreeMap, fmt, sync::Arc};

use futures_util::future::BoxFuture;
use ratified_protocol::{ClientName, TxnId};

use super::{JobContext, Notices, StateStore, erased::Batch};
use crate::error::SinkError;

type ClientCall = Arc<dyn Fn(ClientName) -> BoxFuture<'static, Result<(), SinkError>> + Send + Sync>;
type Rename = Arc<dyn Fn(ClientName, ClientName) -> BoxFuture<'static, Result<(), SinkError>> + Send + Sync>;
type Probe = Arc<dyn Fn() -> BoxFuture<'static, Result<bool, SinkError>> + Send + Sync>;
type Describe<T = String> = Arc<dyn Fn(ClientName) -> BoxFuture<'static, Result<Vec<T>, SinkError>> + Send + Sync>;
type Names = Arc<dyn Fn() -> BoxFuture<'static, Result<Vec<String>, SinkError>> + Send + Sync>;
type SystemId = Arc<dyn Fn() -> BoxFuture<'static, Result<Option<String>, SinkError>> + Send + Sync>;
/// Returns `None` for records of another type, which a wrapper has yet to convert.
type RecordCheck = Arc<dyn Fn(ClientName, Batch) -> Option<BoxFuture<'static, Result<(), SinkError>>> + Send + Sync>;
type OnJob = Arc<dyn Fn(&mut JobContext) + Send + Sync>;
type Owners = Arc<dyn Fn(Vec<TxnId>) -> BoxFuture<'static, Result<Vec<(TxnId, ClientName)>, SinkError>> + Send + Sync>;
type Content = Arc<dyn Fn(&dyn Any) -> Option<Vec<u8>> + Send + Sync>;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Rows {
    None,
    /// A replay overwrites them.
    Keyed,
    /// A replay would duplicate any that it has.
    #[default]
    Appended,
}

#[derive(Clone, Default)]
pub(crate) struct Services {
    pub(crate) state_store: Option<Arc<dyn Fn() -> Arc<dyn StateStore> + Send + Sync>>,
    pub(crate) start_checks: Vec<ClientCall>,
    /// The start checks that apply unless the sink commits directly.
    pub(crate) staging_checks: Vec<ClientCall>,
    /// `None` in a composite sink, whose members have their own record types.
    pub(crate) record_check: Option<RecordCheck>,
    /// Reads that may outlast the deadline of `open`.
    pub(crate) catch_ups: Vec<ClientCall>,
    /// Called once a client has been reset and closed.
    pub(crate) after_reset: Vec<ClientCall>,
    pub(crate) tracks_position: bool,
    pub(crate) on_rename: Vec<Rename>,
    pub(super) on_job: Vec<OnJob>,
    pub(super) commit_owners: Vec<Owners>,
    pub(crate) notices: Vec<Notices>,
    pub(super) other_records: Vec<Describe<(String, Vec<u8>)>>,
    pub(super) output_probes: Vec<Probe>,
    /// Like the output probes, for a directory. Jobs share directories, so its files do not hinder a first start.
    pub(super) file_probes: Vec<Probe>,
    pub(super) contents: Vec<Content>,
    /// A member of a composite sink has no output probe.
    lacks_output_probe: bool,
    pub(super) keyed_probes: Vec<Probe>,
    pub(crate) position_probes: Vec<Probe>,
    pub(super) overwrite_probes: Vec<Probe>,
    /// The sink, or one of its members, is able to replace rows and has not declared whether it does.
    pub(crate) lacks_overwrite_probe: bool,
    pub(super) json_text_probes: Vec<Probe>,
    pub(super) text_columns: Vec<Names>,
    pub(super) is_idempotent: bool,
    pub(super) recorded_choices: Vec<Describe>,
    /// `None` if the sink, or one of several, cannot identify its system.
    pub(crate) system_ids: Option<Vec<SystemId>>,
}

impl Services {
    pub(super) fn merge(self, other: Self) -> Self {
        Self {
            lacks_output_probe: !(self.can_probe_output() && other.can_probe_output()),
            file_probes: [self.file_probes, other.file_probes].concat(),
            contents: [self.contents, other.contents].concat(),
            keyed_probes: [self.keyed_probes, other.keyed_probes].concat(),
            position_probes: [self.position_probes, other.position_probes].concat(),
            overwrite_probes: [self.overwrite_probes, other.overwrite_probes].concat(),
            lacks_overwrite_probe: self.lacks_overwrite_probe || other.lacks_overwrite_probe,
            json_text_probes: [self.json_text_probes, other.json_text_probes].concat(),
            text_columns: [self.text_columns, other.text_columns].concat(),
            is_idempotent: self.is_idempotent && other.is_idempotent,
            recorded_choices: [self.recorded_choices, other.recorded_choices].concat(),
            state_store: self.state_store.or(other.state_store),
            start_checks: [self.start_checks, other.start_checks].concat(),
            staging_checks: [self.staging_checks, other.staging_checks].concat(),
            record_check: None,
            tracks_position: self.tracks_position || other.tracks_position,
            catch_ups: [self.catch_ups, other.catch_ups].concat(),
            on_rename: [self.on_rename, other.on_rename].concat(),
            other_records: [self.other_records, other.other_records].concat(),
            on_job: [self.on_job, other.on_job].concat(),
            commit_owners: [self.commit_owners, other.commit_owners].concat(),
            notices: [self.notices, other.notices].concat(),
            after_reset: [self.after_reset, other.after_reset].concat(),
            output_probes: [self.output_probes, other.output_probes].concat(),
            system_ids: self.system_ids.zip(other.system_ids).map(|(first, second)| [first, second].concat()),
        }
    }

    pub(crate) fn join_job(&self, name: &ClientName) {
        let mut job = JobContext::new(name.clone());
        for join in &self.on_job {
            join(&mut job);
        }
    }

    /// Whether jobs can share this sink for their dead letters, and `redrive` must tell them apart.
    pub(crate) fn tells_jobs_apart(&self) -> bool {
        !self.commit_owners.is_empty()
    }

    pub(crate) async fn commit_owners(&self, commits: &[TxnId]) -> Result<BTreeMap<TxnId, ClientName>, SinkError> {
        let mut owners = BTreeMap::new();
        for lookup in &self.commit_owners {
            owners.extend(lookup(commits.to_vec()).await?);
        }
        Ok(owners)
    }

    /// For a sink that stages its output even if the job commits directly.
    pub(crate) fn always_stage(&mut self) {
        self.start_checks.append(&mut self.staging_checks);
    }

    pub(crate) async fn check_start(&self, client: &ClientName, is_direct: bool) -> Result<(), SinkError> {
        for check in self.start_checks.iter().chain(self.staging_checks.iter().filter(|_| !is_direct)) {
            check(client.clone()).await?;
        }
        Ok(())
    }

    /// Runs the sinks' slow reads ahead. An error is only logged, because the calls that follow meet it again.
    pub(crate) async fn catch_up(&self, client: &ClientName) {
        for read in &self.catch_ups {
            if let Err(error) = read(client.clone()).await {
                tracing::debug!(%client, %error, "cannot read the sink's records ahead");
            }
        }
    }

    /// Adds what is assumed about a sink without probes.
    pub(super) fn complete_probes(&mut self, is_ordered: bool, holds_transaction: bool) {
        if is_ordered && self.keyed_probes.is_empty() {
            self.keyed_probes.push(Arc::new(|| Box::pin(async { Ok(true) })));
        }
        // Any other sink may publish its transactions out of order, so it can only append.
        if (is_ordered || holds_transaction) && self.overwrite_probes.is_empty() {
            self.lacks_overwrite_probe = true;
        }
    }

    /// For a sink that does not say when it needs a position: it does if it has output, or cannot tell.
    pub(super) fn need_position_for_output(&mut self) {
        if self.position_probes.is_empty() {
            self.position_probes.clone_from(&self.output_probes);
        }
        if self.position_probes.is_empty() {
            self.position_probes.push(Arc::new(|| Box::pin(async { Ok(true) })));
        }
    }

    /// Takes the probes of the main sink, so that they do not describe the dead-letter sink that was merged with it.
    pub(crate) fn take_probes(&mut self, output: &Self) {
        self.output_probes.clone_from(&output.output_probes);
        self.file_probes.clone_from(&output.file_probes);
        self.other_records.clone_from(&output.other_records);
        self.contents.clone_from(&output.contents);
        self.record_check.clone_from(&output.record_check);
        self.lacks_output_probe = output.lacks_output_probe;
        self.keyed_probes.clone_from(&output.keyed_probes);
        self.position_probes.clone_from(&output.position_probes);
        self.overwrite_probes.clone_from(&output.overwrite_probes);
        self.lacks_overwrite_probe = output.lacks_overwrite_probe;
        self.text_columns.clone_from(&output.text_columns);
        self.is_idempotent = output.is_idempotent;
        self.json_text_probes.clone_from(&output.json_text_probes);
    }

    /// Whether the probes cover every target.
    fn can_probe_output(&self) -> bool {
        let has_probe = !self.output_probes.is_empty() || !self.file_probes.is_empty();
        has_probe && !self.lacks_output_probe
    }

    /// `None` if the probes find no rows, but do not cover every target. A failed probe counts as rows.
    pub(crate) async fn rows(&self) -> Option<Rows> {
        if self.has_output().await.unwrap_or(true) || any(&self.file_probes).await.unwrap_or(true) {
            return Some(Rows::Appended);
        }
        let has_keyed_rows = any(&self.keyed_probes).await.unwrap_or(true);
        if !self.can_probe_output() {
            // A target without a probe may have appended rows.
            return has_keyed_rows.then_some(Rows::Appended);
        }
        Some(if has_keyed_rows { Rows::Keyed } else { Rows::None })
    }

    pub(crate) fn content_of(&self, record: &dyn Any) -> Option<Vec<u8>> {
        self.contents.iter().find_map(|content| content(record))
    }

    pub(crate) async fn has_output(&self) -> Result<bool, SinkError> {
        any(&self.output_probes).await
    }

    pub(crate) async fn needs_position(&self) -> Result<bool, SinkError> {
        any(&self.position_probes).await
    }

    pub(crate) async fn overwrites(&self) -> Result<bool, SinkError> {
        any(&self.overwrite_probes).await
    }

    pub(super) async fn takes_json_text(&self) -> Result<bool, SinkError> {
        any(&self.json_text_probes).await
    }

    pub(super) async fn text_columns(&self) -> Result<Vec<String>, SinkError> {
        let mut names = Vec::new();
        for lookup in &self.text_columns {
            names.extend(lookup().await?);
        }
        Ok(names)
    }

    pub(crate) async fn recorded_choices(&self, client: &ClientName) -> Result<Vec<String>, SinkError> {
        from_all(&self.recorded_choices, client).await
    }

    pub(crate) async fn other_records(&self, client: &ClientName) -> Result<Vec<(String, Vec<u8>)>, SinkError> {
        from_all(&self.other_records, client).await
    }

    pub(crate) async fn identify(&self) -> Result<Option<Vec<String>>, SinkError> {
        let Some(lookups) = &self.system_ids else { return Ok(None) };
        let mut ids = Vec::new();
        for lookup in lookups {
            ids.push(lookup().await?);
        }
        Ok(ids.into_iter().collect())
    }
}

async fn from_all<T>(calls: &[Describe<T>], client: &ClientName) -> Result<Vec<T>, SinkError> {
    let mut items = Vec::new();
    for call in calls {
        items.extend(call(client.clone()).await?);
    }
    Ok(items)
}

async fn any(probes: &[Probe]) -> Result<bool, SinkError> {
    for probe in probes {
        if probe().await? {
            return Ok(true);
        }
    }
    Ok(false)
}

impl fmt::Debug for Services {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Services").finish_non_exhaustive()
    }
}
