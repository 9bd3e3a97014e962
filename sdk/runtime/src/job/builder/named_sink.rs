//! [`JobSink::named`]: a sink for a program's own loop, set up like a job.

use std::{marker::PhantomData, path::PathBuf, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use ratified_protocol::ClientName;

use super::connectors::{IntoSink, SinkContext};
use crate::{
    api::CoordinatorApi,
    caller_loop::{JobSink, JobSinkBuilder, OwnLoop, Start},
    commit::{DynSinkBuilder, Ownership, RuntimeError, Timing},
    connector::{
        TwoPhaseSink,
        erased::{DynSink, erase_sink},
    },
    error::Cause,
    job::{
        checks::diskless::{check_directories, check_standby},
        run::launch::{EmbeddedLauncher, Process, ProcessOptions, Service, connect},
    },
};

type Configured = Result<(ClientName, Arc<dyn DynSink>), Cause>;

/// Configures a [`JobSink`]. A remote sink keeps its [state in the destination](Self::state_in_destination) by default.
/// Any other needs a `state_dir` from `ratified::prelude::JobSinkExt`, or a [`coordinator`](Self::coordinator).
#[must_use = "a sink does nothing until it is opened"]
pub struct NamedSink<S> {
    configured: Configured,
    process: Process,
    is_standby: bool,
    timing: Timing,
    sink: PhantomData<fn() -> S>,
}

impl<S: TwoPhaseSink> JobSink<S> {
    /// Starts building a sink with the defaults of [`Job::named`](super::Job::named): it registers itself at its first
    /// start, and commits directly if the destination can. The name is its client name, and must belong to this program
    /// permanently.
    pub fn named(name: impl std::fmt::Display, sink: impl IntoSink<Sink = S>) -> NamedSink<S> {
        let name = name.to_string();
        let parsed = name.parse().map_err(|error| Cause::new(format!("invalid client name {name:?}: {error}")));
        let configured = parsed.and_then(|name| {
            let context = SinkContext::new(name, false);
            let sink = sink.into_sink(&context).map_err(|cause| Cause::new(format!("invalid sink: {cause}")))?;
            Ok((context.job, erase_sink(Arc::new(sink))))
        });
        NamedSink {
            configured,
            process: Process::default(),
            is_standby: false,
            timing: Timing::DEFAULT,
            sink: PhantomData,
        }
    }
}

impl<S: TwoPhaseSink> NamedSink<S> {
    /// See [`JobBuilder::coordinator`](super::JobBuilder::coordinator).
    pub fn coordinator(mut self, urls: impl AsRef<str>) -> Self {
        self.process.coordinator = Some(connect(urls.as_ref()));
        self
    }

    /// Uses a shared coordinator through a client with its own [options](crate::ApiOptions).
    pub fn coordinator_api(mut self, api: CoordinatorApi) -> Self {
        self.process.coordinator = Some(Ok(api));
        self
    }

    /// See [`JobBuilder::state_in_destination`](super::JobBuilder::state_in_destination).
    pub fn state_in_destination(mut self) -> Self {
        self.process.is_in_destination = true;
        self
    }

    /// See [`JobBuilder::durable_dir`](super::JobBuilder::durable_dir).
    pub fn durable_dir(mut self, dir: impl Into<PathBuf>) -> Self {
        self.process.durable_dirs.push(dir.into());
        self
    }

    /// Makes [`open`](Self::open) wait until the active copy has closed the sink, or has shown no sign of life for the
    /// [timeout](Self::standby_timeout). After a fencing, [`JobSink::reopen`] waits again. The requirements are those
    /// of [`JobBuilder::standby`](super::JobBuilder::standby). Default: `false`.
    pub fn standby(mut self, is_standby: bool) -> Self {
        self.is_standby = is_standby;
        self
    }

    /// See [`JobBuilder::standby_timeout`](super::JobBuilder::standby_timeout).
    pub fn standby_timeout(mut self, timeout: Duration) -> Self {
        self.timing = Timing::new(timeout);
        self
    }

    /// Changes deadlines, the pending store and the other options of [`SinkBuilder`](crate::SinkBuilder).
    pub fn sink_options(
        mut self,
        change: impl FnOnce(JobSinkBuilder<()>) -> JobSinkBuilder<()> + Send + 'static,
    ) -> Self {
        self.process.sink_options.push(Box::new(change));
        self
    }

    /// Fences earlier owners of the name, and finishes their transactions.
    ///
    /// # Errors
    /// See [`RuntimeError`]. Opening again is always safe.
    pub async fn open(self) -> Result<JobSink<S>, RuntimeError> {
        let standby = self.is_standby.then_some(self.timing);
        open(self.configured, self.process, Start::Agreed, standby).await.map(JobSink::new)
    }

    /// See [`SinkBuilder::open_from_destination`](crate::SinkBuilder::open_from_destination).
    ///
    /// # Errors
    /// See [`RuntimeError`]. Opening again is always safe.
    pub async fn open_from_destination(self) -> Result<JobSink<S>, RuntimeError> {
        let standby = self.is_standby.then_some(self.timing);
        open(self.configured, self.process, Start::FromDestination, standby).await.map(JobSink::new)
    }
}

impl<S> ProcessOptions for NamedSink<S> {
    fn set_state_dir(&mut self, dir: PathBuf, launcher: Option<EmbeddedLauncher>) {
        self.process.state_dir = Some(dir);
        self.process.launcher = launcher;
    }

    fn set_service(&mut self, service: Service) {
        self.process.service = Some(service);
    }
}

fn open(
    configured: Configured,
    mut process: Process,
    start: Start,
    standby: Option<Timing>,
) -> BoxFuture<'static, Result<OwnLoop, RuntimeError>> {
    Box::pin(async move {
        let (client, sink) = configured.map_err(RuntimeError::Setup)?;
        let capabilities = sink.capabilities();
        capabilities.services.join_job(&client); // Gives the sink the job's name.
        process.choose_default_place(&capabilities);
        if process.is_in_destination {
            check_directories(&capabilities, None, &process.durable_dirs).map_err(RuntimeError::Setup)?;
        }
        if standby.is_some() {
            check_standby(process.state_dir.as_deref(), &process.durable_dirs, &capabilities, None)
                .map_err(RuntimeError::Setup)?;
        }
        let (options, embedded) = process.start().await.map_err(|error| RuntimeError::Setup(Cause::new(error)))?;
        let JobSinkBuilder { authority, pending, mut settings, .. } = options;
        // This creates the client only on proof of a first start, and reopens it only while it holds the epoch.
        settings.opener = Some(Arc::new(Ownership::new(Arc::default(), None)));
        let builder = DynSinkBuilder { sink, authority, pending, settings };
        match standby {
            Some(timing) => OwnLoop::open_in_turn(builder, client, start, timing).await,
            None => OwnLoop::open(builder, client, start, embedded).await,
        }
    })
}
