//! Names of earlier releases. Programs that use them keep compiling.

use crate::{BatchResult, NameSet, Problem, StoreId, Txn};

#[cfg_attr(not(released_paths), doc(hidden))]
pub use crate::{
    AuditActor as By, MAX_RESPONSE_PAYLOAD_BYTES as MAX_ANSWER_PAYLOAD_BYTES, MaybeKnown as Told,
    MissingPermission as Missing, OperatorActionKind as ActKind, Permission as Right, Permissions as Rights,
    RequestedAccess as Act, SubjectState as Standing, WireEnum as Word, encode_token as token_of,
    needs_escaping as is_steering,
};

impl NameSet {
    /// The former name of [`Self::visible_patterns`].
    #[deprecated(since = "0.8.0", note = "use `visible_patterns`")]
    pub fn cut(&self, prefix: &str) -> Option<Vec<String>> {
        self.visible_patterns(prefix)
    }
}

impl Problem {
    /// The former name of [`Self::is_retryable`].
    #[deprecated(since = "0.8.0", note = "use `is_retryable`")]
    pub fn may_pass(&self) -> bool {
        self.is_retryable()
    }
}

impl BatchResult {
    /// The former name of [`Self::succeeded`].
    #[deprecated(since = "0.8.0", note = "use `succeeded`")]
    pub const fn done(status: u16, txn: Txn) -> Self {
        Self::succeeded(status, txn)
    }

    /// The former name of [`Self::rejected`].
    #[deprecated(since = "0.8.0", note = "use `rejected`")]
    pub const fn refused(problem: Problem) -> Self {
        Self::rejected(problem)
    }
}

impl StoreId {
    /// The former name of [`Self::max_load_count`].
    #[deprecated(since = "0.8.0", note = "use `max_load_count`")]
    pub fn newest_loads(&self) -> u64 {
        self.max_load_count()
    }
}
