//! Simulates the local disks on which the jobs keep their pending logs.
//!
//! A *pending log* lists a job's unfinished transactions. The SDK adds a transaction's id before it begins the
//! transaction, so that a restarted job can find and finish it. There is one log for each *client*, which is a job's
//! name at the coordinator.
//!
//! Only adding an id syncs the log. A crash may undo all changes since the last sync, or lose the host's whole disk.

use std::{collections::BTreeMap, sync::Arc};

use async_trait::async_trait;
use ratified_runtime::{
    ClientName, TxnId,
    spi::{PendingContents, PendingError, PendingLog, PendingStore, StoreIdentity},
};

use super::world::{Host, World};

/// The pending logs of all hosts, one for each client on a host.
#[derive(Debug, Default)]
pub struct PendingDisks(BTreeMap<(Host, ClientName), LogState>);

#[derive(Debug, Default)]
struct LogState {
    /// The contents at the last sync.
    durable: PendingContents,
    /// The contents including the unsynced changes.
    current: PendingContents,
}

/// The disk of one host.
pub struct PendingDisk {
    /// The shared state of the run, which holds the disk's contents.
    pub world: World,
    /// The host that owns the disk.
    pub host: Host,
}

/// An open pending log. It refers to one entry of [`PendingDisks`].
struct OpenLog {
    world: World,
    key: (Host, ClientName),
}

/// Applies a crash to the host's disk. One crash in eight loses the whole disk. Half of the others lose the unsynced
/// changes, and the rest lose nothing.
pub fn on_host_crash(world: &World, host: Host) {
    if world.draw_fault_one_in(8) {
        world.count("job disks lost");
        world.pending_disks().0.retain(|(owner, _), _| *owner != host);
    } else if world.random_below(2) == 0 {
        for (_, log) in world.pending_disks().0.iter_mut().filter(|((owner, _), _)| *owner == host) {
            log.current = log.durable.clone();
        }
    }
}

#[async_trait]
impl PendingStore for PendingDisk {
    async fn open(&self, client: &ClientName) -> Result<Arc<dyn PendingLog>, PendingError> {
        let key = (self.host, client.clone());
        self.world.pending_disks().0.entry(key.clone()).or_default();
        Ok(Arc::new(OpenLog { world: self.world.clone(), key }))
    }
}

impl OpenLog {
    fn with_log<T>(&self, access: impl FnOnce(&mut LogState) -> T) -> T {
        access(self.world.pending_disks().0.entry(self.key.clone()).or_default())
    }
}

#[async_trait]
impl PendingLog for OpenLog {
    fn contents(&self) -> PendingContents {
        self.with_log(|log| log.current.clone())
    }

    // Adds a transaction and syncs the log. The sleep is the duration of the sync.
    async fn begin(&self, id: TxnId) -> Result<(), PendingError> {
        self.world.sleep_up_to(6).await;
        self.with_log(|log| {
            log.current.entries.entry(id).or_default();
            log.durable = log.current.clone();
        });
        Ok(())
    }

    // Like `begin`, for a transaction whose output is written at least once instead of exactly once. The log lists
    // those separately.
    async fn begin_at_least_once(&self, id: TxnId) -> Result<(), PendingError> {
        self.world.sleep_up_to(6).await;
        self.with_log(|log| {
            log.current.at_least_once.insert(id);
            log.durable = log.current.clone();
        });
        Ok(())
    }

    // Stores the transaction's *handle*: the data that the sink needs to commit or abort it, such as a file's name.
    async fn attach(&self, id: TxnId, handle: Vec<u8>) -> Result<(), PendingError> {
        self.with_log(|log| log.current.entries.insert(id, Some(handle)));
        Ok(())
    }

    async fn remove(&self, id: TxnId) -> Result<(), PendingError> {
        self.with_log(|log| {
            log.current.entries.remove(&id);
            log.current.at_least_once.remove(&id);
        });
        Ok(())
    }

    // Stores the identity of the coordinator's store, so that the job notices if that store is replaced.
    async fn note_store(&self, store: StoreIdentity) -> Result<(), PendingError> {
        self.with_log(|log| log.current.store = Some(store));
        Ok(())
    }
}
