//! accept: a client of a restored backup goes on.

use ratified_protocol::{ActKind, ClientItem, ClientName, Standing};

use super::{Judged, consequences};
use crate::{
    requests::context::{Refusal, Step},
    types::{Operate, Origin},
};

impl Step<'_> {
    /// Lets a client go on in a store that was restored from a backup, whether the backup knew it or not. In any other store
    /// there is nothing to accept.
    pub(super) fn accept(&mut self, name: &ClientName, operate: &Operate) -> Result<ClientItem, Refusal> {
        if self.book().lineage().stores().is_empty() {
            self.require_client(name)?;
        }
        let tried = self.perform(operate, self.judge_accept(name), |book| book.accept(name))?;
        let mut item = self.client_item(name);
        item.dry_run = tried;
        Ok(item)
    }

    fn judge_accept(&self, name: &ClientName) -> Judged {
        let client = self.client(name);
        let affected = client.map_or(0, |client| client.txns().len() as u64);
        let is_done = self.book().lineage().stores().is_empty()
            || client.is_some_and(|client| client.record().origin == Origin::Accepted);
        let (before, means) = if is_done {
            (Standing::Accepted, consequences::NOTHING.to_owned())
        } else {
            (Standing::Restored, consequences::ACCEPT.to_owned())
        };
        Judged { kind: ActKind::Accept, before, after: Standing::Accepted, affected, means }
    }
}
