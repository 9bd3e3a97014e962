//! Stores a client's position without its sink, on the condition that the client has not changed.

use ratified_protocol::{ClientName, CommitRequest, Epoch, Incarnation, OpenRequest, Outcome, TxnId};
use uuid::Uuid;

use crate::{
    commit::{
        error::{Result, RuntimeError},
        formats::{Envelope, Lineage},
        rules::{Progress, interpret_ack, interpret_client_response, newest_known_id},
        settle::commit_without_output,
        takeover::DynSinkBuilder,
    },
    connector::Slot,
    ids::IdSource,
};

/// A client's epoch and last commit. Both are absent for a client that does not exist.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Revision {
    pub(crate) epoch: Option<Epoch>,
    pub(crate) last: Option<TxnId>,
}

/// Fences the client's owner and commits a position. An unfinished transaction needs the sink, so it is a conflict.
pub(crate) async fn reposition(
    builder: &DynSinkBuilder,
    client: &ClientName,
    expected: Revision,
    position: Vec<u8>,
) -> Result<Revision> {
    let DynSinkBuilder { sink, authority, settings, .. } = builder;
    let coordinator = authority.require_coordinator()?;
    let incarnation = Incarnation::new(Uuid::new_v4());
    let owner = Some(settings.owner.clone());
    let generation = settings.generation;
    let request =
        OpenRequest { incarnation, owner, create: expected.epoch.is_none(), generation, if_epoch: expected.epoch };
    let opened = interpret_client_response(client, coordinator.open(client, &request).await)?;
    let last = opened.last_committed.as_ref();
    if last.map(|last| last.txn_id) != expected.last || !opened.unfinished.is_empty() {
        return Err(RuntimeError::Contended { client: client.clone() });
    }
    let mut lineage = Lineage::after_last(last)?;
    lineage.leave_for(&sink.capabilities().described().join(", "));
    let payload = lineage.payload(Envelope::new(Slot::new(0), None, Some(position)))?;
    let epoch = Some(opened.epoch);
    let txn_id = IdSource::above(newest_known_id(&opened)).draw()?;
    let checkpoint_id = Some(Progress::resumed(last)?.checkpoint());
    let commit = CommitRequest { epoch, checkpoint_id, payload: Some(payload) };
    commit_without_output(coordinator, client, txn_id, commit).await?;
    interpret_ack(coordinator.ack(client, txn_id, &client.into(), Outcome::Committed).await)?;
    Ok(Revision { epoch, last: Some(txn_id) })
}
