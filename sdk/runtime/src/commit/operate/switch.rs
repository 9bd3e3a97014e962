//! Moves a client's state from its coordinator into its destination. Each step can be repeated after a crash.
//!
//! The job opens its client at the old coordinator, which finishes pending commits, and commits its position once more
//! without output. It copies the snapshots, and then writes that commit as its first head, with an epoch above the
//! coordinator's. The switch is repeated while the coordinator has a later commit than the destination.
//!
//! The state moves from an earlier sink in the same way, while that has the higher epoch.

use std::sync::Arc;

use ratified_protocol::{ClientName, Epoch};

use crate::commit::{
    error::{Result, RuntimeError},
    formats::Action,
    inspect::Inspector,
    settle::HeadRecords,
    takeover::{DynSinkBuilder, Imported, Inspection, Ownership},
};

const EFFECT: &str = "moves the job's state into its destination";

impl DynSinkBuilder {
    /// The builder for the earlier coordinator, if that has newer state than the destination.
    pub(crate) async fn before_switch(&self, client: &ClientName) -> Result<Option<Self>> {
        let mut earlier = self.clone();
        if let Some(sink) = earlier.settings.earlier_sink.take() {
            earlier.sink = sink;
            earlier.authority = Arc::new(HeadRecords::new());
            let theirs = earlier.stored(client).await?;
            let own = self.stored(client).await?;
            // A crash during the import leaves an epoch without a commit.
            let is_newer = theirs.last_txn() > own.last_txn() || theirs.epoch() > own.epoch();
            return Ok(is_newer.then_some(earlier));
        }
        let Some(authority) = earlier.settings.earlier_authority.take() else { return Ok(None) };
        earlier.authority = authority;
        let coordinated = earlier.stored(client).await?;
        if coordinated.item.is_none() {
            return Ok(None);
        }
        let own = self.stored(client).await?;
        Ok((own.item.is_none() || coordinated.last_txn() > own.last_txn()).then_some(earlier))
    }

    /// Fences the owner at this builder's coordinator, and finishes its commits. Returns the state to import, if any.
    pub(crate) async fn export(mut self, client: &ClientName) -> Result<Option<Imported>> {
        self.settings.action = Some(self.switch_action());
        self.settings.opener = Some(Arc::new(Ownership::new(Arc::default(), None)));
        let mut sink = self.clone().open(client.clone()).await?;
        let epoch = Epoch::new(sink.next_sequence().0);
        let recorded = match sink.position().map(<[u8]>::to_vec) {
            Some(position) => sink.commit_action(&position).await,
            None => Ok(()),
        };
        recorded.and(sink.close().await)?;
        let found = self.stored(client).await?;
        if found.epoch() != Some(epoch) {
            return Err(RuntimeError::Contended { client: client.clone() });
        }
        Ok(found.last.map(|last| Imported { epoch, last }))
    }

    /// Writes the first head record.
    pub(crate) async fn import(mut self, client: &ClientName, imported: Imported) -> Result<()> {
        self.settings.action = Some(self.switch_action());
        self.settings.opener = None;
        self.settings.imported = Some(imported);
        self.open(client.clone()).await?.close().await
    }

    fn switch_action(&self) -> Action {
        Action::now(self.settings.owner.to_string(), EFFECT, "")
    }

    async fn stored(&self, client: &ClientName) -> Result<Inspection> {
        match self.authority.coordinator() {
            Some(api) => {
                Inspection::of(&api.with_own_store_tracker().with_retry_limit(self.settings.open_limit()), client).await
            }
            None => Inspector::new(self).await?.glance(client).await,
        }
    }
}
