//! Calls that grow with data: a bounded page of each in a step, so that none holds up the others. What a page changes is
//! durable like any step; the answer leaves after the last one. A start that finds one half done goes on with it.

use std::ops::Bound;

use ratified_protocol::{Code, Problem};

use super::context::Step;
use crate::{types::Answer, waiting::Paged};

impl Step<'_> {
    /// Takes a call's first page, or its next one.
    pub(crate) fn go_on(&mut self, one: Paged) {
        let Some(rest) = self.page(one) else { return };
        let rest = match rest.ticket() {
            // Only the answer is left to do, and it is as large as it is.
            Some(_) if !self.may_park() && matches!(rest, Paged::List { .. }) => return self.go_on(rest),
            Some(ticket) if !self.may_park() => {
                let detail = "too many waiting requests (max_waiting); the operation continues, retry the same \
                     request for its result";
                let problem = Problem::new(Code::Overloaded, detail);
                self.reply_now(ticket, Answer::Problem(Box::new(problem)));
                rest.unattended()
            }
            _ => Some(rest),
        };
        if let Some(rest) = rest {
            self.push_page(rest);
        }
    }

    /// The next page of the call whose turn it is.
    pub(crate) fn sweep_calls(&mut self) {
        if let Some(one) = self.pop_page() {
            self.go_on(one);
        }
        self.call_pages();
    }

    /// What is left after one page; nothing, and the call is answered.
    fn page(&mut self, one: Paged) -> Option<Paged> {
        match one {
            Paged::Fence { ticket, client, epoch, request, from } => {
                if let Some(from) = self.fence_page(&client, from) {
                    return Some(Paged::Fence { ticket, client, epoch, request, from });
                }
                self.opened(ticket, &client, epoch, request.as_deref());
                None
            }
            Paged::Retire { ticket, participant } => {
                if self.leave_page(&participant) {
                    return Some(Paged::Retire { ticket, participant });
                }
                if let Some(ticket) = ticket {
                    let answer = self.participant_answer(&participant);
                    self.reply_now(ticket, Answer::Participant(answer));
                }
                None
            }
            Paged::Forget { ticket, client, operate } => {
                if self.settle_some(&client) {
                    return Some(Paged::Forget { ticket, client, operate });
                }
                let result = self.forget_settled(&client, &operate);
                if let Some(ticket) = ticket {
                    let after = self.book().revision();
                    self.reply(ticket, result.map(|item| (Answer::Client(Box::new(item)), after)));
                }
                None
            }
            Paged::List { ticket, client, from, collected: None } => {
                if let Some(from) = self.settle_page(&client, from) {
                    return Some(Paged::List { ticket, client, from, collected: None });
                }
                self.page(Paged::List { ticket, client, from: Bound::Unbounded, collected: Some(Vec::new()) })
            }
            Paged::List { ticket, client, from, collected: Some(mut collected) } => {
                match self.collect_page(&client, from, &mut collected) {
                    Some(from) => Some(Paged::List { ticket, client, from, collected: Some(collected) }),
                    None => {
                        let result = self.preserver_answer(&client, collected);
                        self.reply(ticket, result.map(|(answer, after)| (Answer::Preserver(Box::new(answer)), after)));
                        None
                    }
                }
            }
        }
    }
}
