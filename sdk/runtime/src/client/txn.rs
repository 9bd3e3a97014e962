//! The transactions of a [`Client`](super::Client), with one type for each state. Each step consumes one and returns
//! the next. A commit or prepare carries a *payload*: the program's own data, which the coordinator stores with the
//! transaction and returns during recovery.
//!
//! Each value holds a `Lease`, the exclusive right to act on its transaction. If the value is dropped before `finish`,
//! `Client::recover` returns the transaction again.

use std::fmt;

use ratified_protocol::{
    BeginRequest, EndReason, Outcome, ParticipantName, Payload, PrepareRequest, Txn, TxnId, TxnState,
};
use serde::{Serialize, de::DeserializeOwned};

use super::{
    TxnError,
    final_response::{abort, commit, finish},
    keep_alive::KeepAliveGuard,
    payload::{LastCommit, decode, encode, payload_within_limit},
    shared::Lease,
};
use crate::{error::ApiError, warnings::reported as with_stderr_warnings};

/// An unfinished transaction. See [`Client::recover`](super::Client::recover).
#[derive(Debug)]
pub enum Recovered {
    /// Publish its work, and finish it.
    Committed(CommittedTxn),
    /// It was aborted, timed out, was fenced or never began. Discard its work, if any, and finish it.
    Aborted(AbortedTxn),
    /// Your own checkpoint decides whether to commit or abort it.
    Prepared(PreparedTxn),
}

/// A transaction whose work is being staged. It is kept alive until it is dropped, and is then aborted.
#[must_use = "a transaction that is dropped is aborted"]
pub struct OpenTxn {
    lease: Lease,
    _keep_alive: KeepAliveGuard,
}

/// A transaction that waits for a decision. It has no timeout, and survives a restart.
#[derive(Debug)]
#[must_use = "commit or abort it"]
pub struct PreparedTxn {
    lease: Lease,
    payload: Payload,
}

/// A transaction whose work must be published.
#[derive(Debug)]
#[must_use = "publish its work, and call finish"]
pub struct CommittedTxn {
    lease: Lease,
    commit: LastCommit,
}

/// A transaction whose work must be discarded.
#[derive(Debug)]
#[must_use = "discard its work, and call finish"]
pub struct AbortedTxn {
    lease: Lease,
    reason: Option<EndReason>,
    /// Whether the coordinator still waits for this client to acknowledge the abort.
    needs_ack: bool,
}

impl Recovered {
    /// Returns the transaction's id.
    pub const fn id(&self) -> TxnId {
        match self {
            Self::Committed(txn) => txn.id(),
            Self::Aborted(txn) => txn.id(),
            Self::Prepared(txn) => txn.id(),
        }
    }

    /// Finishes a committed or aborted transaction, once its work is published or discarded.
    ///
    /// # Errors
    /// As for [`CommittedTxn::finish`], or the transaction is prepared.
    pub async fn finish(self) -> Result<(), TxnError> {
        match self {
            Self::Committed(txn) => txn.finish().await,
            Self::Aborted(txn) => txn.finish().await,
            Self::Prepared(txn) => {
                Err(TxnError::setup(format!("transaction {} is prepared; commit or abort it first", txn.id())))
            }
        }
    }
}

impl OpenTxn {
    pub(super) async fn begin(lease: Lease) -> Result<Self, TxnError> {
        let client = lease.client.clone();
        if let Err(error) = client.pending_file.add_id(lease.id, client.api().known_store()).await {
            // No request has been sent, so there is nothing to recover.
            lease.mark_finished();
            return Err(error);
        }
        let request = BeginRequest {
            epoch: Some(client.epoch),
            timeout_ms: client.timeout,
            participants: ParticipantName::from(&client.name).into(),
            ..BeginRequest::default()
        };
        if let Err(error) = client.api().begin(&client.name, lease.id, &request).await {
            return Err(Self::clean_up_failed_begin(lease, error).await);
        }
        Ok(Self { _keep_alive: KeepAliveGuard::new(client, lease.id), lease })
    }

    async fn clean_up_failed_begin(lease: Lease, error: ApiError) -> TxnError {
        // On disk: always remove the id. The program never got it, and so has staged no work under it. If we kept an id
        // that the coordinator has never seen, a much later lookup could report it as expired. If the transaction did
        // begin, the next process still finds it, because the coordinator lists it as unfinished.
        if let Err(file_error) = lease.client.pending_file.remove_id(lease.id).await {
            return file_error;
        }

        // In memory: keep the id only if the transaction may exist, so that `recover` in this process can abort it.
        let error = lease.map_api_error(error);
        let may_have_begun = matches!(error, TxnError::Coordinator(ApiError::Unavailable { .. }));
        if may_have_begun {
            // Dropping an unfinished lease hands its id to `recover`.
            drop(lease);
        } else {
            lease.mark_finished();
        }
        error
    }

    /// Returns the transaction's id. Name its staged work after this, so that a restart can find it.
    pub const fn id(&self) -> TxnId {
        self.lease.id
    }

    /// Commits with a payload of up to 64 KiB of JSON. The staged work must be durable first.
    ///
    /// # Errors
    /// After [`TxnError::OutcomeUnknown`], or if this call is cancelled, the commit may have happened. After
    /// [`TxnError::Aborted`], it never will.
    pub async fn commit<T: Serialize + ?Sized>(self, payload: &T) -> Result<CommittedTxn, TxnError> {
        self.commit_bytes(encode(payload)?).await
    }

