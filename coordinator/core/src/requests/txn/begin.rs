//! `begin`: creates an OPEN transaction with an id that the caller chose.

use ratified_protocol::{BeginRequest, ClientName, Code, TxnId};

use crate::{
    requests::context::{Rejection, Step, TxnResponse, TxnResult},
    state::Transaction,
    types::Success,
};

impl Step<'_> {
    /// `begin`: idempotent by the id, which names one transaction for ever.
    pub(super) fn begin(&mut self, name: &ClientName, id: TxnId, request: &BeginRequest) -> TxnResult {
        let client = self.require_client(name)?;
        if client.record().forgotten {
            let detail = format!("client {name} was forgotten; open it with create:true to use it again");
            return Err(self.reject(name, Code::ClientNotFound, detail));
        }
        let live = self.unfinished_txn(name, id).map(Transaction::state);
        let Some(state) = live else {
            if let Some((mut txn, after)) = self.find_txn(name, id) {
                self.stats_mut().lookup_hits += 1;
                txn.replayed = true;
                return Ok(TxnResponse { success: Success::Ok, txn, depends_on: after });
            }
            return self.begin_new(name, id, request);
        };
        if state.outcome().is_none() {
            self.check_epoch(name, request.epoch)?;
            if !self.unfinished_txn(name, id).is_some_and(|txn| txn.was_begun_with(request)) {
                let detail = "this transaction id was already begun with different parameters; generate a new id";
                return Err(self.reject_with_txn(name, id, Code::TxnIdReused, detail));
            }
        }
        self.txn_response(name, id, Success::Ok, true)
    }

    fn begin_new(&mut self, name: &ClientName, id: TxnId, request: &BeginRequest) -> TxnResult {
        if self.client(name).is_some_and(|c| c.may_have_evicted(id)) {
            self.stats_mut().lookup_expired += 1;
            let detail = format!("{id} is not above evictedThrough, so it may already have ended; generate a newer id");
            return Err(self.reject(name, Code::TxnIdTooOld, detail));
        }
        self.check_epoch(name, request.epoch)?;
        if let Some(gone) = request.participants.as_set().iter().find(|p| self.state().is_retired(p)) {
            let detail = format!("participants: {gone} is retired; reinstate it or leave it out");
            return Err(self.reject(name, Code::ParticipantRetired, detail));
        }
        self.check_unfinished(name)?;
        self.check_store_space(name)?;
        self.update(|book| book.begin(name, id, request));
        self.txn_response(name, id, Success::Created, false)
    }

    /// Headers are held in memory until they are terminal, so their number is bounded, whatever they wait for: a decision,
    /// or a participant that does not come back.
    fn check_unfinished(&mut self, name: &ClientName) -> Result<(), Rejection> {
        let limits = *self.state().limits();
        let (most_open, most) = (limits.max_open_per_client, limits.max_unfinished_per_client);
        let most = most.max(most_open);
        let is_full = |step: &Self| {
            step.client(name).is_some_and(|c| c.open_count() >= most_open as u64 || c.unfinished().len() >= most)
        };
        if is_full(self) {
            self.abort_some_stale(name);
        }
        if !is_full(self) {
            return Ok(());
        }
        let detail = if self.client(name).is_some_and(|c| c.unfinished().len() >= most) {
            format!(
                "{name} has {most} unfinished transactions (max_unfinished_per_client); resolve some or start \
                 their participants, then retry"
            )
        } else {
            format!("{name} has {most_open} OPEN transactions (max_open_per_client); commit or abort some, then retry")
        };
        Err(self.reject(name, Code::TooManyOpen, detail))
    }
}
