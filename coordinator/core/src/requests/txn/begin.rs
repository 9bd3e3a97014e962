//! `begin`: creates an OPEN transaction with an id that the caller chose.
//!
//! An id identifies one transaction forever. A repeated `begin` therefore returns the existing transaction or its
//! outcome, and never starts a second one. Its response has the flag `replayed`.

use ratified_protocol::{BeginRequest, ClientName, Code, MAX_PAYLOAD_BYTES, TxnId};

use crate::{
    requests::context::{Rejection, Step, TxnResponse, TxnResult},
    state::{Transaction, estimate_txn},
    types::Success,
};

impl Step<'_> {
    pub(super) fn begin(&mut self, name: &ClientName, id: TxnId, request: &BeginRequest) -> TxnResult {
        let client = self.require_client(name)?;
        // A *forgotten* client is only a tombstone, which keeps its epochs and transaction ids from being reused.
        if client.record().forgotten {
            let detail = format!("client {name} was forgotten; open it with create:true to use it again");
            return Err(self.reject(name, Code::ClientNotFound, detail));
        }
        let Some(txn_state) = self.unfinished_txn(name, id).map(Transaction::state) else {
            if let Some((mut txn, revision)) = self.find_txn(name, id) {
                self.stats_mut().lookup_hits += 1;
                txn.replayed = true;
                return Ok(TxnResponse { success: Success::Ok, txn, depends_on: revision });
            }
            return self.begin_new(name, id, request);
        };
        // This is a retry. Until the transaction is decided, a retry must have the current epoch and equal parameters.
        if txn_state.outcome().is_none() {
            self.check_epoch(name, request.epoch)?;
            if !self.unfinished_txn(name, id).is_some_and(|txn| txn.was_begun_with(request)) {
                let detail = "this transaction id was already begun with different parameters; generate a new id";
                return Err(self.reject_with_txn(name, id, Code::TxnIdReused, detail));
            }
        }
        self.replayed_response(name, id)
    }

    fn begin_new(&mut self, name: &ClientName, id: TxnId, request: &BeginRequest) -> TxnResult {
        // Outcomes up to the client's `evictedThrough` id may have expired. Without this check, a delayed duplicate
        // could start a finished transaction again.
        if self.client(name).is_some_and(|client| client.may_have_evicted(id)) {
            self.stats_mut().lookup_expired += 1;
            let detail = format!("{id} is not above evictedThrough, so it may already have ended; generate a newer id");
            return Err(self.reject(name, Code::TxnIdTooOld, detail));
        }
        self.check_epoch(name, request.epoch)?;
        // A *retired* participant is one that an operator has declared permanently gone.
        let participants = request.participants.as_set();
        if let Some(gone) = participants.iter().find(|participant| self.state().is_retired(participant)) {
            let detail = format!("participants: {gone} is retired; reinstate it or leave it out");
            return Err(self.reject(name, Code::ParticipantRetired, detail));
        }
        self.check_txn_limits(name)?;
        self.check_store_space(name)?;
        // Require room for the largest payload too, so that a client is rejected here rather than after its work.
        self.check_memory(name, estimate_txn(&request.labels, participants.iter()) + MAX_PAYLOAD_BYTES as u64)?;
        self.update(|state| state.begin(name, id, request));
        self.txn_response(name, id, Success::Created)
    }

    /// Checks the client's limits on OPEN transactions and on all unfinished ones.
    ///
    /// A transaction stays in memory until it finishes. The second limit therefore also counts those that wait for a
    /// decision, or for a participant that never returns.
    fn check_txn_limits(&mut self, name: &ClientName) -> Result<(), Rejection> {
        let limits = self.state().limits();
        let max_open = limits.max_open_per_client;
        let max_unfinished = limits.max_unfinished_per_client.max(max_open);
        let is_at_limit = |step: &Self| {
            step.client(name).is_some_and(|client| {
                client.open_count() >= max_open as u64 || client.unfinished().len() >= max_unfinished
            })
        };
        // Aborting timed-out and fenced transactions may free capacity.
        if is_at_limit(self) {
            self.abort_some_stale(name);
        }
        if !is_at_limit(self) {
            return Ok(());
        }
        let detail = if self.client(name).is_some_and(|client| client.unfinished().len() >= max_unfinished) {
            format!(
                "{name} has {max_unfinished} unfinished transactions (max_unfinished_per_client); resolve some or \
                 start their participants, then retry"
            )
        } else {
            format!("{name} has {max_open} OPEN transactions (max_open_per_client); commit or abort some, then retry")
        };
        Err(self.reject(name, Code::TooManyOpen, detail))
    }
}
