//! The interface through which a source runs its job, once or once per partition. A partition is a *split*.

use std::{
    path::{Path, PathBuf},
    sync::{Arc, OnceLock, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures_util::future::BoxFuture;
use ratified_protocol::{ClientName, ShortText};

use crate::{
    api::CoordinatorApi,
    connector::Rows,
    connector::{
        Notices, Source,
        erased::{DynSink, DynSource, Position, erase_source},
    },
    job::{
        Command, JobError, SharedPositions, SplitPositions, StopHandle,
        commands::{Operator, Request, erase_shared},
        definition::split::Split,
        driver::witness::Witness,
        run::{positions::JobStore, splits::Splits},
        state,
    },
};

/// A configured job that only lacks its source. See [`JobHooks::run`](super::JobHooks::run).
pub struct Runner<Src> {
    inner: DynRunner,
    erase: fn(Src) -> Box<dyn DynSource>,
}

impl<Src> Clone for Runner<Src> {
    fn clone(&self) -> Self {
        Self { inner: self.inner.clone(), erase: self.erase }
    }
}

impl<Src: Source> Runner<Src> {
    pub(super) fn new(inner: DynRunner) -> Self {
        Self { inner, erase: erase_source }
    }
}

impl<Src> Runner<Src> {
    /// The job's name.
    pub fn name(&self) -> &ClientName {
        &self.inner.splits.job.name
    }

    /// The job's coordinator. All calls fail unless the job [has one](Self::has_coordinator).
    pub fn coordinator(&self) -> &CoordinatorApi {
        let options = &self.inner.splits.job.options;
        // A job that is moving its state into the destination still needs the coordinator that it leaves.
        match options.settings.earlier_authority.as_ref().unwrap_or(&options.authority).coordinator() {
            Some(coordinator) => coordinator,
            None => self.inner.no_coordinator.get_or_init(CoordinatorApi::without_urls),
        }
    }

    /// `false` if the job [keeps its state in the destination](super::JobBuilder::state_in_destination).
    pub fn has_coordinator(&self) -> bool {
        self.inner.splits.job.has_coordinator()
    }

    /// Whether other copies of the job cannot share its coordinator: it runs in this process, or there is none.
    pub fn is_embedded(&self) -> bool {
        self.inner.is_embedded || !self.has_coordinator()
    }

    /// Runs the sinks' [start checks](crate::author::Capabilities::start_check). A source that takes partitions from
    /// other copies calls this first.
    ///
    /// # Errors
    /// A sink cannot be written to.
    pub async fn check_sinks(&self) -> Result<(), JobError> {
        self.inner.check_sinks().await
    }

    /// Like [`destination`](Self::destination), but the same under every address of its
    /// [system](crate::spi::CapabilitiesExt::system_id). `None` if the sink cannot tell.
    ///
    /// # Errors
    /// The sink is unreachable.
    pub async fn destination_id(&self) -> Result<Option<String>, JobError> {
        self.inner.destination_id().await
    }

    /// Like [`destination_id`](Self::destination_id), with an id for each
    /// [target](crate::author::Capabilities::targets). A sink that gains a target keeps the ids that it had.
    ///
    /// # Errors
    /// The sink is unreachable.
    pub async fn target_ids(&self) -> Result<Vec<String>, JobError> {
        self.inner.target_ids().await
    }

    /// Whether the destination is known to have no rows, so that a new job cannot repeat any.
    pub async fn is_destination_empty(&self) -> bool {
        self.inner.is_destination_empty().await
    }

    /// See [`Capabilities::threads_per_client`](crate::spi::CapabilitiesExt::threads_per_client).
    pub fn threads_per_split(&self) -> usize {
        self.inner.splits.job.sinks.capabilities().threads_per_client
    }

    /// The job's state directory, if it has one.
    pub fn state_dir(&self) -> Option<&Path> {
        self.inner.splits.job.state_dir.as_deref()
    }

    /// Makes a job without a disk note its commits, for a source that cannot notice missing input. It uses the first of
    /// these directories that a restore of the output would not take back too.
    pub fn note_commits_in(&self, dirs: impl IntoIterator<Item = PathBuf>) {
        if self.has_coordinator() {
            return;
        }
        let splits = &self.inner.splits;
        let own = splits.job.own_files();
        let Some(dir) =
            dirs.into_iter().reduce(|first, next| if own.would_be_in_output(&first) { next } else { first })
        else {
            return;
        };
        let store = splits.job.settings.config.state_store.clone();
        splits.job.witness.get_or_init(|| Arc::new(Witness::new(dir, state::prefix(self.name().as_str()), store)));
    }

    /// Takes the source's warnings for the job's summary.
    pub fn notices(&self) -> Notices {
        self.inner.splits.notices.clone()
    }

    /// The handle that stops the whole job.
    pub fn stop_handle(&self) -> StopHandle {
        self.inner.splits.stop.clone()
    }

    /// Where the job's output goes; see [`Capabilities::destinations`](crate::author::Capabilities::destinations).
    pub fn destination(&self) -> &str {
        &self.inner.destination
    }

    /// Whether the job's transform has state.
    pub fn is_stateful(&self) -> bool {
        self.inner.is_stateful
    }

    /// Access to the positions of the job's splits. `owner` names this process at the coordinator.
    pub fn positions(&self, owner: ShortText) -> SplitPositions {
        SplitPositions(JobStore::new(self.inner.splits.clone(), owner))
    }

    /// The delay before a source retries its own work after this error, given its earlier `failures` in a row. `None`
    /// if the job must stop instead.
    pub fn retry_delay(&self, error: &JobError, failures: u32) -> Option<Duration> {
        let splits = &self.inner.splits;
        splits.job.settings.retry.delay(failures).filter(|_| error.is_temporary() && splits.has_opened.load(Relaxed))
    }

    /// Reports the job as [ready](crate::job::Readiness) although it may run no split, as a spare member of a group
    /// does.
    pub fn report_ready(&self) {
        self.inner.splits.readiness.set();
    }

    /// Parks the job after an error of a source that runs its own splits. It returns once the source should start
    /// again, or the job is [stopped](Self::stop_handle). [`run`](Self::run) parks by itself.
    ///
    /// # Errors
    /// The same error, if the job does not [park](super::JobBuilder::park_on_error) or is already stopping.
    pub async fn park(&self, error: JobError) -> Result<(), JobError> {
        self.inner.park(error).await
    }

    /// Waits while the job is paused, as it is after the `reset` of a job that parks. It also returns at a stop
    /// request. A source that runs its own splits calls this before it starts.
    pub async fn wait_while_paused(&self) {
        self.inner.splits.wait_while_paused().await;
    }

    /// The command that is carried out instead of a run.
    pub fn command(&self) -> Option<&Command> {
        self.inner.request.as_ref().map(|request| &request.command)
    }

    /// Carries out the [command](Self::command) on all these partitions, in their order and with one preview. Returns
    /// whether it changed something.
    ///
    /// # Errors
    /// The command failed, or there is none.
    pub async fn operate(&self, splits: Vec<(Src, Split)>) -> Result<bool, JobError> {
        self.inner.operate(self.erase_splits(splits), None).await
    }

    /// Like [`operate`](Self::operate), for partitions that store positions for each other.
    ///
    /// # Errors
    /// The command failed, or there is none.
    pub async fn operate_shared(
        &self,
        splits: Vec<(Src, Split)>,
        shared: Arc<dyn SharedPositions<Src::Position>>,
    ) -> Result<bool, JobError>
    where
        Src: Source,
    {
        self.inner.operate(self.erase_splits(splits), Some(erase_shared::<Src>(shared))).await
    }

    fn erase_splits(&self, splits: Vec<(Src, Split)>) -> Vec<(Box<dyn DynSource>, Option<Split>)> {
        splits.into_iter().map(|(source, split)| ((self.erase)(source), Some(split))).collect()
    }

    /// Runs the job under its own name until the input ends or it is stopped.
    ///
    /// # Errors
    /// A permanent error, or fencing.
    pub async fn run(&self, source: Src) -> Result<(), JobError> {
        self.inner.run((self.erase)(source), None).await
    }

    /// Takes over one partition's client, and runs it with its own transform state. Its pending store is in memory.
    ///
    /// # Errors
    /// A permanent error, or fencing. Other splits keep running.
    pub async fn run_split(&self, source: Src, split: Split) -> Result<(), JobError> {
        self.inner.run((self.erase)(source), Some(split)).await
    }
}

#[derive(Clone)]
pub(super) struct DynRunner {
    splits: Arc<Splits>,
    request: Option<Arc<Request>>,
    destination: String,
    is_stateful: bool,
    is_embedded: bool,
    no_coordinator: OnceLock<CoordinatorApi>,
}

impl DynRunner {
    pub(super) fn new(splits: Arc<Splits>, request: Option<Arc<Request>>, is_embedded: bool) -> Self {
        let destination = splits.job.sinks.capabilities().described().join(", ");
        let is_stateful = splits.job.transformation().step.properties.is_stateful;
        Self { splits, request, destination, is_stateful, is_embedded, no_coordinator: OnceLock::new() }
    }

    fn park(&self, error: JobError) -> BoxFuture<'_, Result<(), JobError>> {
        Box::pin(self.splits.park(error))
    }

    fn check_sinks(&self) -> BoxFuture<'_, Result<(), JobError>> {
        Box::pin(async move { Ok(self.splits.job.sink_builder(None).check_start(&self.splits.job.name).await?) })
    }

    fn destination_id(&self) -> BoxFuture<'_, Result<Option<String>, JobError>> {
        Box::pin(async move { Ok(self.splits.job.sink_builder(None).destination_id().await?) })
    }

    fn is_destination_empty(&self) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let builder = self.splits.job.sink_builder(None);
            let has_probe = !builder.sink.capabilities().services.position_probes.is_empty();
            match builder.rows().await {
                Some(rows) => rows == Rows::None,
                // The sink cannot report its rows, so its check for a start without a position stands in.
                None => has_probe && matches!(builder.needs_position().await, Ok(false)),
            }
        })
    }

    fn target_ids(&self) -> BoxFuture<'_, Result<Vec<String>, JobError>> {
        Box::pin(async move { Ok(self.splits.job.sink_builder(None).target_ids().await?) })
    }

    fn operate(
        &self,
        sources: Vec<(Box<dyn DynSource>, Option<Split>)>,
        shared: Option<Arc<dyn SharedPositions<Position>>>,
    ) -> BoxFuture<'_, Result<bool, JobError>> {
        Box::pin(async move {
            let request = self.request.clone().ok_or_else(|| JobError::Command("no command was given".to_owned()))?;
            Operator::operate(self.splits.job.clone(), self.splits.advisor.clone(), request, sources, shared).await
        })
    }

    fn run(&self, source: Box<dyn DynSource>, split: Option<Split>) -> BoxFuture<'_, Result<(), JobError>> {
        Box::pin(async move {
            if self.request.is_some() {
                return self.operate(vec![(source, split)], None).await.map(drop);
            }
            let split_stop = split.as_ref().map(|split| split.stop.clone());
            let mut running = Box::pin(self.splits.run_split(source, split));
            if let Some(split_stop) = split_stop {
                tokio::select! {
                    result = &mut running => return result,
                    () = self.splits.stop.stopped() => split_stop.stop(),
                }
            }
            running.await
        })
    }
}
