//! The error of a coordinator request, and the errors that sinks and sources return (`sink.rs`, `cause.rs`).

mod cause;
mod sink;

use ratified_protocol::{Code, Problem};
use thiserror::Error;

pub(crate) use self::sink::{MayBeStale, SharedTransaction, is_permanent};
pub use self::{
    cause::{BoxError, Cause, CauseExt},
    sink::{Certainty, ErrorScope, SinkError},
};
use crate::store_identity::StoreIdentity;

/// The error of a coordinator request, after temporary failures have been retried.
#[derive(Debug, Clone, Error)]
#[non_exhaustive]
pub enum ApiError {
    /// The coordinator rejected the request; see [`Problem::code`].
    #[error("the coordinator rejected the request: {0}")]
    Rejected(Box<Problem>),
    /// No response arrived before the deadline, so the result is unknown. Retry with the same id.
    #[error("the coordinator is unavailable: {cause}{}", tried(*attempts))]
    Unavailable {
        /// The name of the call.
        call: &'static str,
        /// The number of attempts.
        attempts: u64,
        /// The last error.
        cause: Cause,
    },
    /// A proxy or another service rejected the request. An earlier attempt may have succeeded. Fix the URL or the
    /// proxy, and retry with the same id.
    #[error(
        "{call} was answered by something that is not the coordinator: status {status}, {begins:?}. Nothing is \
         known about the outcome; fix the URL or the proxy, then retry"
    )]
    NotTheCoordinator {
        /// The name of the call.
        call: &'static str,
        /// The HTTP status.
        status: u16,
        /// The first bytes of its body, as ASCII.
        begins: String,
    },
    /// The coordinator has a different store, or an older copy of the expected one. The request had no effect. Stop the
    /// job until an operator has resolved this.
    #[error(
        "the coordinator's store was {known} and now is {met}: an older copy was restored, or it is another store. \
         The request had no effect. Connect to the coordinator that has the current store. If that store is lost, \
         restore a backup, compare it with the sink and accept this job's clients"
    )]
    StoreChanged {
        /// The expected store.
        known: StoreIdentity,
        /// The store that responded.
        met: StoreIdentity,
    },
    /// The credential cannot read all of a listing that the caller needs. Grant the missing permission.
    #[error(
        "the listing of {call} is incomplete because the credential can read only {visible:?}; grant its token \
         `write` permission on \"<sink>.*\""
    )]
    PartlyHidden {
        /// The name of the call.
        call: &'static str,
        /// The name patterns that the credential can read.
        visible: Vec<String>,
    },
    /// The URL or the TLS configuration is invalid.
    #[error("invalid coordinator client configuration: {0}")]
    Setup(Cause),
}

pub(crate) fn tried(attempts: u64) -> String {
    if attempts > 1 { format!(" (tried {attempts} times)") } else { String::new() }
}

impl ApiError {
    /// The coordinator's error code, if there is one that this release knows.
    pub fn code(&self) -> Option<Code> {
        match self {
            Self::Rejected(problem) => problem.code.known(),
            _ => None,
        }
    }

    /// Whether the coordinator's store was replaced, rolled back or restored from a backup.
    pub(crate) fn is_store_replaced(&self) -> bool {
        matches!(self, Self::StoreChanged { .. }) || self.code() == Some(Code::StoreRestored)
    }
}
