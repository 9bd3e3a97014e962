//! [`Tracer`] supplies the W3C `traceparent` header, which links a coordinator request to the caller's trace.

use std::{fmt, sync::Arc};

use ratified_protocol::TraceParent;

/// Supplies the current trace context for coordinator requests.
#[derive(Clone)]
pub struct Tracer(Arc<dyn Fn() -> Option<TraceParent> + Send + Sync>);

impl Tracer {
    /// Calls `current` for each request, in the task that makes it.
    pub fn new(current: impl Fn() -> Option<TraceParent> + Send + Sync + 'static) -> Self {
        Self(Arc::new(current))
    }

    pub(crate) fn current(&self) -> Option<TraceParent> {
        (self.0)()
    }
}

impl fmt::Debug for Tracer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Tracer(..)")
    }
}
