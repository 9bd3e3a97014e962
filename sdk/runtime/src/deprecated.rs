//! Names of earlier releases. Programs that use them keep compiling, with a warning that names the replacement.

use std::time::Duration;

use crate::{participant::ParticipantBuilder, store_identity::StoreIdentity};

use ratified_protocol::{ClientName, StoreId};

use crate::{
    api::{ApiOptions, CoordinatorApi},
    commit::RuntimeError,
    connector::TwoPhaseSink,
    error::ApiError,
    sink::{EngineSink, EngineSinkBuilder, JobSink, JobSinkBuilder, SelfCheckpointing},
};

/// The former name of [`CoordinatorApi`].
#[deprecated(since = "0.2.0", note = "use `CoordinatorApi`")]
pub type CoordinatorClient = CoordinatorApi;

/// The former name of [`ApiOptions`].
#[deprecated(since = "0.2.0", note = "use `ApiOptions`")]
pub type ClientOptions = ApiOptions;

/// The former name of [`ApiError`].
#[deprecated(since = "0.2.0", note = "use `ApiError`")]
pub type ClientError = ApiError;

/// The former name of [`EngineSink`].
#[deprecated(since = "0.2.0", note = "use `EngineSink`")]
pub type SinkRuntime<S> = EngineSink<S>;

/// The former name of [`JobSink`].
#[deprecated(since = "0.2.0", note = "use `JobSink`")]
pub type SplitRuntime<S> = JobSink<S>;

impl CoordinatorApi {
    /// The newest store id seen in a response.
    #[deprecated(since = "0.2.0", note = "use `known_store`")]
    pub fn store_id(&self) -> Option<StoreId> {
        self.known_store().map(|store| store.store_id())
    }
}

impl<S: TwoPhaseSink> EngineSink<S> {
    /// Creates a builder with the default settings.
    #[deprecated(since = "0.2.0", note = "use `EngineSinkBuilder::new`")]
    pub fn builder(sink: S, coordinator: CoordinatorApi) -> EngineSinkBuilder<S> {
        EngineSinkBuilder::new(sink, coordinator)
    }
}

// Defined for one driver only, so that `SinkBuilder::new(..).open_split(..)` needs no type annotation.
impl<S: TwoPhaseSink> EngineSinkBuilder<S> {
    /// Opens the sink for a job that takes its own checkpoints. Engine settings do not apply.
    ///
    /// # Errors
    /// See [`RuntimeError`]. It is always safe to open again.
    #[deprecated(since = "0.2.0", note = "use `JobSinkBuilder::new(..).open(client)`")]
    pub async fn open_split(self, client: ClientName) -> Result<JobSink<S>, RuntimeError> {
        JobSinkBuilder::from(self).open(client).await
    }
}

/// Lets a builder declared as `SinkBuilder<S>` be passed to a job. Engine settings do not apply.
impl<S> From<EngineSinkBuilder<S>> for JobSinkBuilder<S> {
    fn from(builder: EngineSinkBuilder<S>) -> Self {
        let EngineSinkBuilder { sink, authority, pending, settings, driver: _ } = builder;
        Self { sink, authority, pending, settings, driver: SelfCheckpointing::default() }
    }
}

/// The former name of [`StoreIdentity`].
#[deprecated(since = "0.8.0", note = "use `StoreIdentity`")]
pub type MetStore = StoreIdentity;

#[cfg_attr(not(released_paths), doc(hidden))]
pub use ratified_protocol::Told;

impl<S: TwoPhaseSink> ParticipantBuilder<S> {
    /// The former name of [`Self::open_timeout`].
    #[deprecated(since = "0.8.0", note = "use `open_timeout`")]
    #[must_use]
    pub fn open_patience(self, patience: Duration) -> Self {
        self.open_timeout(patience)
    }
}

impl StoreIdentity {
    /// The former name of [`Self::max_load_count`].
    #[deprecated(since = "0.8.0", note = "use `max_load_count`")]
    pub fn newest_loads(&self) -> u64 {
        self.max_load_count()
    }
}

impl ApiOptions {
    /// The former name of [`Self::batching`].
    #[deprecated(since = "0.8.0", note = "use `batching`")]
    #[must_use]
    pub fn gather(self, gather: bool) -> Self {
        self.batching(gather)
    }
}
