//! A job's definition: its name, source, steps, sinks and settings.

pub(super) mod clients;
pub(super) mod settings;
pub(crate) mod split;

use std::{
    any::Any,
    path::PathBuf,
    sync::{Arc, OnceLock},
};

use ratified_protocol::ClientName;

use self::{clients::redrive_client, settings::Settings, split::Split};
use super::{
    JobError, JobInfo, JobReport, StateStore,
    driver::witness::Witness,
    rejects::{JobSinks, SourceLetters, Transformation},
    state::{self, CommittedState},
    step::DynStep,
};
use crate::{
    boxed::boxed,
    caller_loop::JobSinkBuilder,
    commit::{DynSinkBuilder, Inspection, Inspector, Replicas, RuntimeError},
    connector::{
        IndexStorage, Rows,
        erased::{DynSink as _, Position, PositionDecoder},
    },
    pending::MemoryStore,
};

/// Creates the transform, once per split.
pub(super) type DynSteps = Box<dyn Fn() -> DynStep + Send + Sync>;

/// The functions that depend on the source's record and position types.
#[derive(Clone, Copy)]
pub(super) struct SourceType {
    pub(super) letters: SourceLetters,
    pub(super) decode_position: PositionDecoder,
    /// Converts a report for `Summary::last_attempt`.
    pub(super) typed_report: fn(JobReport<Position>) -> Arc<dyn Any + Send + Sync>,
}

/// What the builder produces. Checks, advice and commands need nothing else of a job.
pub(super) struct Definition {
    pub(super) name: ClientName,
    pub(super) source_type: SourceType,
    pub(super) steps: DynSteps,
    pub(super) sinks: Arc<JobSinks>,
    pub(super) settings: Settings,
    /// The authority, the pending store and the deadlines.
    pub(super) options: JobSinkBuilder<()>,
    pub(super) state_dir: Option<PathBuf>,
    pub(super) durable_dirs: Vec<PathBuf>,
    /// Notes commits outside the destination, to detect its restore. Set by a source that cannot notice missing input.
    pub(super) witness: OnceLock<Arc<Witness>>,
}

impl Definition {
    /// `false` if the job keeps its state in the destination.
    pub(super) fn has_coordinator(&self) -> bool {
        self.options.authority.coordinator().is_some()
    }

    pub(super) fn own_files(&self) -> JobInfo {
        let clients: Vec<_> = redrive_client(&self.name).into_iter().chain([self.name.clone()]).collect();
        let capabilities = self.sinks.capabilities();
        let mut own = JobInfo::new(&clients, &capabilities, self.state_dir.as_deref());
        own.has_steps = (self.steps)().properties.is_chain;
        let storage = |store| IndexStorage {
            store,
            prefix: state::prefix(self.name.as_str()),
            durable_dirs: self.durable_dirs.clone(),
        };
        // A directory source may keep its index in the state store. With a coordinator, only earlier runs did so.
        if !self.has_coordinator() {
            own.index = Some(storage(self.settings.config.state_store.clone()));
        } else {
            let configured = self.settings.config.state_store.clone().filter(|store| store.local_directory().is_none());
            own.earlier_index = Some(storage(configured.or(capabilities.services.state_store.map(|create| create()))));
        }
        own
    }

    pub(super) fn sink_builder(&self, split: Option<&Split>) -> DynSinkBuilder {
        let JobSinkBuilder { authority, mut pending, mut settings, .. } = self.options.clone();
        if let Some(split) = split {
            // A partition moves between processes, so it must hold no file lock.
            pending = Arc::new(MemoryStore::new());
            settings.first_start |= split.first_start;
            settings.generation = split.generation.or(settings.generation);
            settings.owner = split.owner.clone().unwrap_or(settings.owner);
        }
        DynSinkBuilder { sink: self.sinks.clone(), authority, pending, settings }
    }

    /// `None` if the job keeps no records about its copies.
    pub(super) async fn replicas(&self) -> Result<Option<Replicas>, RuntimeError> {
        if !self.settings.can_wait() {
            return Ok(None);
        }
        match boxed(Replicas::connect(self.sink_builder(None), &self.name, self.settings.standby_timing)).await {
            // A single copy parks even if its sink stores no claims.
            Err(RuntimeError::Setup(_)) if !self.settings.is_standby => Ok(None),
            connected => connected.map(Some),
        }
    }

    /// Reads the stored state of the job's own client, without comparing it with the destination's output.
    pub(super) async fn glance(&self) -> Result<Inspection, RuntimeError> {
        boxed(async { Inspector::new(&self.sink_builder(None)).await?.glance(&self.name).await }).await
    }

    pub(super) async fn load_state(
        &self,
        client: &ClientName,
        state: Option<&[u8]>,
    ) -> Result<CommittedState, JobError> {
        let store = self.settings.config.state_store.clone();
        CommittedState::load(client.to_string(), store, state).await.map_err(JobError::State)
    }

    pub(super) fn transformation(&self) -> Transformation {
        Transformation::new((self.steps)(), self.source_type.letters, self.sinks.items, self.sinks.has_letters())
    }

    pub(super) async fn rows(&self) -> Rows {
        self.sink_builder(None).rows().await.unwrap_or_default()
    }

    /// The store that has the snapshots until the job has moved its state into the destination.
    pub(super) fn store_before_switch(&self) -> Option<Arc<dyn StateStore>> {
        self.settings.earlier_store.clone().or(self.settings.config.state_store.clone())
    }
}
