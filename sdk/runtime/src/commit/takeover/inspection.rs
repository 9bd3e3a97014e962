//! A client's state as it is read without opening it, and the repair that an operator can confirm from that.

use ratified_protocol::{ClientItem, ClientName, EndReason, Epoch, LastCommitted, Payload, TxnId, TxnState, WallTime};

use crate::{
    api::CoordinatorApi,
    commit::{
        error::{Result, RuntimeError},
        formats::{Envelope, Lineage, Liveness, Notes, Write},
        rules::Progress,
        settle::client_item,
    },
};

#[derive(Debug, Default)]
pub(crate) struct Inspection {
    /// `None` if the coordinator does not know the client.
    pub(crate) item: Option<ClientItem>,
    pub(crate) last: Option<LastCommitted>,
    pub(crate) position: Option<Vec<u8>>,
    pub(crate) lineage: Lineage, // What the next commit inherits. Its `previous` is the last commit with output.
    /// The number of commits that are decided and not acknowledged, plus 1 for `undecided`.
    pub(crate) pending: usize,
    /// A prepared direct commit. The position depends on its outcome.
    pub(crate) undecided: Option<TxnId>,
    pub(crate) undecided_payload: Option<Payload>,
    /// Whether a commit with output was acknowledged.
    pub(crate) has_published: bool,
    /// A failover has undone the end of that commit, so `open` would publish it again.
    pub(crate) is_mid_commit: bool,
    /// The error with which the job would stop, because the destination is ahead or behind.
    pub(crate) problem: Option<RuntimeError>,
    /// The process that runs the job, or may run it.
    pub(crate) holder: Option<(Liveness, String)>,
    /// A run of the job has begun, but has neither committed nor ended.
    pub(crate) is_in_first_run: bool,
    /// The newest transaction in the destination's records.
    pub(crate) newest_record: Option<TxnId>,
    /// The newest transaction whose output is visible.
    pub(crate) newest_visible: Option<TxnId>,
    /// The coordinator's store was restored or replaced, and the job cannot open it yet.
    pub(crate) has_other_store: bool,
    pub(crate) lacks_claims: bool, // One of the sinks has no store for claims and commit records.
    /// Why the state in the destination seems to be that of another job.
    pub(crate) other_job: Option<String>,
}

impl Inspection {
    /// The position and the lineage that the client has if its undecided commit succeeds.
    pub(crate) fn if_committed(&self) -> Result<Option<Self>> {
        let Some(payload) = &self.undecided_payload else { return Ok(None) };
        let envelope = Envelope::from_payload(payload)?;
        Ok(Some(Self { lineage: Lineage::of(&envelope)?, position: envelope.position, ..Self::default() }))
    }

    pub(crate) fn has_output(&self) -> bool {
        self.lineage.previous.is_some()
    }

    pub(crate) fn last_txn(&self) -> Option<TxnId> {
        self.last.as_ref().map(|last| last.txn_id)
    }

    /// Whether the process that last opened the client still has its claim.
    pub(crate) fn is_held_by_owner(&self) -> bool {
        let owner = self.item.as_ref().and_then(|item| item.owner.as_ref());
        self.holder.as_ref().is_some_and(|(_, holder)| owner == Some(holder))
    }

    pub(crate) async fn of(coordinator: &CoordinatorApi, client: &ClientName) -> Result<Self> {
        Self::read(coordinator, client, false).await
    }

    pub(crate) async fn read(coordinator: &CoordinatorApi, client: &ClientName, is_engine: bool) -> Result<Self> {
        let item = client_item(coordinator, client).await?.filter(|item| !item.forgotten);
        let last = if item.is_some() { coordinator.preserver(client).await?.last_committed } else { None };
        Self::with(item, last, is_engine)
    }

    pub(crate) fn with(item: Option<ClientItem>, last: Option<LastCommitted>, is_engine: bool) -> Result<Self> {
        let position = if is_engine { None } else { Progress::resumed(last.as_ref())?.position().map(<[u8]>::to_vec) };
        let lineage = Lineage::after_last(last.as_ref())?;
        let pending = item.as_ref().map_or(0, |item| item.count(TxnState::Committing) as usize);
        let has_other_store = item.as_ref().is_some_and(|item| item.unaccepted);
        Ok(Self { has_other_store, item, position, pending, lineage, last, ..Self::default() })
    }

    /// Whether the client has a commit, or one that is under way. A command's commit counts too.
    pub(crate) fn has_committed(&self) -> bool {
        self.last.is_some() || self.pending > 0
    }

    /// Whether anything shows that the client is past its first start.
    pub(crate) fn has_run(&self) -> bool {
        self.has_committed() || self.is_in_first_run || self.problem.is_some() || self.has_other_store
    }

    /// The newest transaction that has left a record or output in the destination.
    pub(crate) fn newest_trace(&self) -> Option<TxnId> {
        self.newest_record.max(self.newest_visible)
    }

    pub(crate) fn epoch(&self) -> Option<Epoch> {
        self.item.as_ref().map(|item| item.epoch)
    }
}

/// The last commit that a destination has.
#[derive(Debug, Clone)]
pub(crate) struct Published {
    pub(crate) write: Write,
    pub(crate) payload: Payload,
    pub(crate) position: Vec<u8>,
    /// `false` if the commit is still staged, at least in part.
    pub(crate) is_done: bool,
    /// Whether at least one sink has published it.
    pub(crate) is_visible: bool,
    /// Why its output cannot be verified, as after the table was recreated. The handle is then empty.
    pub(crate) loss: Option<String>,
}

impl Published {
    /// The state of a client that only the destination still knows.
    pub(crate) fn into_inspection(self) -> Result<Inspection> {
        // The destination's record has no commit time, so 0 stands in.
        let mut last = LastCommitted::new(self.write.txn, WallTime::from_unix_millis(0), EndReason::Client);
        last.payload = Some(self.payload);
        let lineage = Lineage::after_last(Some(&last))?;
        let pending = usize::from(!self.is_done);
        Ok(Inspection { last: Some(last), position: Some(self.position), lineage, pending, ..Inspection::default() })
    }

    pub(crate) fn notes(&self) -> Notes {
        let mut lineage = Lineage::after(self.write.txn, &self.payload).unwrap_or_default();
        lineage.notes.has_other_input = Some(lineage.has_other_input());
        lineage.notes
    }
}

/// Makes `open` resolve a difference between the job and its destination, instead of reporting it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Repair {
    /// Decided commits are dropped, because their input will be read again.
    pub(crate) discards_pending: bool,
    /// The destination's commit that the job continues from.
    pub(crate) adopts: Option<Published>,
    /// The job continues from that commit even if a part of it is lost.
    pub(crate) accepts_loss: bool,
    /// The newest transaction in the destination's records that the operator was shown.
    pub(crate) previewed: Option<TxnId>,
    /// The newest transaction whose output was visible then.
    pub(crate) previewed_output: Option<TxnId>,
}

impl Repair {
    pub(crate) fn of(found: &Inspection, discards_pending: bool, adopts: Option<Published>) -> Self {
        Self {
            discards_pending,
            adopts,
            accepts_loss: false,
            previewed: found.newest_record,
            previewed_output: found.newest_visible,
        }
    }

    pub(crate) fn keeps(&self, txn: TxnId) -> bool {
        self.adopts.as_ref().is_some_and(|adopted| adopted.write.txn >= txn)
    }

    pub(crate) fn discards(&self, txn: TxnId) -> bool {
        self.discards_pending && !self.keeps(txn)
    }
}
