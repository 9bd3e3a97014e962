//! TODO

use ratified_protocol::{ClientName, Code, Epoch};

use super::{Step, response::Refusal};
use crate::{state::Client, types::OwnershipEvent};

impl Step<'_> {
    /// Refuses a client that never opened here.
    pub(crate) fn require_client(&self, name: &ClientName) -> Result<&Client, Refusal> {
        self.client(name).ok_or_else(|| {
            let detail = format!(
                "unknown client {name}; check the name, or open it with create:true if this is its first start"
            );
            self.refuse(name, Code::ClientNotFound, detail)
        })
    }

    /// Refuses to change a client that was restored from a backup, until an operator accepts that.
    pub(crate) fn check_accepted(&self, name: &ClientName) -> Result<(), Refusal> {
        if self.client(name).is_some_and(Client::is_held) { Err(self.refuse_restored(name)) } else { Ok(()) }
    }

    /// What is said of a client that may have done more than this store knows.
    pub(crate) fn refuse_restored(&self, name: &ClientName) -> Refusal {
        let detail = format!(
            "this store was restored from a backup and lacks later transactions of {name}; nothing was changed. \
             Restore the newest copy of the store. If it is lost, compare the sink's contents with `ratify show \
             {name}`, then run `ratify accept {name}`"
        );
        self.refuse(name, Code::StoreRestored, detail)
    }

    /// Whether the store has room for something new; what ends something is never asked.
    pub(crate) fn check_store(&self, name: &ClientName) -> Result<(), Refusal> {
        if !self.book.is_short_of_room() {
            return Ok(());
        }
        let detail = "the store is out of space and accepts no new work, but existing transactions can finish; free \
             space and retry";
        Err(self.refuse(name, Code::Overloaded, detail))
    }

    /// Refuses an epoch that is not the client's current one.
    pub(crate) fn check_epoch(&mut self, name: &ClientName, given: Option<Epoch>) -> Result<(), Refusal> {
        let Some(current) = self.book.hear(name, given) else { return Ok(()) };
        let Some(given) = given else {
            let detail = "epoch: missing; send the epoch that open returned";
            return Err(self.refuse(name, Code::InvalidArgument, detail));
        };
        if given == current {
            return Ok(());
        }
        if given > current {
            let detail = format!(
                "epoch {given} was never issued (the newest is {current}), so this store may have lost \
                     data; stop the job and check the coordinator's store"
            );
            return Err(self.refuse(name, Code::EpochUnknown, detail));
        }
        let owner = self.client(name).and_then(Client::owner);
        let who = owner.as_deref().unwrap_or("an unnamed owner");
        let detail = format!("epoch {given} of {name} was superseded by epoch {current} of {who}; stop this instance");
        Err(self.fenced(name, detail, OwnershipEvent::CallFenced { given }))
    }

    /// Refuses an owner that was superseded.
    pub(crate) fn fenced(&mut self, name: &ClientName, detail: String, event: OwnershipEvent) -> Refusal {
        self.stats().fenced_calls += 1;
        self.tell_ownership(name, event);
        let mut refusal = self.refuse(name, Code::Fenced, detail);
        if let Some(client) = self.client(name) {
            refusal.problem = refusal.problem.with_owner(client.record().epoch, client.owner());
        }
        refusal
    }
}
