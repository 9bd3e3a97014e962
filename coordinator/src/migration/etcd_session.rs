//! The etcd that a store is moved to, or from.

use std::{
    collections::BTreeMap,
    pin::pin,
    time::{Duration, Instant},
};

use bytes::Bytes;
use ratified_cluster::{
    Keys, NodeId, View,
    etcd::{Txn, TxnResponse},
    log::{LoadPartition, Loaded},
    machine::{Machine, MachineError, Progress as Goes},
    membership::{ProbeCompares, ReadView},
    migration::{FinishMigration, import_records},
    ownership::{ClaimPartition, ClaimResult, FencingToken},
    schema::{Claim, ClaimState, Meta, Stored},
};
use ratified_protocol::LoadNonce;
use uuid::Uuid;

use super::{MoveError, Progress, ProgressCallback, Step};
use crate::{
    config::Config,
    store::{
        codec,
        etcd::{Gateway, GatewayOptions},
    },
};

/// What a partition holds, by key.
pub(super) type Records = BTreeMap<Bytes, Bytes>;

/// How many lifes of a lease coordinators are waited for that were killed.
const LEASES: u32 = 3;
/// How often it is looked whether they have ended.
const LOOK: Duration = Duration::from_millis(200);
/// How often it is told that etcd has not answered yet.
const REACH: Duration = Duration::from_secs(5);
/// Somebody was faster. Nothing was given up.
const NOT_ALONE: &str = "a coordinator or another move is using the store; the source is still authoritative. \
                         Stop the other process and repeat the command";

/// See the module. Everything is claimed with what was drawn for it.
pub(super) struct EtcdSession {
    gateway: Gateway,
    pub(super) keys: Keys,
    pub(super) nonce: LoadNonce,
    node: NodeId,
    patience: Duration,
    lease_ttl: Duration,
}

impl EtcdSession {
    /// Finds an etcd that can be used. Until it has answered, how long it is still waited for is told at once and then now and
    /// then.
    pub(super) async fn connect(config: &Config, tell: &mut ProgressCallback<'_>) -> Result<Self, MoveError> {
        config.check_etcd()?;
        let remote = Self {
            gateway: Gateway::new(GatewayOptions::from_config(&config.etcd))?,
            keys: config.etcd.prefix.clone(),
            nonce: LoadNonce::new(Uuid::new_v4()),
            node: NodeId::new(Uuid::new_v4()),
            patience: Duration::from_millis(config.storage_timeout_ms),
            lease_ttl: Duration::from_secs(config.etcd.lease_ttl_seconds),
        };
        // The last attempt, a login and a read, may begin just before the timeout.
        let one = Duration::from_millis(config.etcd.request_timeout_ms);
        let longest = remote.patience.saturating_add(one.saturating_mul(2));
        let probed = async {
            remote.gateway.discover::<MoveError>(&remote.keys, remote.patience).await?;
            remote.drive(ProbeCompares(remote.keys.clone())).await.map_err(MoveError::from)
        };
        telling(probed, longest, tell).await?;
        Ok(remote)
    }

    pub(super) async fn drive<M: Machine>(&self, machine: M) -> Result<M::Done, MachineError> {
        self.gateway.drive(machine, self.patience).await
    }

    /// The cluster as it is.
    ///
    /// # Errors
    /// There is none.
    pub(super) async fn read_view(&self) -> Result<View, MoveError> {
        let nothing = || {
            MoveError::rejected(format!(
                "etcd_prefix: no store exists under {}; check etcd_prefix and etcd_endpoints",
                self.keys.prefix()
            ))
        };
        let looked = self.drive(ReadView::new(self.keys.clone())).await;
        looked.map_err(|stop| if matches!(stop, MachineError::Restored(_)) { nothing() } else { stop.into() })
    }

    /// The same, once no coordinator of it lives. One that was killed counts as alive as long as its lease does.
    pub(super) async fn wait_until_no_members(&self, tell: &mut ProgressCallback<'_>) -> Result<View, MoveError> {
        let end = Instant::now() + self.lease_ttl * LEASES;
        let mut is_told = false;
        loop {
            let view = self.read_view().await?;
            let urls: Vec<_> = view.members.values().map(|member| member.url.as_str()).collect();
            if urls.is_empty() {
                return Ok(view);
            }
            if Instant::now() >= end {
                let problem = format!("coordinators are still running at {}; stop them first", urls.join(", "));
                return Err(MoveError::Refused(problem));
            }
            if !std::mem::replace(&mut is_told, true) {
                tell(Step::Wait.started(0));
            }
            tokio::time::sleep(LOOK).await;
        }
    }

