//! Opens a client whose coordinator and destination disagree, on condition that neither changes after its inspection.
//!
//! A command inspects the coordinator and the destination without opening the client. After confirmation, it opens the
//! client on condition that the epoch and the last commit are unchanged. It then commits the new position without
//! output.
//!
//! A command that resolves a stop records the newest transaction that it has seen as accepted, and drops the
//! predecessor. `seek --to destination` takes the position and the predecessor from the newest `commit` record instead.
//! `JobSink`'s `open_from_destination` runs the same repair if a normal `open` finds a disagreement. If that commit is
//! still staged, the repair publishes it. If its data turns out to be lost, the repair starts again from the commit
//! before it. If it is neither staged nor done and the sink cannot list its commits, a repeated `commit` shows whether
//! it was published.
//!
//! A client without state repairs itself if its destination is new; see [`super::start_over`].
//!
//! `job/advice/diagnosis.rs` collects the facts about a stop: how the destination's last commit compares with the
//! job's, whether it has rows, and whether the source can repeat its input. The pure function in `job/advice/remedy.rs`
//! chooses the remedies from them.
//!
//! `skip` runs the ordinary driver twice. The first run aborts every checkpoint, and its error names the input. The
//! second run may reject exactly that input.
//!
//! A claim names its process, so a command on the same host can tell whether the job still runs. For another host it
//! cannot, and asks for `--force`. Exactly once does not depend on this, since a command fences like any other owner.

use std::sync::Arc;

use async_trait::async_trait;
use ratified_protocol::{
    AcceptRequest, ClientName, Code, Epoch, Incarnation, OpenRequest, OpenResponse, ShortText, TxnId,
};
use uuid::Uuid;

use crate::{
    api::CoordinatorApi,
    boxed::boxed,
    commit::{
        error::RuntimeError,
        error_kinds::Loss,
        formats::Liveness,
        inspect::{Inspection, Inspector, Published},
        rules::{Condition, interpret_client_response},
        sinks::DynJobSink,
        takeover::{ClientOpener, DynSinkBuilder, FirstStartProof},
    },
    error::ApiError,
};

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

    /// Whether the job continues from this transaction or a later one.
    pub(crate) fn keeps(&self, txn: TxnId) -> bool {
        self.adopts.as_ref().is_some_and(|adopted| adopted.write.txn >= txn)
    }

    /// Whether a decided commit is dropped without an attempt to publish it.
    pub(crate) fn discards(&self, txn: TxnId) -> bool {
        self.discards_pending && !self.keeps(txn)
    }
}

impl DynSinkBuilder {
    /// Makes `open` succeed only if the client is as it was inspected. A repair also accepts a restored coordinator.
    pub(crate) async fn require_unchanged(
        &mut self,
        client: &ClientName,
        found: &mut Inspection,
        repair: Option<Repair>,
    ) -> Result<(), RuntimeError> {
        if found.item.as_ref().is_some_and(|item| item.unaccepted) && repair.is_some() {
            let reason = ShortText::try_from("accepted by a job command".to_owned()).unwrap_or_default();
            found.item = Some(self.authority.require_coordinator()?.accept(client, &AcceptRequest::new(reason)).await?);
        }
        self.settings.opener = Some(Arc::new(Unchanged::since(found)));
        self.settings.first_start = true;
        self.settings.repair = repair;
        Ok(())
    }
}

/// Opens a client. If its coordinator and its destination disagree, it continues after the destination's last commit.
pub(crate) async fn open_from_destination(
    builder: DynSinkBuilder,
    client: ClientName,
) -> Result<DynJobSink, RuntimeError> {
    let error = match builder.clone().open(client.clone()).await {
        Err(error) if is_disagreement(&error) => error,
        opened => return opened,
    };
    let mut inspector = Inspector::new(&builder).await?;
    loop {
        let failure = match boxed(adopt_last_commit(builder.clone(), &inspector, client.clone(), error.clone())).await {
            Err(failure) if Loss::of(&failure) == Some(Loss::PartlyPublished) => failure,
            opened => return opened,
        };
        if !boxed(inspector.disregard_lost_commit(&client)).await? {
            return Err(failure);
        }
    }
}

