//! Gives a direct writer the commit record, which it checks and replaces inside its transaction.

use ratified_protocol::{Payload, TxnId};

use super::{records::Key, store::Guard};
use crate::{
    client::retry::Limit,
    commit::{error::RuntimeError, session::Env},
    connector::{CommitRecord, Place},
    error::SinkError,
};

impl Guard {
    /// The record of a new transaction. `None` if the job must check the destination itself: it has other claims than
    /// those in `place`, or they do not have its last commit.
    pub(crate) async fn record(
        &self,
        env: &Env,
        place: &Place,
        txn: TxnId,
    ) -> Result<Option<CommitRecord>, RuntimeError> {
        if !matches!(&self.stores[..], [only] if only.place == *place) {
            return Ok(None);
        }
        let is_publishing = {
            let known = self.known();
            known.decided.keys().any(|txn| !known.recorded.contains(txn))
        };
        if is_publishing {
            // Publishing changes the records.
            env.status.until_fewer_than(1).await?;
        }
        let known = self.known();
        let predecessor = match (known.recorded.last(), &known.published) {
            (Some(txn), _) => Some(*txn),
            (None, Some(write)) if write.places != self.places || write.handle.is_empty() => return Ok(None),
            (None, published) => published.as_ref().map(|write| write.txn),
        };
        let earlier = known.listed.iter().chain(&known.late).chain(known.undecided.keys()).copied();
        let record = CommitRecord::new(Key::Claim(self.claim).to_string(), txn, predecessor);
        Ok(Some(record.superseding(earlier, known.accepted)))
    }

    /// Adds the payload to a record that its transaction holds.
    pub(crate) fn prepared(
        &self,
        env: &Env,
        record: &CommitRecord,
        txn: TxnId,
        payload: &Payload,
        is_complete: bool,
    ) -> CommitRecord {
        self.known().undecided.insert(txn, payload.clone());
        record.clone().prepared(self.commit_value(env, payload.clone()), is_complete)
    }

    /// Names the reason for a writer's failure if the destination shows one: another owner, or a lost commit. Otherwise
    /// the claim is held afterwards, unless the destination is down.
    pub(crate) async fn diagnose(&self, env: &Env, limit: Limit) -> Result<(), RuntimeError> {
        env.status.until_fewer_than(1).await?;
        match self.check(env, limit).await {
            Ok(_) | Err(RuntimeError::Sink { error: SinkError::Retry { .. }, .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }
}