    /// Takes every partition, whoever has it, with at least so many loads; `place` is what is told of the owner.
    pub(super) async fn claim_all(&self, view: &View, loads: u64, place: &str) -> Result<Vec<FencingToken>, MoveError> {
        let mut holds = Vec::new();
        for partition in view.meta.record.partitions.all() {
            let (node, nonce, url) = (self.node, self.nonce, place.to_owned());
            let claim = Claim { loads, node, url, tenure: ClaimState::Free, nonce };
            match self.drive(ClaimPartition::for_maintenance(self.keys.clone(), view, partition, claim)).await? {
                ClaimResult::Ours(hold) => holds.push(*hold),
                ClaimResult::Missed => return Err(MoveError::rejected(NOT_ALONE)),
            }
        }
        Ok(holds)
    }

    /// Reads a partition back.
    pub(super) async fn load(&self, hold: &FencingToken, of: &Meta) -> Result<Loaded, MachineError> {
        self.drive(LoadPartition::new(hold.clone(), of.partitions, codec::LAYOUT)).await
    }

    /// Fills a partition that has nothing. `done` records, of all, were written before.
    pub(super) async fn write_partition(
        &self,
        hold: &FencingToken,
        records: &Records,
        (done, all): (u64, u64),
        tell: &mut ProgressCallback<'_>,
    ) -> Result<(), MoveError> {
        let folding = import_records(hold.clone(), codec::LAYOUT, records)?;
        let keys = folding.remaining_keys().max(1) as u64;
        let told = Told {
            machine: folding,
            tell: |left: usize| {
                let written = (records.len() as u64).saturating_mul(keys.saturating_sub(left as u64)) / keys;
                tell(Progress { step: Step::Write, done: done + written, all });
            },
        };
        self.drive(told).await?;
        Ok(())
    }

    /// Makes something else of the cluster if all partitions are still ours.
    pub(super) async fn set_meta(
        &self,
        seen: &Stored<Meta>,
        wanted: Meta,
        holds: Vec<FencingToken>,
    ) -> Result<(), MoveError> {
        match self.drive(FinishMigration::new(self.keys.clone(), seen.clone(), wanted, holds)).await? {
            true => Ok(()),
            false => Err(MoveError::rejected(NOT_ALONE)),
        }
    }
}

/// Waits for an answer of etcd, and tells how long it has.
async fn telling<T>(answer: impl Future<Output = T>, longest: Duration, tell: &mut ProgressCallback<'_>) -> T {
    let (mut answer, mut waited) = (pin!(answer), Duration::ZERO);
    loop {
        tell(Progress { step: Step::Reach, done: waited.as_secs(), all: longest.as_secs() });
        if let Ok(answer) = tokio::time::timeout(REACH, &mut answer).await {
            return answer;
        }
        waited += REACH;
    }
}

/// A fold that tells how much is left.
struct Told<F> {
    machine: ratified_cluster::compaction::CompactLog,
    tell: F,
}

impl<F: FnMut(usize)> Machine for Told<F> {
    type Done = ratified_cluster::compaction::FinishedCompaction;

    fn command(&self) -> Txn {
        self.machine.command()
    }

    fn answer(&mut self, answer: TxnResponse) -> Result<Goes<Self::Done>, MachineError> {
        let goes = self.machine.answer(answer)?;
        (self.tell)(self.machine.remaining_keys());
        Ok(goes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nobody listens there.
    const NOWHERE: &str = "http://127.0.0.1:1";

    #[tokio::test(start_paused = true)]
    async fn who_waits_for_an_etcd_that_does_not_answer_is_told_so_at_once_and_how_long_it_will_take() {
        let mut config = Config::local("unused");
        config.etcd.endpoints = vec![NOWHERE.parse().unwrap()];
        let mut told = Vec::new();
        let reached = EtcdSession::connect(&config, &mut |progress| told.push(progress.to_string())).await;
        assert!(reached.is_err_and(|error| error.is_io_error()), "it may be tried again");
        assert_eq!(told[0], "connecting to etcd: 0 s of at most 64 s");
        assert_eq!(told[1], "connecting to etcd: 5 s of at most 64 s");
        assert_eq!(told[12], "connecting to etcd: 60 s of at most 64 s");
    }
}
