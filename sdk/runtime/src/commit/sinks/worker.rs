//! Opens the clients of an engine's worker: its own, and those of removed workers.

use ratified_protocol::{ClientItem, ClientName, TxnState};

use crate::{
    api::{ClientQuery, CoordinatorApi, TxnQuery},
    commit::{
        error::{Result, RuntimeError},
        formats::SnapshotElement,
        policy::{SinkName, Worker},
        recover::{Finished, Recovery},
        rules::{
            ClientProgress, ClientToOpen, MAX_RECOVERY_ATTEMPTS, PreparedTxnOrigin, RecoveryInput, RecoveryRules,
            check_history, check_restore, clients_to_open, filter_sink_client,
        },
        settle::{list_transactions, whole},
        takeover::Opened,
    },
    connector::Slot,
    error::ApiError,
};

const PAGE_SIZE: u32 = 1000;

pub(super) struct WorkerOpen<'a> {
    pub(super) recovery: &'a mut Recovery,
    /// The session's client, which has the deadline of `open`.
    pub(super) coordinator: CoordinatorApi,
    pub(super) name: &'a SinkName,
    pub(super) worker: Worker,
    /// The transactions in the restored snapshots.
    pub(super) named: &'a [SnapshotElement],
}

impl WorkerOpen<'_> {
    pub(super) async fn run(mut self) -> Result<Opened> {
        for element in self.named {
            self.coordinator.expect_store(&element.store)?; // The coordinator's database must be the snapshot's.
        }
        let client = self.name.client(self.worker.slot())?;
        self.check_before_fencing(&client).await?;
        self.reopen_known_store(&client).await?;
        for _ in 0..MAX_RECOVERY_ATTEMPTS {
            if let Some(own) = self.open_once().await.map_err(|error| self.recovery.finisher.explain(error))? {
                return Ok(own);
            }
        }
        Err(RuntimeError::Contended { client })
    }

    /// Rejects a rewind before any epoch is raised, so that a duplicate submission leaves the running job alone. The
    /// check is repeated after fencing, when its result can no longer change.
    async fn check_before_fencing(&self, client: &ClientName) -> Result<()> {
        if let Some(store) = &self.recovery.context.pending.open(client).await?.contents().store {
            self.coordinator.expect_store(store)?;
        }
        // With a separate tracker of the store's identity, `reopen_known_store` does not count this as a contact.
        let coordinator = self.coordinator.with_own_store_tracker();
        if let Some(store) = self.coordinator.known_store() {
            coordinator.expect_store(&store)?;
        }
        let findings = match self.survey(&coordinator).await {
            // A coordinator with a restored store responds only to `open`, and no job runs on it before that.
            Err(RuntimeError::Coordinator(ApiError::StoreChanged { .. } | ApiError::Rejected(_))) => return Ok(()),
            findings => findings?,
        };
        check_restore(&self.recovery.rules, &findings)?; // A *rewind* restores a checkpoint older than the output.
        let named: Vec<_> = self.named.iter().map(|one| ((one.txn_id, one.client.clone()), one.checkpoint)).collect();
        // Rejects a checkpoint of another sink, or one from before an earlier rewind.
        check_history(&self.recovery.rules, self.name, &named, &findings)
    }

    /// Opens the worker's own client first, if the worker has used a coordinator before. A store that was restored
    /// since rejects all other requests, until the response to `open` has shown that an operator accepts it.
    async fn reopen_known_store(&self, client: &ClientName) -> Result<()> {
        let is_noted = self.recovery.context.pending.open(client).await?.contents().store.is_some();
        if !is_noted && self.coordinator.known_store().is_none() {
            return Ok(());
        }
        let own = ClientToOpen { client: client.clone(), slot: self.worker.slot(), may_create: false };
        match self.recovery.open_client(own).await {
            Err(RuntimeError::ClientUnknown { .. }) => Ok(()),
            opened => opened.map(drop),
        }
    }

    /// Returns `None` if another worker has committed a transaction that was to be aborted.
    async fn open_once(&mut self) -> Result<Option<Opened>> {
        let listed = clients_of(&self.coordinator, self.name).await?;
        let mut clients = Vec::new();
        for client in clients_to_open(self.name, self.worker, &listed, self.recovery.context.settings.first_start)? {
            clients.push(self.recovery.open_client(client).await?);
        }
        // With the epochs raised, this second listing misses no transaction of an earlier owner.
        let findings = self.survey(&self.coordinator).await?;
        match self.recovery.recover(&mut clients, self.named, findings).await? {
            Finished::Done => Ok(Some(clients.swap_remove(0))), // The worker's own client is the first.
            Finished::ReadAgain => Ok(None),
        }
    }

    async fn survey(&self, coordinator: &CoordinatorApi) -> Result<RecoveryInput> {
        let clients = clients_of(coordinator, self.name).await?;
        let mut findings = RecoveryInput::default();
        findings.clients.extend(clients.iter().map(|(_, item)| ClientProgress::of(item)));
        let has_no_checkpoint = matches!(self.recovery.rules, RecoveryRules::Engine { restored: None, .. });
        if has_no_checkpoint && clients.iter().any(|(_, item)| item.count(TxnState::Prepared) > 0) {
            let client_prefix = Some(self.name.prefix());
            let query = TxnQuery { state: Some(TxnState::Prepared), client_prefix, ..TxnQuery::default() };
            let prepared = list_transactions(coordinator, query).await?;
            findings.prepared.extend(prepared.into_iter().filter_map(|txn| PreparedTxnOrigin::of(self.name, txn)));
        }
        Ok(findings)
    }
}

async fn clients_of(coordinator: &CoordinatorApi, name: &SinkName) -> Result<Vec<(Slot, ClientItem)>> {
    let mut query = ClientQuery { sink: Some(name.to_string()), page_size: Some(PAGE_SIZE), ..ClientQuery::default() };
    let mut clients = Vec::new();
    loop {
        let page = whole("clients", coordinator.clients(&query).await?)?;
        clients.extend(page.items.into_iter().filter_map(|item| filter_sink_client(name, item)));
        query.page_token = page.next_page_token;
        if query.page_token.is_none() {
            return Ok(clients);
        }
    }
}