    /// Like [`commit`](Self::commit), with any bytes.
    ///
    /// # Errors
    /// As for `commit`.
    pub async fn commit_bytes(self, payload: impl Into<Vec<u8>>) -> Result<CommittedTxn, TxnError> {
        commit(self.lease, payload_within_limit(payload.into())?).await
    }

    /// Stores the payload, and leaves the decision for later. The staged work must be durable first.
    ///
    /// # Errors
    /// The transaction was aborted, the payload is invalid, or the coordinator is unavailable.
    pub async fn prepare<T: Serialize + ?Sized>(self, payload: &T) -> Result<PreparedTxn, TxnError> {
        self.prepare_bytes(encode(payload)?).await
    }

    /// Like [`prepare`](Self::prepare), with any bytes.
    ///
    /// # Errors
    /// As for `prepare`.
    pub async fn prepare_bytes(self, payload: impl Into<Vec<u8>>) -> Result<PreparedTxn, TxnError> {
        let client = &self.lease.client;
        let payload = Some(payload_within_limit(payload.into())?);
        let request = PrepareRequest { epoch: Some(client.epoch), payload, ..PrepareRequest::default() };
        let prepared = with_stderr_warnings(client.api().prepare(&client.name, self.lease.id, &request)).await;
        prepared.map_err(|error| self.lease.map_api_error(error))?;
        Ok(PreparedTxn::new(self.lease, request.payload))
    }

    /// Aborts the transaction.
    ///
    /// # Errors
    /// The coordinator is unavailable.
    pub async fn abort(self) -> Result<AbortedTxn, TxnError> {
        abort(self.lease).await
    }
}

impl fmt::Debug for OpenTxn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("OpenTxn").field(&self.lease).finish()
    }
}

impl PreparedTxn {
    pub(super) fn new(lease: Lease, payload: Option<Payload>) -> Self {
        Self { lease, payload: payload.unwrap_or_default() }
    }

    /// Returns the transaction's id.
    pub const fn id(&self) -> TxnId {
        self.lease.id
    }

    /// Decodes the payload from JSON.
    ///
    /// # Errors
    /// [`TxnError::Payload`] if it is not JSON of this type.
    pub fn payload<T: DeserializeOwned>(&self) -> Result<T, TxnError> {
        decode(self.payload_bytes())
    }

    /// Returns the payload's bytes.
    pub fn payload_bytes(&self) -> &[u8] {
        self.payload.as_bytes()
    }

    /// Commits with the prepared payload.
    ///
    /// # Errors
    /// As for [`OpenTxn::commit`].
    pub async fn commit(self) -> Result<CommittedTxn, TxnError> {
        commit(self.lease, self.payload).await
    }

    /// Aborts the transaction.
    ///
    /// # Errors
    /// It is already committed, the client is fenced, or the coordinator is unavailable.
    pub async fn abort(self) -> Result<AbortedTxn, TxnError> {
        abort(self.lease).await
    }
}

impl CommittedTxn {
    /// Wraps a committed transaction, and records it as the client's last commit unless a newer one is known.
    pub(super) async fn new(lease: Lease, payload: Option<Payload>) -> Self {
        let commit = LastCommit::new(lease.id, payload);
        lease.client.record_commit(commit.clone()).await;
        Self { lease, commit }
    }

    /// Returns the transaction's id.
    pub const fn id(&self) -> TxnId {
        self.lease.id
    }

    /// Decodes the payload from JSON.
    ///
    /// # Errors
    /// [`TxnError::Payload`] if it is not JSON of this type.
    pub fn payload<T: DeserializeOwned>(&self) -> Result<T, TxnError> {
        decode(self.payload_bytes())
    }

    /// Returns the payload's bytes.
    pub fn payload_bytes(&self) -> &[u8] {
        self.commit.payload_bytes()
    }

    /// Reports that the work is durably published. Until then, `recover` returns the transaction with its payload.
    ///
    /// # Errors
    /// The coordinator is unavailable, or the pending directory cannot be written.
    pub async fn finish(self) -> Result<(), TxnError> {
        finish(self.lease, Some(Outcome::Committed)).await
    }
}

impl AbortedTxn {
    /// Wraps an aborted transaction. `txn` is the coordinator's record, or `None` if it has none.
    pub(super) fn new(lease: Lease, txn: Option<&Txn>) -> Self {
        let reason = txn.and_then(|txn| txn.end_reason.as_ref()?.known());
        let needs_ack = txn.is_some_and(|txn| txn.state == TxnState::Aborting);
        Self { lease, reason, needs_ack }
    }

    /// Returns the transaction's id.
    pub const fn id(&self) -> TxnId {
        self.lease.id
    }

    /// Returns why the transaction was aborted, or `None` if it never reached the coordinator.
    pub const fn reason(&self) -> Option<EndReason> {
        self.reason
    }

    /// Reports that the work is discarded.
    ///
    /// # Errors
    /// The coordinator is unavailable, or the pending directory cannot be written.
    pub async fn finish(self) -> Result<(), TxnError> {
        finish(self.lease, self.needs_ack.then_some(Outcome::Aborted)).await
    }
}
