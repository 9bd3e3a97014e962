//! Lets a command take a client over only if its epoch and its last commit are as they were inspected.

use std::sync::Arc;

use async_trait::async_trait;
use ratified_protocol::{AcceptRequest, ClientName, Epoch, Incarnation, OpenRequest, OpenResponse, ShortText, TxnId};
use uuid::Uuid;

use super::{ClientOpener, DynSinkBuilder, Inspection, Repair, opener::FirstStartProof};
use crate::{
    api::CoordinatorApi,
    boxed::boxed,
    commit::{
        error::{Result, RuntimeError},
        rules::{Condition, interpret_client_response},
    },
};

#[derive(Debug)]
pub(crate) struct Unchanged {
    epoch: Option<Epoch>,
    last: Option<TxnId>,
}

impl Unchanged {
    pub(crate) fn since(found: &Inspection) -> Self {
        Self { epoch: found.epoch(), last: found.last_txn() }
    }

    /// Raises the epoch at the coordinator only.
    pub(crate) async fn fence(&self, builder: &DynSinkBuilder, client: &ClientName) -> Result<OpenResponse> {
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
    ) -> Result<OpenResponse> {
        let opened = interpret_client_response(client, coordinator.open(client, &request).await)?;
        let is_unchanged = opened.last_committed.as_ref().map(|last| last.txn_id) == self.last;
        if is_unchanged { Ok(opened) } else { Err(RuntimeError::Contended { client: client.clone() }) }
    }
}

impl DynSinkBuilder {
    /// Makes `open` succeed only if the client is as it was inspected. A repair also accepts a restored coordinator.
    pub(crate) async fn require_unchanged(
        &mut self,
        client: &ClientName,
        found: &mut Inspection,
        repair: Option<Repair>,
    ) -> Result<()> {
        if found.item.as_ref().is_some_and(|item| item.unaccepted) && repair.is_some() {
            let reason = ShortText::try_from("accepted by a job command".to_owned()).unwrap_or_default();
            found.item = Some(self.authority.require_coordinator()?.accept(client, &AcceptRequest::new(reason)).await?);
        }
        self.settings.opener = Some(Arc::new(Unchanged::since(found)));
        // This lets `open` create a client that the inspection did not find.
        self.settings.first_start = true;
        self.settings.repair = repair;
        Ok(())
    }
}
