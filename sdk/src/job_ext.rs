//! Job options that need more than the runtime crate.

use std::path::PathBuf;

use ratified_runtime::{
    TwoPhaseSink,
    job::{JobBuilder, JobSource, NamedSink},
    spi::{EmbeddedLauncher, ProcessOptions},
};

#[cfg(feature = "embedded")]
const LAUNCHER: Option<EmbeddedLauncher> = Some(crate::state_dir::LAUNCHER);
#[cfg(not(feature = "embedded"))]
const LAUNCHER: Option<EmbeddedLauncher> = None;

mod sealed {
    pub trait Sealed {}
}

/// More options of a [`JobBuilder`].
pub trait JobExt: sealed::Sealed {
    /// Keeps the job's state in this directory, which must survive restarts and belong to this job alone. Unless the
    /// job has a shared [`coordinator`](JobBuilder::coordinator), it runs one there; that needs the feature `embedded`.
    #[must_use]
    fn state_dir(self, dir: impl Into<PathBuf>) -> Self;

    /// Serves `/metrics`, `/healthz` and `/readyz` on this address, such as `0.0.0.0:9464`, without authentication.
    /// This installs the global `metrics` recorder; a program that has its own uses [`JobBuilder::readiness`] instead.
    ///
    /// Needs the feature `prometheus`.
    #[cfg(feature = "prometheus")]
    #[must_use]
    fn serve_metrics(self, address: impl std::fmt::Display) -> Self;
}

impl<J: JobSource, S: TwoPhaseSink> sealed::Sealed for JobBuilder<J, S> {}

impl<J: JobSource, S: TwoPhaseSink> JobExt for JobBuilder<J, S> {
    fn state_dir(mut self, dir: impl Into<PathBuf>) -> Self {
        self.set_state_dir(dir.into(), LAUNCHER);
        self
    }

    #[cfg(feature = "prometheus")]
    fn serve_metrics(mut self, address: impl std::fmt::Display) -> Self {
        let service = crate::prometheus::serve(address.to_string(), self.readiness());
        self.set_service(Box::pin(service));
        self
    }
}

/// More options of a [`NamedSink`].
pub trait JobSinkExt: sealed::Sealed {
    /// See [`JobExt::state_dir`].
    #[must_use]
    fn state_dir(self, dir: impl Into<PathBuf>) -> Self;
}

impl<S: TwoPhaseSink> sealed::Sealed for NamedSink<S> {}

impl<S: TwoPhaseSink> JobSinkExt for NamedSink<S> {
    fn state_dir(mut self, dir: impl Into<PathBuf>) -> Self {
        self.set_state_dir(dir.into(), LAUNCHER);
        self
    }
}
