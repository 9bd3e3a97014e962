//! Runs the requests whose work grows with the data, one bounded page per step, so that none delays the others.
//!
//! Each page's changes are durable like those of any step. The response follows the last page. After a restart, an
//! interrupted `open` or `retire` continues.

use std::ops::Bound;

use ratified_protocol::{Code, Problem};

use super::context::Step;
use crate::{types::Answer, waiting::PagedRequest};

impl Step<'_> {
    /// Takes a call's first page, or its next one.
    pub(crate) fn run_paged(&mut self, one: PagedRequest) {
        let Some(rest) = self.run_one_page(one) else { return };
        let rest = match rest.ticket() {
            // Only the answer is left to do, and it is as large as it is.
            Some(_) if !self.can_park() && matches!(rest, PagedRequest::ListOutcomes { .. }) => {
                return self.run_paged(rest);
            }
            Some(ticket) if !self.can_park() => {
                let detail = "too many waiting requests (max_waiting); the operation continues, retry the same \
                     request for its result";
                let problem = Problem::new(Code::Overloaded, detail);
                self.reply_at_latest_revision(ticket, Answer::Problem(Box::new(problem)));
                rest.detach()
            }
            _ => Some(rest),
        };
        if let Some(rest) = rest {
            self.push_paged(rest);
        }
    }

    /// The next page of the call whose turn it is.
    pub(crate) fn run_next_paged(&mut self) {
        if let Some(one) = self.pop_paged() {
            self.run_paged(one);
        }
        self.schedule_paged();
    }

    /// What is left after one page; nothing, and the call is answered.
    fn run_one_page(&mut self, one: PagedRequest) -> Option<PagedRequest> {
        match one {
            PagedRequest::Open { ticket, client, epoch, request, from } => {
                if let Some(from) = self.fence_next_page(&client, from) {
                    return Some(PagedRequest::Open { ticket, client, epoch, request, from });
                }
                self.finish_open(ticket, &client, epoch, request.as_deref());
                None
            }
            PagedRequest::Retire { ticket, participant } => {
                if self.retire_next_page(&participant) {
                    return Some(PagedRequest::Retire { ticket, participant });
                }
                if let Some(ticket) = ticket {
                    let answer = self.participant_response(&participant);
                    self.reply_at_latest_revision(ticket, Answer::Participant(answer));
                }
                None
            }
            PagedRequest::Forget { ticket, client, operate } => {
                if self.abort_some_stale(&client) {
                    return Some(PagedRequest::Forget { ticket, client, operate });
                }
                let result = self.finish_forget(&client, &operate);
                if let Some(ticket) = ticket {
                    let after = self.state().revision();
                    self.reply(ticket, result.map(|item| (Answer::Client(Box::new(item)), after)));
                }
                None
            }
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
            PagedRequest::ListOutcomes { ticket, client, from, collected: Some(mut collected) } => {
                match self.collect_outcomes(&client, from, &mut collected) {
                    Some(from) => Some(PagedRequest::ListOutcomes { ticket, client, from, collected: Some(collected) }),
                    None => {
                        let result = self.outcomes_response(&client, collected);
                        self.reply(ticket, result.map(|(answer, after)| (Answer::Preserver(Box::new(answer)), after)));
                        None
                    }
                }
            }
        }
    }
}
