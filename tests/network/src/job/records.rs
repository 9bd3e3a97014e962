//! The database's objects as a store of claims or of snapshots.

use async_trait::async_trait;
use ratified_runtime::{Cause, SinkError, author::ClaimStore, job::StateStore};

use super::{
    choices::Choice,
    link::{Link, is_about_copies},
    situations::Situation,
};

/// The objects below a prefix.
pub(super) struct Objects {
    pub(super) link: Link,
    pub(super) prefix: String,
}

impl Objects {
    fn name(&self, key: &str) -> String {
        format!("{}{key}", self.prefix)
    }

    /// Whether this write becomes visible in two steps, as that of a file does. Heartbeats and flags are read while
    /// they change, so a store must replace them atomically.
    fn tears(&self, name: &str) -> bool {
        let sim = &self.link.sim;
        if is_about_copies(name) {
            let is_new = sim.state().database.get(name).is_none();
            return is_new && sim.strikes(Choice::TornRecord, 20);
        }
        sim.strikes(Choice::TornRecord, 8)
    }

    /// Writes the start of a value. The process then crashes, or is slow to write the rest.
    async fn put_start(&self, name: &str, value: &[u8]) -> Result<(), SinkError> {
        let link = &self.link;
        let length = link.sim.pick(&[0, value.len() / 2, value.len() - 1]);
        let label = format!("put {length} bytes of {name}");
        link.write(&label, |database| database.set(name.to_owned(), Some(value[..length].to_vec()))).await?;
        if link.sim.one_in(3) {
            link.sim.world.sleep_up_to(link.sim.max_commit_delay_ms()).await;
        } else {
            link.crash().await;
        }
        Ok(())
    }
}

#[async_trait]
impl ClaimStore for Objects {
    async fn list(&self) -> Result<Vec<String>, SinkError> {
        self.link.life().has_listed = true;
        self.link.read(|database| database.list(&self.prefix)).await
    }

    async fn get(&self, key: &str) -> Result<Option<Vec<u8>>, SinkError> {
        let value = self.link.read(|database| database.get(&self.name(key))).await?;
        if value.as_ref().is_some_and(|value| serde_json::from_slice::<serde_json::Value>(value).is_err()) {
            self.link.sim.reach(Situation::ReadTornRecord);
        }
        Ok(value)
    }

    async fn put(&self, key: &str, value: &[u8]) -> Result<(), SinkError> {
        let name = self.name(key);
        if !value.is_empty() && self.tears(&name) {
            self.put_start(&name, value).await?;
        }
        self.link.life().has_put_commit_record |= key.starts_with("commit_");
        self.link.set(name, Some(value.to_vec())).await
    }

    async fn delete(&self, key: &str) -> Result<(), SinkError> {
        self.link.set(self.name(key), None).await
    }
}

#[async_trait]
impl StateStore for Objects {
    async fn put(&self, name: &str, bytes: Vec<u8>) -> Result<(), Cause> {
        self.link.set(self.name(name), Some(bytes)).await.map_err(Cause::temporary)
    }

    async fn get(&self, name: &str) -> Result<Option<Vec<u8>>, Cause> {
        self.link.read(|database| database.get(&self.name(name))).await.map_err(Cause::temporary)
    }

    async fn list(&self) -> Result<Vec<String>, Cause> {
        self.link.read(|database| database.list(&self.prefix)).await.map_err(Cause::temporary)
    }

    async fn delete(&self, name: &str) -> Result<(), Cause> {
        let sim = &self.link.sim;
        if self.prefix == SNAPSHOTS {
            let keeps_spares = sim.has(Choice::Coordinator);
            sim.reach(if keeps_spares { Situation::DeletedSpareSnapshot } else { Situation::DeletedSnapshot });
        }
        self.link.set(self.name(name), None).await.map_err(Cause::temporary)
    }
}

/// The prefix of the state store.
pub(super) const SNAPSHOTS: &str = "state/";

pub(super) fn state_store(link: &Link) -> Objects {
    Objects { link: link.clone(), prefix: SNAPSHOTS.to_owned() }
}
