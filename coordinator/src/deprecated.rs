//! Deprecated aliases, which keep code that was written for earlier releases compiling.
//!
//! Each alias only calls or re-exports its replacement. See the replacement for documentation.
//!
//! The alias module `moving` is hidden from rustdoc, so that users find only `migration`. The API compatibility check
//! must see it, to verify that no released path was removed. That check builds with `--cfg released_paths`, which
//! makes the module visible.

use std::sync::Arc;

use ratified_core::{Answer, Input, Now, Request, Sweep, Ticket};
use ratified_protocol::{Code, TraceId};
use tokio::sync::oneshot;

use crate::{
    Failure, Handle, Reloader, StartError,
    backup::RestoreError,
    migration::MoveError,
    store::{
        StoreError, StoreStatus,
        etcd::{EtcdVersion, Gateway},
    },
    writer::{
        BatchCapacity, Inbox, LoadError, Pipeline, QueueUsage, QueuedRequest, RandomIds, Sender, SubmitError, Sweeps,
    },
};

/// The same items as [`migration`](crate::migration).
#[cfg_attr(not(released_paths), doc(hidden))]
pub mod moving {
    pub use crate::migration::{ProgressCallback as Tell, *};
}

impl StartError {
    /// The former name of [`Self::is_io_error`].
    #[deprecated(since = "0.8.0", note = "use `is_io_error`")]
    pub fn is_of_the_disk(&self) -> bool {
        self.is_io_error()
    }
}

impl Failure {
    /// The former name of [`Self::is_io_error`].
    #[deprecated(since = "0.8.0", note = "use `is_io_error`")]
    pub fn is_of_the_disk(&self) -> bool {
        self.is_io_error()
    }
}

impl StoreError {
    /// The former name of [`Self::is_io_error`].
    #[deprecated(since = "0.8.0", note = "use `is_io_error`")]
    pub fn is_of_the_disk(&self) -> bool {
        self.is_io_error()
    }

    /// The former name of [`Self::rejected`].
    #[deprecated(since = "0.8.0", note = "use `rejected`")]
    pub fn refused(action: &'static str, problem: impl ToString) -> Self {
        Self::rejected(action, problem)
    }
}

impl RestoreError {
    /// The former name of [`Self::is_io_error`].
    #[deprecated(since = "0.8.0", note = "use `is_io_error`")]
    pub fn is_of_the_disk(&self) -> bool {
        self.is_io_error()
    }
}

impl MoveError {
    /// The former name of [`Self::is_io_error`].
    #[deprecated(since = "0.8.0", note = "use `is_io_error`")]
    pub fn is_of_the_disk(&self) -> bool {
        self.is_io_error()
    }
}

impl LoadError {
    /// The former name of [`Self::is_io_error`].
    #[deprecated(since = "0.8.0", note = "use `is_io_error`")]
    pub fn is_of_the_disk(&self) -> bool {
        self.is_io_error()
    }
}

impl RandomIds {
    /// The former name of [`Self::generate`].
    #[deprecated(since = "0.8.0", note = "use `generate`")]
    pub fn at_random() -> Self {
        Self::generate()
    }
}

impl Handle {
    /// The former name of [`Self::is_responsive`].
    #[deprecated(since = "0.8.0", note = "use `is_responsive`")]
    pub async fn gets_on(&self) -> bool {
        self.is_responsive().await
    }
}

impl Reloader {
    /// The former name of [`Self::reload`].
    #[deprecated(since = "0.8.0", note = "use `reload`")]
    pub fn look(&self) {
        self.reload()
    }
}

impl StoreStatus {
    /// The former name of [`Self::is_low_on_space`].
    #[deprecated(since = "0.8.0", note = "use `is_low_on_space`")]
    pub fn is_short(&self) -> bool {
        self.is_low_on_space()
    }

    /// The former name of [`Self::set_low_on_space`].
    #[deprecated(since = "0.8.0", note = "use `set_low_on_space`")]
    pub fn set_short(&self, is_short: bool) -> bool {
        self.set_low_on_space(is_short)
    }
}

