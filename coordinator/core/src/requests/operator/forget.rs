//! forget: a client that will never come back.

use ratified_protocol::{ActKind, ClientItem, ClientName, Code, Outcome, Standing};

use super::{Judged, consequences, resolve::decider_of};
use crate::{
    requests::context::{Refusal, Step},
    types::{Operate, Ticket},
    waiting::Paged,
};

impl Step<'_> {
    /// Drops what is kept about a client without unfinished transactions; the tombstone stays for ever, so that no
    /// epoch is reused and no old id begins again. What is over by itself is ended first, page by page.
    pub(super) fn forget(&mut self, ticket: Ticket, name: &ClientName, operate: &Operate) {
        match self.require_client(name).map(drop).and_then(|()| self.check_accepted(name)) {
            Ok(()) => {
                let (client, operate) = (name.clone(), Box::new(operate.clone()));
                self.go_on(Paged::Forget { ticket: Some(ticket), client, operate });
            }
            Err(refusal) => self.reply(ticket, Err(refusal)),
        }
    }

    /// The same, once nothing is left of the client that is over by itself.
    pub(crate) fn forget_settled(&mut self, name: &ClientName, operate: &Operate) -> Result<ClientItem, Refusal> {
        let unfinished = self.client(name).map_or(0, |c| c.txns().len());
        if unfinished > 0 {
            let is_direct = self.client(name).is_some_and(|c| c.txns().values().any(|txn| decider_of(txn).is_some()));
            let remedy = if is_direct { "start the job once to settle them" } else { "resolve them first" };
            let detail = format!(
                "{name} has {unfinished} unfinished transactions; list them with `ratify show {name}` and {remedy}"
            );
            return Err(self.refuse(name, Code::ClientBusy, detail));
        }
        let tried = self.perform(operate, self.judge_forget(name), |book| {
            book.shrink(name);
        })?;
        let mut item = self.client_item(name);
        item.dry_run = tried;
        Ok(item)
    }

    fn judge_forget(&self, name: &ClientName) -> Judged {
        let is_forgotten = self.client(name).is_some_and(|client| client.record().forgotten);
        let affected = Outcome::ALL.into_iter().map(|outcome| self.book().outcome_count(name, outcome)).sum();
        let (before, means) = if is_forgotten {
            (Standing::Forgotten, consequences::NOTHING.to_owned())
        } else {
            (Standing::Known, consequences::forget(affected))
        };
        Judged { kind: ActKind::Forget, before, after: Standing::Forgotten, affected, means }
    }
}
