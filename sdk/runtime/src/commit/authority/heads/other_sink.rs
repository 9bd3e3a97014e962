//! Notices that a client last ran with another kind of sink in the same database, which then has its position.
//!
//! An owner always takes an epoch above those in both sinks' records, so the higher epoch shows which sink ran last.

use ratified_protocol::{ClientName, Epoch};

use super::log::heads_in;
use crate::{
    commit::{
        claims::{Records, store_error},
        error::{Conflict, RuntimeError},
    },
    connector::Services,
};

pub(crate) struct OtherSink {
    pub(super) epoch: Option<Epoch>,
    has_commits: bool,
}

impl OtherSink {
    pub(crate) async fn read(services: &Services, client: &ClientName) -> Result<Self, RuntimeError> {
        let records = Records::parse(&services.other_records(client).await.map_err(store_error)?);
        let has_commits = records.txns().next().is_some();
        Ok(Self { has_commits, epoch: heads_in(&[records]).epoch() })
    }

    /// `own` is the epoch in this sink's records.
    pub(crate) fn check(&self, client: &ClientName, own: Option<Epoch>) -> Result<(), RuntimeError> {
        if self.epoch > own {
            let fact = "the job last ran with another kind of sink in this database, which has its position";
            Err(Conflict::OtherSink.error(client, fact.to_owned()))
        } else if own.is_none() && self.has_commits {
            let fact = "a job with a state directory or a coordinator has written to this database with another kind of sink";
            Err(Conflict::CoordinatedWriter.error(client, fact.to_owned()))
        } else {
            Ok(())
        }
    }
}