impl EtcdVersion {
    /// The former name of [`Self::is_supported`].
    #[deprecated(since = "0.8.0", note = "use `is_supported`")]
    pub fn is_sound(self) -> bool {
        self.is_supported()
    }
}

impl Gateway {
    /// The former name of [`Self::highest_revision`].
    #[deprecated(since = "0.8.0", note = "use `highest_revision`")]
    pub fn known(&self) -> ratified_cluster::etcd::Revision {
        self.highest_revision()
    }

    /// The former name of [`Self::reset_highest_revision`].
    #[deprecated(since = "0.8.0", note = "use `reset_highest_revision`")]
    pub fn forget_known(&self) {
        self.reset_highest_revision()
    }
}

impl Inbox {
    /// The former name of [`Self::with_shared_usage`].
    #[deprecated(since = "0.8.0", note = "use `with_shared_usage`")]
    #[must_use]
    pub fn among(self, all: Arc<QueueUsage>) -> Self {
        self.with_shared_usage(all)
    }

    /// The former name of [`Self::submit_as`].
    #[deprecated(since = "0.8.0", note = "use `submit_as`")]
    pub fn submit_of(
        &self,
        sender: Sender,
        request: Request,
        bytes: usize,
    ) -> Result<oneshot::Receiver<Result<Answer, Code>>, SubmitError> {
        self.submit_as(sender, request, bytes)
    }

    /// The former name of [`Self::requeue`].
    #[deprecated(since = "0.8.0", note = "use `requeue`")]
    pub fn put_back(&self, arrivals: impl DoubleEndedIterator<Item = QueuedRequest>) {
        self.requeue(arrivals)
    }

    /// The former name of [`Self::wake_writer`].
    #[deprecated(since = "0.8.0", note = "use `wake_writer`")]
    pub fn call(&self) {
        self.wake_writer()
    }

    /// The former name of [`Self::hand_off`].
    #[deprecated(since = "0.8.0", note = "use `hand_off`")]
    pub fn leave(&self) {
        self.hand_off()
    }

    /// The former name of [`Self::request_ownership_check`].
    #[deprecated(since = "0.8.0", note = "use `request_ownership_check`")]
    pub fn request_proof(&self) {
        self.request_ownership_check()
    }
}

impl Pipeline {
    /// The former name of [`Self::remaining_capacity`].
    #[deprecated(since = "0.8.0", note = "use `remaining_capacity`")]
    pub fn room_left(&self) -> BatchCapacity {
        self.remaining_capacity()
    }

    /// The former name of [`Self::with_store_status`].
    #[deprecated(since = "0.8.0", note = "use `with_store_status`")]
    #[must_use]
    pub fn following(self, status: Arc<StoreStatus>, live_bytes: u64) -> Self {
        self.with_store_status(status, live_bytes)
    }

    /// The former name of [`Self::step_with_trace`].
    #[deprecated(since = "0.8.0", note = "use `step_with_trace`")]
    pub fn step_in(&mut self, trace: Option<TraceId>, now: Now, input: Input, bytes: usize) -> Result<(), StoreError> {
        self.step_with_trace(trace, now, input, bytes)
    }

    /// The former name of [`Self::take_unfinished_sweeps`].
    #[deprecated(since = "0.8.0", note = "use `take_unfinished_sweeps`")]
    pub fn take_again(&mut self) -> Vec<Sweep> {
        self.take_unfinished_sweeps()
    }

    /// The former name of [`Self::begin_ownership_check`].
    #[deprecated(since = "0.8.0", note = "use `begin_ownership_check`")]
    pub fn begin_proof(&mut self) -> bool {
        self.begin_ownership_check()
    }

    /// The former name of [`Self::fail_ownership_check`].
    #[deprecated(since = "0.8.0", note = "use `fail_ownership_check`")]
    pub fn unproven(&mut self) -> Vec<(Ticket, Code)> {
        self.fail_ownership_check()
    }
}

impl Sweeps {
    /// The former name of [`Self::continue_next_turn`].
    #[deprecated(since = "0.8.0", note = "use `continue_next_turn`")]
    pub fn again(&mut self, sweep: Sweep) {
        self.continue_next_turn(sweep)
    }
}
