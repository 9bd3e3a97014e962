//! Fault injection for crash tests. The methods that set these hooks need the feature `drill`.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use ratified_runtime::SinkError;

use crate::format::Attempt;

/// A completed step of a commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Step {
    /// The files have their final names, but are not in the table.
    Copied,
    /// The append request has returned.
    Attempted,
    /// The head has a receipt, and its staged files are not yet deleted.
    ReceiptWritten,
}

/// An append request, which is sent when it is first polled.
pub type Request = BoxFuture<'static, Result<Attempt, SinkError>>;

#[derive(Clone, Default)]
pub(crate) struct Hooks {
    pub(crate) on_step: Option<Arc<dyn Fn(Step) + Send + Sync>>,
    pub(crate) on_request: Option<Arc<dyn Fn(Request) -> Request + Send + Sync>>,
}

impl Hooks {
    pub(crate) fn step(&self, step: Step) {
        if let Some(hook) = &self.on_step {
            hook(step);
        }
    }

    pub(crate) fn intercept(&self, request: Request) -> Request {
        match &self.on_request {
            Some(hook) => hook(request),
            None => request,
        }
    }
}