/// `error` is the disagreement that a normal `open` has reported.
async fn adopt_last_commit(
    mut builder: DynSinkBuilder,
    inspector: &Inspector,
    client: ClientName,
    error: RuntimeError,
) -> Result<DynJobSink, RuntimeError> {
    let mut found = inspector.inspect(&client).await?;
    let has_other_store = found.has_other_store || builder.authority.was_replaced(&builder, &client).await?;
    let cannot_continue = |reason| RuntimeError::CannotContinue { client: client.clone(), reason, fact: None };
    if let Some((Liveness::Running, holder)) = &found.holder {
        return Err(cannot_continue(format!("{holder} is running and writes there. Stop it, or rename one program")));
    }
    if found.problem.is_none() && found.pending == 0 && !has_other_store {
        return Err(error);
    }
    let adopted = match Published::verified(inspector.published(&client).await?) {
        // The output may have been restored without its records.
        Ok(None) if found.newest_record.is_none() && found.has_published => Err("it has no commit record".to_owned()),
        adopted => adopted.map_err(|why| why.to_string()),
    };
    let adopted = match adopted {
        Ok(adopted) => adopted,
        Err(_) if error.is_loss() => return Err(error),
        Err(why) => {
            return Err(cannot_continue(format!(
                "{why}. Only if the source still has all input, empty the destination and start over under a new \
                 client name. Otherwise keep it, and start a new client after the last record that it has"
            )));
        }
    };
    let position = adopted.as_ref().map(|adopted| adopted.position.clone()).unwrap_or_default();
    let repair = Repair::of(&found, true, adopted);
    builder.require_unchanged(&client, &mut found, Some(repair)).await?;
    let mut sink = builder.open(client.clone()).await?;
    if let Err(error) = sink.commit_action(&position).await {
        let _ = sink.close().await;
        return Err(error);
    }
    tracing::warn!(%client, "the coordinator and the destination disagreed; continuing after the destination's last commit");
    Ok(sink)
}

fn is_disagreement(error: &RuntimeError) -> bool {
    match error {
        RuntimeError::SinkAhead { .. } | RuntimeError::ClientUnknown { .. } | RuntimeError::NotRegistered { .. } => {
            true
        }
        RuntimeError::Coordinator(cause) => {
            matches!(cause, ApiError::StoreChanged { .. }) || cause.code() == Some(Code::StoreRestored)
        }
        other => other.is_loss(),
    }
}

/// Opens a client only if it has this epoch and this last commit.
#[derive(Debug)]
pub(crate) struct Unchanged {
    epoch: Option<Epoch>,
    last: Option<TxnId>,
}

impl Unchanged {
    pub(crate) fn since(found: &Inspection) -> Self {
        Self { epoch: found.item.as_ref().map(|item| item.epoch), last: found.last.as_ref().map(|last| last.txn_id) }
    }

    /// Raises the epoch at the coordinator only.
    pub(crate) async fn fence(
        &self,
        builder: &DynSinkBuilder,
        client: &ClientName,
    ) -> Result<OpenResponse, RuntimeError> {
        let request = OpenRequest { owner: Some(builder.settings.owner.clone()), ..self.next_request() };
        self.open(builder.authority.require_coordinator()?, client, request, boxed(async { Ok(()) })).await
    }
}

#[async_trait]
impl ClientOpener for Unchanged {
    fn next_request(&self) -> OpenRequest {
        OpenRequest { if_epoch: self.epoch, ..OpenRequest::new(Incarnation::new(Uuid::new_v4())) }
    }

    fn condition(&self) -> Condition {
        Condition::Unchanged { epoch: self.epoch, last: self.last }
    }

    async fn open(
        &self,
        coordinator: &CoordinatorApi,
        client: &ClientName,
        request: OpenRequest,
        _: FirstStartProof<'_>,
    ) -> Result<OpenResponse, RuntimeError> {
        let opened = interpret_client_response(client, coordinator.open(client, &request).await)?;
        let is_unchanged = opened.last_committed.as_ref().map(|last| last.txn_id) == self.last;
        if is_unchanged { Ok(opened) } else { Err(RuntimeError::Contended { client: client.clone() }) }
    }
}
