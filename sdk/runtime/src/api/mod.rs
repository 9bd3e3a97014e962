//! [`CoordinatorApi`], the HTTP client of the coordinator. It has one method for each call of the protocol.
//!
//! The path of one commit:
//!
//! 1. `commit` describes the request and the responses that match it (`calls/transactions.rs`, `request.rs`).
//! 2. The retry loop starts a round of attempts (`retry.rs`). In a cluster, each client name belongs to a partition.
//!    The node that owns the partition is tried first, and then each configured URL (`endpoints.rs`).
//! 3. An attempt is sent alone (`connection/`), or in one request with other concurrent calls (`batching/`).
//! 4. The response is validated against the request (`classify.rs`). Its headers identify the coordinator's store
//!    (its durable state), which must not have been replaced or rolled back (`store_tracker.rs`).
//! 5. Without a valid response, the loop backs off (`crate::backoff`) and repeats from step 2. The coordinator returns
//!    the existing outcome if an earlier attempt has decided the transaction.
//!
//! This module persists nothing. Its callers first record each transaction id with [`crate::pending`].

mod batching;
mod calls;
mod classify;
pub(crate) mod connection;
mod endpoints;
mod options;
mod request;
mod retry;
mod store_tracker;
#[cfg(test)]
mod tests;

use std::{sync::Arc, time::Duration};

use ratified_protocol::TraceParent;
use tokio::time::Instant;

pub use self::{
    calls::{AuditStart, Backup, BackupError, ClientQuery, DryRun, EventQuery, ParticipantQuery, StuckQuery, TxnQuery},
    connection::{
        credential::Credential,
        tls::{Tls, install_tls_provider},
        trace::Tracer,
    },
    options::ApiOptions,
};
use self::{
    connection::{
        credential::Authorization,
        transport::{self, HttpTransport},
    },
    endpoints::{BatchScope, ConnectionSettings, Endpoints},
    store_tracker::StoreTracker,
};
use crate::{
    backoff::{RetryDelays, RetryLimit},
    error::{ApiError, Cause},
    store_identity::StoreIdentity,
};

/// An HTTP client for a coordinator or a cluster. Clones share connections and the observed store identity.
///
/// With several URLs, a failed attempt moves to the next URL immediately and backs off only after all have failed.
/// Requests for a client go directly to its partition's owner once a response has identified it.
///
/// It has one method for each request of the protocol. To commit transactions, use [`Client`](crate::Client).
///
/// ```no_run
/// use ratified::{client::Credential, protocol::{ApiOptions, CoordinatorApi, TxnQuery}};
///
/// # async fn run() -> Result<(), ratified::ApiError> {
/// let options = ApiOptions::default().credential(Credential::token_file("orders.token"));
/// let api = CoordinatorApi::with_options("https://ratifyd-1:7117,https://ratifyd-2:7117", options)?;
/// for txn in api.txns(&TxnQuery::default()).await?.items {
///     println!("{} of {} is {}", txn.txn_id, txn.client_name, txn.state);
/// }
/// # Ok(())
/// # }
/// ```
///
/// # Retries
/// * Transport errors, 5xx, 429 (honouring `Retry-After`) and truncated or mismatched responses are retried until
///   [`ApiOptions::call_deadline`]. `commit`, `abort` and `ack` are retried indefinitely, because a decision must be
///   carried out.
/// * A 4xx from a proxy fails immediately. `commit`, `abort` and `ack` retry it until the deadline and then leave the
///   transaction pending.
/// * Authentication and permission errors fail immediately. `commit`, `abort` and `ack` retry until the credential has
///   the required permission.
/// * Codes and states from a newer coordinator become [`ratified_protocol::MaybeKnown::Unknown`] and are handled by
///   HTTP status.
///
/// Responses 408 and 425 are retried too. Any other 4xx from the coordinator itself fails the call. An unknown state
/// never counts as an outcome.
///
/// # Failover
/// A 429 does not move a request to the next URL. A coordinator that responds to neither a request nor `/healthz`
/// within three tenths of `request_timeout` (3 s by default) is avoided for at least 60 s. The client follows the
/// `Ratified-Owner` header, which names the partition's owner, but never from `https` to `http`.
#[derive(Clone)]
pub struct CoordinatorApi {
    endpoints: Arc<Endpoints>,
    options: ApiOptions,
    authorization: Option<Authorization>,
    store_tracker: StoreTracker,
    /// Bounds every call, including the commits, aborts and acknowledgements that ignore `options.call_deadline`.
    retry_limit: RetryLimit,
}

impl std::fmt::Debug for CoordinatorApi {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CoordinatorApi").field("urls", &self.endpoints.urls()).finish_non_exhaustive()
    }
}

impl CoordinatorApi {
    /// Creates a client for one `http` or `https` URL, or a comma-separated list. Does not connect yet.
    ///
    /// It reads no credentials from the environment. For a secured coordinator, pass
    /// `ApiOptions::default().credential(Credential::token_file(path))` to [`Self::with_options`].
    ///
    /// # Errors
    /// [`ApiError::Setup`] if a URL is invalid.
    pub fn new(urls: &str) -> Result<Self, ApiError> {
        Self::with_options(urls, ApiOptions::default())
    }

    /// Like [`Self::new`], with options.
    ///
    /// # Errors
    /// [`ApiError::Setup`] if a URL, the credential or a TLS file is invalid.
    pub fn with_options(urls: &str, options: ApiOptions) -> Result<Self, ApiError> {
        let batch_scope = if options.gather { BatchScope::Process } else { BatchScope::Disabled };
        let transport = transport::default_transport(&options.tls)?;
        Self::build(urls, options, transport, batch_scope)
    }

