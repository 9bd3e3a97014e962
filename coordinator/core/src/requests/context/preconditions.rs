//! Checks that handlers share: the client exists and is writable, its epoch is current, and its work fits.
//!
//! A client is a named writer, like Kafka's transactional id. Each new owner `open`s it and gets a higher epoch, which
//! fences the previous owner.

use ratified_protocol::{ClientName, Code, Epoch, Payload};

use super::{Step, response::Rejection};
use crate::{state::Client, types::OwnershipEvent};

impl Step<'_> {
    pub(crate) fn require_client(&self, name: &ClientName) -> Result<&Client, Rejection> {
        self.client(name).ok_or_else(|| {
            let detail = format!(
                "unknown client {name}; check the name, or open it with create:true if this is its first start"
            );
            self.reject(name, Code::ClientNotFound, detail)
        })
    }

    /// Rejects a change to a client that was restored from a backup. The backup may lack the client's latest
    /// transactions, so the client is read-only until an operator accepts that risk.
    pub(crate) fn check_accepted(&self, name: &ClientName) -> Result<(), Rejection> {
        if self.client(name).is_some_and(Client::is_awaiting_accept) { Err(self.reject_restored(name)) } else { Ok(()) }
    }

    pub(crate) fn reject_restored(&self, name: &ClientName) -> Rejection {
        let detail = format!(
            "this store was restored from a backup and lacks later transactions of {name}; nothing was changed. \
             Restore the newest copy of the store. If it is lost, compare the sink's contents with `ratify show \
             {name}`, then run `ratify accept {name}`"
        );
        self.reject(name, Code::StoreRestored, detail)
    }

    /// Rejects a new client or transaction while the store is low on space. Requests that finish existing work skip
    /// this check.
    pub(crate) fn check_store_space(&self, name: &ClientName) -> Result<(), Rejection> {
        if !self.state.is_low_on_space() {
            return Ok(());
        }
        let detail = "the store is out of space and accepts no new work, but existing transactions can finish; free \
             space and retry";
        Err(self.reject(name, Code::Overloaded, detail))
    }

    /// Rejects a request that adds `bytes` to the client's unfinished transactions, unless they fit in memory.
    pub(crate) fn check_memory(&self, name: &ClientName, bytes: u64) -> Result<(), Rejection> {
        let used = self.client(name).map_or(0, Client::unfinished_bytes);
        if self.state.has_memory_for(used, bytes) {
            return Ok(());
        }
        let total = self.state.process_memory_bytes();
        let max = self.state.max_memory_bytes();
        let detail = format!(
            "transactions and payloads use {total} of {max} bytes (max_transaction_bytes), and the unfinished ones of \
             {name} use {used}. A client gets half of what the others leave; finish transactions, remove unused \
             clients with `ratify forget`, or raise the limit"
        );
        Err(self.reject(name, Code::Overloaded, detail))
    }

    pub(crate) fn check_payload_fits(&self, name: &ClientName, payload: Option<&Payload>) -> Result<(), Rejection> {
        payload.map_or(Ok(()), |payload| self.check_memory(name, payload.as_bytes().len() as u64))
    }

    /// Rejects the request unless it carries the client's current epoch. A match also updates when the client was last
    /// seen. An unknown client passes, because [`Self::require_client`] checks for that.
    pub(crate) fn check_epoch(&mut self, name: &ClientName, given: Option<Epoch>) -> Result<(), Rejection> {
        let Some(current) = self.state.observe_epoch(name, given) else { return Ok(()) };
        let Some(given) = given else {
            let detail = "epoch: missing; send the epoch that open returned";
            return Err(self.reject(name, Code::InvalidArgument, detail));
        };
        if given == current {
            return Ok(());
        }
        if given > current {
            let detail = format!(
                "epoch {given} was never issued (the newest is {current}), so this store may have lost \
                     data; stop the job and check the coordinator's store"
            );
            return Err(self.reject(name, Code::EpochUnknown, detail));
        }
        let owner = self.client(name).and_then(Client::owner);
        let who = owner.as_deref().unwrap_or("an unnamed owner");
        let detail = format!("epoch {given} of {name} was superseded by epoch {current} of {who}; stop this instance");
        Err(self.reject_fenced(name, detail, OwnershipEvent::CallFenced { given }))
    }

    /// Counts and logs a request from a superseded owner, and builds a rejection that names the current owner.
    pub(crate) fn reject_fenced(&mut self, name: &ClientName, detail: String, event: OwnershipEvent) -> Rejection {
        self.stats_mut().fenced_calls += 1;
        self.log_ownership(name, event);
        let mut rejection = self.reject(name, Code::Fenced, detail);
        if let Some(client) = self.client(name) {
            rejection.problem = rejection.problem.with_owner(client.record().epoch, client.owner());
        }
        rejection
    }
}
