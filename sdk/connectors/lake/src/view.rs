//! A loaded table as one client sees it, and whether it still has the history that the client's receipts record.

use std::{collections::BTreeMap, sync::Arc};

use ratified_runtime::{ClientName, SinkError, TxnId, author::Version};

use crate::{
    format::Table,
    staging::{Proof, Staging},
    stored::Receipt,
    target::Target,
};

pub(crate) struct View {
    pub(crate) table: Arc<dyn Table>,
    pub(crate) staging: Staging,
    /// The table's id, version and head, in the form that a receipt would store.
    pub(crate) state: Receipt,
}

pub(crate) struct Inspected {
    pub(crate) view: View,
    /// Set if the table was restored or recreated, and its staging directory was not. It says what differs.
    pub(crate) contradiction: Option<String>,
}

impl View {
    pub(crate) async fn find(target: &Target, client: &ClientName) -> Result<Option<Self>, SinkError> {
        let Some(table) = target.find().await? else { return Ok(None) };
        Self::of(target, client, table).await.map(Some)
    }

    async fn of(target: &Target, client: &ClientName, table: Arc<dyn Table>) -> Result<Self, SinkError> {
        let staging = Staging::new(table.storage(), &target.settings, client)?;
        let head = table.head(&staging.key).await?;
        let table_version = table.version();
        let state = Receipt { version: Version, table: table.id(), table_version, head, claims: BTreeMap::new() };
        Ok(Self { table, staging, state })
    }

    /// Like [`inspect`](Self::inspect), but may skip the load, and so miss a loss in the last five seconds. That
    /// suffices for the claim records, because `commit` and `verify_committed` always load the table.
    pub(crate) async fn inspect_recent(target: &Target, client: &ClientName) -> Result<Option<Inspected>, SinkError> {
        if let Some(intact) = target.memories.with(client, |memory| memory.intact())
            && let Some(table) = target.recent().await?
            && let view = Self::of(target, client, table).await?
            && view.state == intact
        {
            return Ok(Some(Inspected { view, contradiction: None }));
        }
        Self::inspect(target, client, None).await
    }

    /// Loads the table and compares it with `known`, an earlier state, or else with the latest receipt. A state that
    /// has just passed this check (`intact`) is not compared again. `None` if the table does not exist.
    pub(crate) async fn inspect(
        target: &Target,
        client: &ClientName,
        mut known: Option<Receipt>,
    ) -> Result<Option<Inspected>, SinkError> {
        if known.is_none() {
            if let Some(intact) = target.memories.with(client, |memory| memory.intact())
                && let Some(view) = Self::find(target, client).await?.filter(|view| view.state == intact)
            {
                return Ok(Some(Inspected { view, contradiction: None }));
            }
            let Some(table) = target.recent().await? else { return Ok(None) };
            known = Staging::new(table.storage(), &target.settings, client)?.latest_receipt().await?;
        }
        // Loaded after the receipts, which a concurrent commit could otherwise make look newer than the table.
        let Some(view) = Self::find(target, client).await? else { return Ok(None) };
        let contradiction = view.contradiction(known).await?;
        if contradiction.is_none() {
            target.memories.with(client, |memory| memory.found_intact(&view.state));
        }
        Ok(Some(Inspected { view, contradiction }))
    }

    /// Explains why this state cannot descend from `known`.
    pub(crate) async fn contradiction(&self, known: Option<Receipt>) -> Result<Option<String>, SinkError> {
        let Some(known) = known else { return Ok(None) };
        let of_head = if known.head == self.state.head { None } else { self.receipt_of_head().await? };
        let contradiction = known.contradiction(&self.state, of_head.as_ref());
        // If a snapshot still has the commit, the catalog has dropped only the head. That gets an error of its own,
        // because the remedy for lost history would duplicate rows.
        if let Some(replaced) = known.head.filter(|head| contradiction.is_some() && Some(*head) != self.state.head) {
            self.table.check_not_appended(&self.staging.key, replaced).await?;
        }
        Ok(contradiction)
    }

    pub(crate) async fn receipt_of_head(&self) -> Result<Option<Receipt>, SinkError> {
        let Some(head) = self.state.head else { return Ok(None) };
        Ok(self.staging.proof(head).await?.and_then(Proof::into_receipt))
    }

    /// Whether a job's transaction is newer than the head. If history was lost, its receipt proves nothing.
    pub(crate) fn is_after_head(&self, txn: TxnId) -> bool {
        Some(txn) > self.state.head
    }
}
