//! One step: what every call sees of the state machine. It reads the book, and changes it through one door, which tells
//! those who wait what came of it.

mod find_txn;
mod listing;
mod payload_budget;
mod preconditions;
mod replay_decision;
mod response;
mod timeout_and_fencing;

use ratified_protocol::{ClientName, TxnId};

pub(crate) use self::{
    listing::{MAX_VISITS, bad_token, page_of, page_size, place, shown},
    payload_budget::PayloadBudget,
    response::{Listed, Refusal, Told, TxnResult},
};
use crate::{
    state::{Book, Client, News, Transaction},
    types::{AuditRecord, Checked, Effect, Now, Ownership, OwnershipEvent, Stats, Sweep, Ticket, Uptime},
    waiting::{Paged, Pages, WaitFor, Waiting},
};

/// A step on its way.
pub(crate) struct Step<'a> {
    book: &'a mut Book,
    waiting: &'a mut Waiting,
    pages: &'a mut Pages,
    now: Now,
    out: &'a mut Vec<Effect>,
}

impl<'a> Step<'a> {
    pub(crate) const fn new(
        book: &'a mut Book,
        waiting: &'a mut Waiting,
        pages: &'a mut Pages,
        now: Now,
        out: &'a mut Vec<Effect>,
    ) -> Self {
        Self { book, waiting, pages, now, out }
    }

    /// What is known.
    pub(crate) const fn book(&self) -> &Book {
        self.book
    }

    /// When this step is judged.
    pub(crate) const fn now(&self) -> Now {
        self.now
    }

    pub(crate) fn client(&self, name: &ClientName) -> Option<&Client> {
        self.book.client(name)
    }

    pub(crate) fn txn(&self, name: &ClientName, id: TxnId) -> Option<&Transaction> {
        self.book.txn(name, id)
    }

    /// See [`Book::turn_to`].
    pub(crate) fn turn_to(&mut self, name: &ClientName) -> ClientName {
        self.book.turn_to(name)
    }

    /// The door: changes the book, and tells what came of it.
    pub(crate) fn enter<R>(&mut self, change: impl FnOnce(&mut Book) -> R) -> R {
        let result = change(self.book);
        self.tell_news();
        result
    }

    /// Counts what is asked and answered.
    pub(crate) const fn stats(&mut self) -> &mut Stats {
        self.book.stats_mut()
    }

    /// Logs what has moved, and answers who waits for it.
    pub(crate) fn tell_news(&mut self) {
        while let Some(news) = self.book.next_news() {
            let told = match news {
                News::Moved(transition) => {
                    self.out.push(Effect::Transition(transition));
                    continue;
                }
                News::Ended(client, id) => self.waiting.take_for_txn(&client, id),
                News::Awaits(participant) => self.waiting.take_for_participant(&participant),
                News::Asks(group) => self.waiting.take_for_group(&group),
            };
            for (ticket, what) in told {
                self.answer_parked(ticket, &what);
            }
        }
    }

    /// One line in the log about an operator's act.
    pub(crate) fn tell_act(&mut self, number: u64, act: AuditRecord) {
        self.out.push(Effect::Audit(number, Box::new(act)));
    }

    /// One line in the log about the answer to a check.
    pub(crate) fn tell_check(&mut self, checked: Checked) {
        self.out.push(Effect::Checked(Box::new(checked)));
    }

    /// A sweep has stopped at its bound.
    pub(crate) fn sweep_again(&mut self, sweep: Sweep) {
        let again = Effect::SweepAgain(sweep);
        if self.out.last() != Some(&again) {
            self.out.push(again);
        }
    }

    /// Whether one more request may be parked; beyond the bound the current state is answered at once.
    pub(crate) fn may_park(&self) -> bool {
        self.waiting.len() + self.pages.attended() < self.book.limits().max_waiting
    }

    pub(crate) fn park(&mut self, ticket: Ticket, wait_ms: u64, what: WaitFor) {
        self.park_until(ticket, self.now.uptime.plus_millis(wait_ms.min(ratified_protocol::MAX_WAIT_MS)), what);
    }

    pub(crate) fn park_until(&mut self, ticket: Ticket, until: Uptime, what: WaitFor) {
        self.waiting.park(ticket, until, what);
    }

    /// A request that has waited long enough by now.
    pub(crate) fn take_parked(&mut self, now: Uptime) -> Option<(Ticket, WaitFor)> {
        self.waiting.take_due(now)
    }

    /// A call is not done: it will have its turn again.
    pub(crate) fn push_page(&mut self, rest: Paged) {
        self.pages.push(rest);
        self.call_pages();
    }

    /// The call whose turn it is.
    pub(crate) fn pop_page(&mut self) -> Option<Paged> {
        self.pages.pop()
    }

    /// Has calls that are not done go on in a later step.
    pub(crate) fn call_pages(&mut self) {
        if !self.pages.is_empty() {
            self.sweep_again(Sweep::Calls);
        }
    }

    /// One line in the log about who holds a client.
    pub(crate) fn tell_ownership(&mut self, name: &ClientName, event: OwnershipEvent) {
        let Some(client) = self.book.client(name) else { return };
        let record = client.record();
        let ownership = Ownership {
            client: name.clone(),
            epoch: record.epoch,
            owner: record.owner.clone(),
            previous_owner: record.previous_owner.clone(),
            event,
        };
        self.out.push(Effect::Ownership { after: client.changed(), ownership });
    }

    /// Most entries of a page.
    pub(crate) fn page_len(&self) -> usize {
        self.book().limits().page.max(1)
    }
}
