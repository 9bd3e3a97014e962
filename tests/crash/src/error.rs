//! The errors that prevent a crash test from finishing.

use std::{
    error::Error,
    io,
    path::{Path, PathBuf},
    process::ExitStatus,
};

use thiserror::Error;

use super::process::CHILD_TIMEOUT;

/// A crash test could not finish. Lost or duplicated rows are not errors: the test's report has them.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum CrashTestError {
    /// A file of the test cannot be read or written.
    #[error("{}: {source}", path.display())]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// Starting, killing or waiting for a child process failed.
    #[error("the {name} process failed: {source}")]
    Process {
        /// The child's role, such as "job".
        name: &'static str,
        /// The cause.
        source: io::Error,
    },
    /// A child process exited unexpectedly.
    #[error("the {name} ended with {status}; the end of its log:\n{log}")]
    Died {
        /// The child's role, such as "job".
        name: &'static str,
        /// Its exit status.
        status: ExitStatus,
        /// The last lines of its log.
        log: String,
    },
    /// A child process did not reach the expected state within [`CHILD_TIMEOUT`].
    #[error("timed out after {} s waiting for the {name} {what}; the end of its log:\n{log}", CHILD_TIMEOUT.as_secs())]
    TimedOut {
        /// The child's role, such as "job".
        name: &'static str,
        /// The awaited event, such as "to start".
        what: &'static str,
        /// The last lines of its log.
        log: String,
    },
    /// A child process printed a line that is not an [`Event`](crate::message::Event).
    #[error("unexpected output from the {name}: {line:?}")]
    UnexpectedOutput {
        /// The child's role, such as "job".
        name: &'static str,
        /// The line.
        line: String,
    },
    /// The job keeps reaching the end of its input before the next kill.
    #[error(
        "{left} kills are left after {passes} passes: use a smaller {flag}, so that there are more commits to kill"
    )]
    TooShort {
        /// The number of kills that were not injected.
        left: usize,
        /// The number of runs through the input.
        passes: usize,
        /// The setting that limits the size of a transaction.
        flag: &'static str,
    },
    /// The working directory has files that no crash test created. The user must choose another one.
    #[error("{} was not created by a crash test and will not be deleted; choose another --dir", path.display())]
    ForeignDirectory {
        /// The directory.
        path: PathBuf,
    },
    /// No port is free for the coordinator.
    #[error("no free port was found on 127.0.0.1")]
    NoPort,
    /// Any other error, usually from the job, its servers or the reader of its output.
    #[error(transparent)]
    Other(Box<dyn Error + Send + Sync>),
}

impl CrashTestError {
    /// Returns a function that adds the path to an I/O error.
    pub fn for_file(path: &Path) -> impl FnOnce(io::Error) -> Self + '_ {
        move |source| Self::Io { path: path.to_owned(), source }
    }
}

/// Wraps any error or message in [`CrashTestError::Other`].
pub fn other_error(error: impl Into<Box<dyn Error + Send + Sync>>) -> CrashTestError {
    CrashTestError::Other(error.into())
}
