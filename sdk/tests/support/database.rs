//! Scripts the direct commits of a [`MemorySink`].

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Mutex, MutexGuard},
};

use async_trait::async_trait;
use ratified::{
    SinkError, TxnContext, TxnId,
    spi::MemoryContents,
    testkit::{MemoryHooks, MemorySink, SinkCall, SinkMethod},
};
use tokio::sync::watch;

/// What happens to a direct commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fate {
    Succeeds,
    LosesResponse,
    /// The transaction stays open on the server.
    LosesRequest,
    TimesOut,
    ViolatesConstraint,
    /// Waits for [`Database::release`] before it commits.
    HeldBefore,
    HeldAfter,
}

#[derive(Debug, Default)]
pub(crate) struct Script {
    pub(crate) fates: VecDeque<Fate>,
    pub(crate) decided: BTreeMap<TxnId, Fate>,
    pub(crate) lacks_claims: bool,
    pub(crate) fails_settles: bool,
    pub(crate) settles: usize,
}

/// Clones share the contents and the script.
#[derive(Clone, Default)]
pub(crate) struct Database {
    memory: MemorySink<u64>,
    script: Arc<Mutex<Script>>,
    is_holding: watch::Sender<bool>,
}

impl Database {
    pub(crate) fn sink(&self) -> MemorySink<u64> {
        let has_claims = !self.script().lacks_claims;
        self.memory.clone().direct_commit(true).store_claims(has_claims).hooks(self.clone())
    }

    pub(crate) fn script(&self) -> MutexGuard<'_, Script> {
        self.script.lock().unwrap()
    }

    pub(crate) fn rows(&self) -> Vec<u64> {
        self.memory.visible()
    }

    pub(crate) fn has_open_transaction(&self) -> bool {
        self.memory.with_contents(|contents| !contents.open.is_empty())
    }

    pub(crate) fn roll_back_open_transactions(&self) {
        self.memory.with_contents(|contents| contents.open.clear());
    }

    pub(crate) fn backup(&self) -> MemoryContents<u64> {
        self.memory.with_contents(|contents| contents.clone())
    }

    /// Open transactions stay open.
    pub(crate) fn restore(&self, backup: MemoryContents<u64>) {
        self.memory.with_contents(|contents| {
            let replaced = std::mem::replace(contents, backup);
            contents.open = replaced.open;
        });
    }

    pub(crate) async fn until_held(&self) {
        self.is_holding.subscribe().wait_for(|is_holding| *is_holding).await.unwrap();
    }

    pub(crate) fn release(&self) {
        self.is_holding.send_replace(false);
    }

    async fn hold(&self) {
        self.is_holding.send_replace(true);
        self.is_holding.subscribe().wait_for(|is_holding| !is_holding).await.unwrap();
    }

    fn next_fate(&self, txn: &TxnContext) -> Fate {
        let mut script = self.script();
        let fate = script.fates.pop_front().unwrap_or(Fate::Succeeds);
        assert_eq!(script.decided.insert(txn.txn_id, fate), None, "a decision was retried under the same id");
        fate
    }
}

#[async_trait]
impl MemoryHooks<u64> for Database {
    async fn before(&self, call: SinkCall<'_>) -> Result<(), SinkError> {
        if call.method == SinkMethod::Settle {
            let mut script = self.script();
            script.settles += 1;
            return if script.fails_settles { Err(SinkError::determinate("the database is down")) } else { Ok(()) };
        }
        let (SinkMethod::Decide, Some(txn)) = (call.method, call.txn) else { return Ok(()) };
        match self.next_fate(txn) {
            Fate::LosesRequest => return Err(SinkError::indeterminate("no response")),
            Fate::ViolatesConstraint => return Err(SinkError::invalid_record("a constraint is violated")),
            Fate::TimesOut => self.memory.with_contents(|contents| contents.open.retain(|key, _| key.1 != txn.txn_id)),
            Fate::HeldBefore => self.hold().await,
            Fate::Succeeds | Fate::LosesResponse | Fate::HeldAfter => {}
        }
        Ok(())
    }

    async fn after(&self, call: SinkCall<'_>, error: Option<&SinkError>) -> Result<(), SinkError> {
        let (SinkMethod::Decide, Some(txn), None) = (call.method, call.txn, error) else { return Ok(()) };
        let fate = self.script().decided[&txn.txn_id];
        match fate {
            Fate::LosesResponse => return Err(SinkError::indeterminate("no response")),
            Fate::HeldAfter => self.hold().await,
            _ => {}
        }
        Ok(())
    }
}
