//! Spreads a request whose work grows with the data over several steps of the state machine, so that it does not delay
//! other requests. One step's bounded share of the work is called a *page*.
//!
//! Between pages, the request waits in a queue (`waiting/paged.rs`). Each page's changes are written like those of any
//! step, and the response follows the last page.
//!
//! A request without a ticket runs in the background. That is how work that a restart interrupted continues.

use std::ops::Bound;

use ratified_protocol::{Code, Problem};

use super::context::Step;
use crate::{types::MachineResponse, waiting::PagedRequest};

impl Step<'_> {
    pub(crate) fn run_paged(&mut self, request: PagedRequest) {
        let Some(remainder) = self.run_one_page(request) else { return };
        match remainder.ticket() {
            // Too many callers are waiting already (`max_waiting`), so this one needs a response now.
            Some(ticket) if !self.can_park() => {
                // A listing is useless without its caller, so it runs to completion in this step.
                if matches!(remainder, PagedRequest::ListOutcomes { .. }) {
                    return self.run_paged(remainder);
                }
                // Any other request gets an error now, and its work continues in the background.
                let detail = "too many waiting requests (max_waiting); the operation continues, retry the same \
                     request for its result";
                let problem = Problem::new(Code::Overloaded, detail);
                self.reply_at_latest_revision(ticket, MachineResponse::Problem(Box::new(problem)));
                if let Some(background) = remainder.detach() {
                    self.push_paged(background);
                }
            }
            _ => self.push_paged(remainder),
        }
    }

    pub(crate) fn run_next_paged(&mut self) {
        if let Some(request) = self.pop_paged() {
            self.run_paged(request);
        }
        self.schedule_paged();
    }

    /// Runs one page and returns the remaining work. After the last page, it responds and returns `None`.
    fn run_one_page(&mut self, paged: PagedRequest) -> Option<PagedRequest> {
        match paged {
            // A client has a new owner. Abort the transactions that older epochs left OPEN.
            PagedRequest::Open { ticket, client, epoch, request, from } => {
                if let Some(from) = self.fence_next_page(&client, from) {
                    return Some(PagedRequest::Open { ticket, client, epoch, request, from });
                }
                if let Some(ticket) = ticket
                    && let Some(request) = &request
                {
                    self.finish_open(ticket, &client, epoch, request);
                }
                None
            }
            // An operator has declared a participant gone. Remove it from its transactions.
            PagedRequest::Retire { ticket, participant } => {
                let has_more = self.retire_next_page(&participant);
                if has_more {
                    return Some(PagedRequest::Retire { ticket, participant });
                }
                if let Some(ticket) = ticket {
                    let response = self.participant_response(&participant);
                    self.reply_at_latest_revision(ticket, MachineResponse::Participant(response));
                }
                None
            }
            // An operator is deleting a client's history. First abort its timed-out and fenced transactions.
            PagedRequest::Forget { ticket, client, request } => {
                let has_more = self.abort_some_stale(&client);
                if has_more {
                    return Some(PagedRequest::Forget { ticket, client, request });
                }
                let result = self.finish_forget(&client, &request);
                if let Some(ticket) = ticket {
                    self.reply_result_at_latest_revision(
                        ticket,
                        result.map(|item| MachineResponse::Client(Box::new(item))),
                    );
                }
                None
            }
            // The listing's first scan aborts timed-out and fenced transactions, so that their outcomes are included.
            PagedRequest::ListOutcomes { ticket, client, from, collected: None } => {
                if let Some(from) = self.abort_stale_from(&client, from) {
                    return Some(PagedRequest::ListOutcomes { ticket, client, from, collected: None });
                }
                self.run_one_page(PagedRequest::ListOutcomes {
                    ticket,
                    client,
                    from: Bound::Unbounded,
                    collected: Some(Vec::new()),
                })
            }
            // Its second scan collects the outcomes.
            PagedRequest::ListOutcomes { ticket, client, from, collected: Some(mut collected) } => {
                if let Some(from) = self.collect_outcomes(&client, from, &mut collected) {
                    return Some(PagedRequest::ListOutcomes { ticket, client, from, collected: Some(collected) });
                }
                let result = self.outcomes_response(&client, collected);
                self.reply(
                    ticket,
                    result.map(|(list, revision)| (MachineResponse::Preserver(Box::new(list)), revision)),
                );
                None
            }
        }
    }
}