    /// Creates a client with the token and TLS files from the same environment variables that the `ratify` CLI reads.
    pub(crate) fn from_environment(urls: &str) -> Result<Self, ApiError> {
        let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty());
        let token = variable("RATIFY_TOKEN").map(|_| Credential::token_env("RATIFY_TOKEN"));
        let credential = variable("RATIFY_TOKEN_FILE").map(Credential::token_file).or(token);
        let mut options = ApiOptions { credential, ..ApiOptions::default() };
        if let Some(ca) = variable("RATIFY_CA") {
            options.tls = options.tls.add_ca(ca);
        }
        match (variable("RATIFY_CERT"), variable("RATIFY_KEY")) {
            (Some(certificate), Some(key)) => options.tls = options.tls.identity(certificate, key),
            (None, None) => {}
            _ => return Err(ApiError::Setup(Cause::new("RATIFY_CERT and RATIFY_KEY must be set together"))),
        }
        Self::with_options(urls, options)
    }

    /// Like [`Self::with_options`], with a custom transport.
    ///
    /// # Errors
    /// [`ApiError::Setup`] if a URL or the credential is invalid.
    #[cfg(any(test, feature = "simulation"))]
    pub fn with_transport(
        urls: &str,
        options: ApiOptions,
        transport: Arc<dyn HttpTransport>,
    ) -> Result<Self, ApiError> {
        let batch_scope = if options.gather { BatchScope::Clones } else { BatchScope::Disabled };
        Self::build(urls, options, transport, batch_scope)
    }

    /// Creates a client without URLs, whose calls fail at once.
    /// [`Runner::coordinator`](crate::job::Runner::coordinator) returns it for a job that has no coordinator.
    pub(crate) fn without_urls() -> Self {
        let settings = ConnectionSettings {
            transport: Arc::new(transport::DisabledTransport),
            batch_scope: BatchScope::Disabled,
            tls: Tls::default(),
            has_credential: false,
        };
        Self {
            endpoints: Arc::new(Endpoints::empty(settings)),
            options: ApiOptions::default(),
            authorization: None,
            store_tracker: StoreTracker::default(),
            retry_limit: RetryLimit::Until(Instant::now()),
        }
    }

    fn build(
        urls: &str,
        options: ApiOptions,
        transport: Arc<dyn HttpTransport>,
        batch_scope: BatchScope,
    ) -> Result<Self, ApiError> {
        let settings = ConnectionSettings {
            transport,
            batch_scope,
            tls: options.tls.clone(),
            has_credential: options.credential.is_some(),
        };
        let endpoints = Arc::new(Endpoints::parse(urls, settings)?);
        let authorization = match &options.credential {
            Some(credential) => Some(Authorization::new(credential, &endpoints.base_urls())?),
            None => None,
        };
        Ok(Self {
            endpoints,
            options,
            authorization,
            store_tracker: StoreTracker::default(),
            retry_limit: RetryLimit::Unlimited,
        })
    }

    fn current_trace(&self) -> Option<TraceParent> {
        self.options.tracer.as_ref().and_then(Tracer::current)
    }

    /// Returns the identity of the coordinator's store (its database), or `None` if none is known yet. It includes the
    /// greatest *load count* observed so far: the number of times that the store, or each partition, has been started.
    pub fn known_store(&self) -> Option<StoreIdentity> {
        self.store_tracker.known()
    }

    /// Pins a previously observed store. Later requests fail if the coordinator has a different or rolled-back store.
    ///
    /// # Errors
    /// [`ApiError::StoreChanged`] if `store` conflicts with what this client has observed. Stop the job.
    pub fn expect_store(&self, store: &StoreIdentity) -> Result<(), ApiError> {
        self.store_tracker.expect_store(store)
    }

    /// Returns a clone that has observed no store. Jobs that share one `CoordinatorApi` each take such a clone, so that
    /// one job's observations cannot affect another.
    pub(crate) fn with_own_store_tracker(&self) -> Self {
        Self { store_tracker: StoreTracker::default(), ..self.clone() }
    }

    /// Returns an equivalent client with its own connection pool and without batching, for use on another Tokio
    /// runtime. A pooled connection makes progress only while the runtime that opened it is running.
    pub(crate) fn with_own_connections(&self) -> Self {
        match Self::with_options(&self.endpoints.urls().join(","), self.options.clone().batching(false)) {
            Ok(own) => Self { store_tracker: self.store_tracker.clone(), ..own },
            Err(error) => {
                tracing::warn!(%error, "cannot connect separately for keep-alives; they stop while the program blocks");
                self.clone()
            }
        }
    }

    /// Returns a clone whose calls all end by `deadline`, even those that are otherwise retried indefinitely.
    pub(crate) fn with_deadline(&self, deadline: Instant) -> Self {
        self.with_retry_limit(RetryLimit::Until(deadline))
    }

    pub(crate) fn with_retry_limit(&self, limit: RetryLimit) -> Self {
        Self { retry_limit: self.retry_limit.earliest(limit), ..self.clone() }
    }

    pub(crate) fn retry_delays(&self) -> RetryDelays {
        self.options.delays
    }

    pub(crate) fn call_limit(&self) -> RetryLimit {
        let deadline = Instant::now().checked_add(self.options.call_deadline);
        // A deadline too distant to represent is no limit.
        self.retry_limit.earliest(deadline.map_or(RetryLimit::Unlimited, RetryLimit::Until))
    }

    pub(crate) fn with_call_deadline(mut self, deadline: Option<Duration>) -> Self {
        if let Some(deadline) = deadline {
            self.options.call_deadline = deadline;
        }
        self
    }
}

/// The route that takes operations of several clients in one request.
const BATCH_PATH: &str = "/v1/batch";
