//! Notices that a client last ran with another kind of sink in the same database, which then has its position.
//!
//! An owner always takes an epoch above those in both sinks' records, so the higher epoch shows which sink ran last.

use std::collections::BTreeMap;

use ratified_protocol::{ClientName, Epoch};
use serde::de::DeserializeOwned;

use super::Inspection;
use crate::{
    commit::{
        claims::store_error,
        error::{Conflict, Result},
        formats::{ClaimValue, CommitValue, Envelope, Liveness, Records},
        rules::{HeadCommit, HeadValue, heads_in},
    },
    connector::{Key, Services},
};

/// One consistent reading of the other sink's records.
pub(crate) struct OtherSink {
    pub(super) epoch: Option<Epoch>,
    records: Records,
    values: BTreeMap<Key, Vec<u8>>,
}

impl OtherSink {
    pub(crate) async fn read(services: &Services, client: &ClientName) -> Result<Self> {
        let stored = services.other_records(client).await.map_err(store_error)?;
        let values: BTreeMap<_, _> =
            stored.into_iter().filter_map(|(key, value)| Some((Key::parse(&key)?, value))).collect();
        let records = Records(values.keys().copied().collect());
        Ok(Self { epoch: heads_in(std::slice::from_ref(&records)).epoch(), records, values })
    }

    /// `own` is the epoch in this sink's records.
    pub(crate) fn check(&self, client: &ClientName, own: Option<Epoch>) -> Result<()> {
        if self.ran_after(own) {
            let fact =
                "the job last ran with another kind of sink or with other control tables, and its position is there";
            Err(Conflict::OtherSink.error(client, fact.to_owned()))
        } else if own.is_none() && self.epoch.is_none() && self.records.txns().next().is_some() {
            let fact = "a job of this name with a state directory or a coordinator has written to this database with \
                        another kind of sink";
            Err(Conflict::CoordinatedWriter.error(client, fact.to_owned()))
        } else {
            Ok(())
        }
    }

    /// A run that has ended without a commit does not count.
    pub(crate) fn ran_after(&self, own: Option<Epoch>) -> bool {
        self.epoch > own && (self.last_commit().is_some() || self.holder().is_some())
    }

    /// The job's state in that sink. It counts as pending unless all sinks have published its last commit.
    pub(crate) fn inspect(&self) -> Result<Inspection> {
        let last = self.last_commit();
        let is_pending = match &last {
            Some(last) => Envelope::from_payload(&last.payload)?.handle.is_some() && !self.records.is_done(last.txn),
            None => false,
        };
        // There is no coordinator's row and no engine. The checkpoint number is not used here, so 1 stands in.
        let found = Inspection::with(None, last.map(|last| last.reported(1)), false)?;
        Ok(Inspection { pending: usize::from(is_pending), holder: self.holder(), ..found })
    }

    fn value<T: DeserializeOwned>(&self, key: Key) -> Option<T> {
        serde_json::from_slice(self.values.get(&key)?).ok()
    }

    /// The commit of the newest head, or a direct commit after it.
    fn last_commit(&self) -> Option<HeadCommit> {
        let heads = heads_in(std::slice::from_ref(&self.records));
        let head = heads.written().find_map(|(head, _)| self.value::<HeadValue>(Key::Head(head)));
        let direct = self.records.txns().filter_map(|txn| {
            let CommitValue { payload, .. } = self.value(Key::Commit(txn))?;
            Some(HeadCommit { txn, payload })
        });
        direct.chain(head.and_then(|head| head.commit)).max_by_key(|commit| commit.txn)
    }

    fn holder(&self) -> Option<(Liveness, String)> {
        let holders = self.records.claims().filter_map(|claim| {
            let ClaimValue { owner, process, .. } = self.value(Key::Claim(claim))?;
            Some((process.map_or(Liveness::Unknown, |process| process.liveness(claim.token)), owner))
        });
        holders.filter(|(liveness, _)| *liveness != Liveness::Ended).max()
    }
}
