//! The settings of a [`CoordinatorApi`](super::CoordinatorApi).

use std::time::Duration;

use super::{Credential, Tls, Tracer};
use crate::backoff::RetryDelays;

/// Timeouts, retries, authentication and tracing for a [`CoordinatorApi`](super::CoordinatorApi).
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ApiOptions {
    /// The timeout of one attempt, excluding any long-poll wait. With several URLs, the client probes `/healthz` after
    /// a tenth of this time, and fails over if the probe gets no response within a further fifth.
    pub request_timeout: Duration,
    /// How long a request is retried; 60 s by default. `commit`, `abort` and `ack` are retried indefinitely.
    pub call_deadline: Duration,
    /// The delays between attempts.
    pub delays: RetryDelays,
    /// Whether to batch ("gather") this process's concurrent calls to a coordinator. [`Self::batching`] sets this.
    pub gather: bool,
    /// The bearer token to authenticate with.
    pub credential: Option<Credential>,
    /// Trusted certificate authorities and the client certificate.
    pub tls: Tls,
    /// The source of the `traceparent` header, if any.
    pub tracer: Option<Tracer>,
}

impl Default for ApiOptions {
    fn default() -> Self {
        Self {
            request_timeout: Duration::from_secs(10),
            call_deadline: Duration::from_secs(60),
            delays: RetryDelays::default(),
            gather: true,
            credential: None,
            tls: Tls::default(),
            tracer: None,
        }
    }
}

impl ApiOptions {
    /// Sets the timeout of one attempt.
    #[must_use]
    pub fn request_timeout(mut self, timeout: Duration) -> Self {
        self.request_timeout = timeout;
        self
    }

    /// Sets how long a request is retried.
    #[must_use]
    pub fn call_deadline(mut self, deadline: Duration) -> Self {
        self.call_deadline = deadline;
        self
    }

    /// Sets the backoff between attempts.
    #[must_use]
    pub fn delays(mut self, delays: RetryDelays) -> Self {
        self.delays = delays;
        self
    }

    /// Enables or disables batching of concurrent calls.
    ///
    /// Concurrent calls go through `POST /v1/batch`. A lone call is sent immediately. Another request starts when 16
    /// calls are waiting or one request has taken 250 ms. At most four requests are in flight.
    #[must_use]
    pub fn batching(mut self, is_enabled: bool) -> Self {
        self.gather = is_enabled;
        self
    }

    /// Sets the bearer token.
    #[must_use]
    pub fn credential(mut self, credential: Credential) -> Self {
        self.credential = Some(credential);
        self
    }

    /// Sets the TLS configuration for `https` URLs.
    #[must_use]
    pub fn tls(mut self, tls: Tls) -> Self {
        self.tls = tls;
        self
    }

    /// Propagates trace context. Calls from different spans are not batched together.
    #[must_use]
    pub fn tracer(mut self, tracer: Tracer) -> Self {
        self.tracer = Some(tracer);
        self
    }
}
