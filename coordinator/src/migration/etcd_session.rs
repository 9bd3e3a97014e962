//! The etcd operations that migrations and `accept-restore` share.
//!
//! In etcd, a store is divided into partitions. Each has a *claim*, a record that names its owner and holds an owner
//! epoch (`load_count`, the *load number*). Every write to the partition is conditional on the claim, of which the
//! writer keeps a copy in its `FencingToken`. A session claims all partitions first. If a coordinator or another
//! migration then takes one over, the session's next write fails.
//!
//! Each operation is a [`Machine`] from `ratified_cluster`: a state machine that produces etcd transactions and
//! consumes their responses. `drive` runs one to completion.

use std::{
    collections::BTreeMap,
    pin::pin,
    time::{Duration, Instant},
};

use bytes::Bytes;
use ratified_cluster::{
    compaction::{CompactLog, FinishedCompaction},
    etcd::{Txn, TxnResponse},
    log::{LoadPartition, Loaded},
    machine::{Machine, MachineError, Progress as MachineProgress},
    membership::{ProbeCompares, ReadView, View},
    migration::{FinishMigration, import_records},
    ownership::{ClaimPartition, ClaimResult, FencingToken},
    schema::{Claim, ClaimState, Keys, Meta, NodeId, Stored},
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

/// The encoded records of one partition: each key with its value.
pub(super) type Records = BTreeMap<Bytes, Bytes>;

/// How long to wait for the leases of killed coordinators to expire, as a multiple of the lease's TTL.
const MAX_WAIT_IN_LEASE_TTLS: u32 = 3;
const MEMBER_POLL_INTERVAL: Duration = Duration::from_millis(200);
const CONNECT_REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// The error if another process changes a claim or the cluster's metadata first. The source is not retired then.
const STORE_IN_USE: &str = "a coordinator or another move is using the store; the source is still authoritative. \
                            Stop the other process and repeat the command";

/// The connection to etcd of one migration or `accept-restore` command.
pub(super) struct EtcdSession {
    gateway: Gateway,
    /// The etcd keys under `etcd_prefix`.
    pub(super) keys: Keys,
    /// A random value that identifies this session. All of its claims carry it.
    pub(super) nonce: LoadNonce,
    /// A random node id for the claims. The session does not join the cluster.
    node: NodeId,
    /// How long an operation is retried while etcd is unavailable.
    timeout: Duration,
    lease_ttl: Duration,
}

impl EtcdSession {
    /// Connects to etcd and checks that it is usable. Reports progress at once, then periodically until etcd responds.
    pub(super) async fn connect(config: &Config, on_progress: &mut ProgressCallback<'_>) -> Result<Self, MoveError> {
        config.check_etcd()?;
        let session = Self {
            gateway: Gateway::new(GatewayOptions::from_config(&config.etcd))?,
            keys: config.etcd.prefix.clone(),
            nonce: LoadNonce::new(Uuid::new_v4()),
            node: NodeId::new(Uuid::new_v4()),
            timeout: Duration::from_millis(config.storage_timeout_ms),
            lease_ttl: Duration::from_secs(config.etcd.lease_ttl_seconds),
        };
        // The last attempt takes two requests, a login and a read, and may begin just before the timeout.
        let request_timeout = Duration::from_millis(config.etcd.request_timeout_ms);
        let max_wait = session.timeout.saturating_add(request_timeout.saturating_mul(2));
        let probe = async {
            session.gateway.discover::<MoveError>(&session.keys, session.timeout).await?;
            // Fencing depends on etcd's compares, so check that they are enforced.
            session.drive(ProbeCompares(session.keys.clone())).await.map_err(MoveError::from)
        };
        report_while_connecting(probe, max_wait, on_progress).await?;
        Ok(session)
    }

    /// Runs `machine` against etcd until it finishes, fails or times out.
    pub(super) async fn drive<M: Machine>(&self, machine: M) -> Result<M::Done, MachineError> {
        self.gateway.drive(machine, self.timeout).await
    }

    /// Reads the cluster's metadata, members and claims. Fails if no store exists under the prefix.
    pub(super) async fn read_view(&self) -> Result<View, MoveError> {
        match self.drive(ReadView::new(self.keys.clone())).await {
            Ok(view) => Ok(view),
            // The metadata is missing. For a running node that means lost writes, but here the likely cause is a wrong
            // prefix or endpoint.
            Err(MachineError::Restored(_)) => Err(MoveError::rejected(format!(
                "etcd_prefix: no store exists under {}; check etcd_prefix and etcd_endpoints",
                self.keys.prefix()
            ))),
            Err(error) => Err(error.into()),
        }
    }

    /// Polls the cluster until no coordinator is a member, and returns that view.
    ///
    /// A killed coordinator remains a member until its lease expires. One that outlasts the wait must still be running,
    /// which is an error.
    pub(super) async fn wait_until_no_members(
        &self,
        on_progress: &mut ProgressCallback<'_>,
    ) -> Result<View, MoveError> {
        let deadline = Instant::now() + self.lease_ttl * MAX_WAIT_IN_LEASE_TTLS;
        let mut has_reported = false;
        loop {
            let view = self.read_view().await?;
            let urls: Vec<_> = view.members.values().map(|member| member.url.as_str()).collect();
            if urls.is_empty() {
                return Ok(view);
            }
            if Instant::now() >= deadline {
                let problem = format!("coordinators are still running at {}; stop them first", urls.join(", "));
                return Err(MoveError::Rejected(problem));
            }
            if !has_reported {
                has_reported = true;
                on_progress(Step::Wait.started(0));
            }
            tokio::time::sleep(MEMBER_POLL_INTERVAL).await;
        }
    }

    /// Claims every partition, whether or not it has an owner. Returns the fencing tokens in partition order.
    ///
    /// Each claim gets a load number (which grows with each takeover) of at least `min_loads`. It stores `owner_label`
    /// where a coordinator would store its URL.
    pub(super) async fn claim_all(
        &self,
        view: &View,
        min_loads: u64,
        owner_label: &str,
    ) -> Result<Vec<FencingToken>, MoveError> {
        let mut tokens = Vec::new();
        for partition in view.meta.record.partitions.all() {
            let claim = Claim {
                load_count: min_loads,
                node: self.node,
                url: owner_label.to_owned(),
                // This claim is free from the start: it fences earlier owners, but any coordinator may take over as
                // soon as the cluster is ready.
                state: ClaimState::Free,
                nonce: self.nonce,
            };
            match self.drive(ClaimPartition::for_maintenance(self.keys.clone(), view, partition, claim)).await? {
                ClaimResult::Claimed(token) => tokens.push(*token),
                // Another process changed the cluster first.
                ClaimResult::Failed => return Err(MoveError::rejected(STORE_IN_USE)),
            }
        }
        Ok(tokens)
    }

    /// Reads all records of a claimed partition.
    pub(super) async fn load(&self, token: &FencingToken, meta: &Meta) -> Result<Loaded, MachineError> {
        self.drive(LoadPartition::new(token.clone(), meta.partitions, codec::LAYOUT)).await
    }

    /// Writes `records` to an empty partition.
    ///
    /// Progress is reported for the whole store: it has `total` records, and earlier partitions took `written_before`.
    pub(super) async fn write_partition(
        &self,
        token: &FencingToken,
        records: &Records,
        written_before: u64,
        total: u64,
        on_progress: &mut ProgressCallback<'_>,
    ) -> Result<(), MoveError> {
        let import = import_records(token.clone(), codec::LAYOUT, records)?;
        let total_keys = import.remaining_keys().max(1) as u64;
        let on_response = |remaining_keys: usize| {
            // One etcd key can hold several records, so estimate the records from the share of keys written.
            let written_keys = total_keys.saturating_sub(remaining_keys as u64);
            let written = (records.len() as u64).saturating_mul(written_keys) / total_keys;
            on_progress(Progress { step: Step::Write, done: written_before + written, total });
        };
        self.drive(ImportWithProgress { import, on_response }).await?;
        Ok(())
    }

    /// Replaces the cluster's metadata, provided that it still equals `expected` and no claim in `tokens` has changed.
    pub(super) async fn set_meta(
        &self,
        expected: &Stored<Meta>,
        wanted: Meta,
        tokens: Vec<FencingToken>,
    ) -> Result<(), MoveError> {
        let is_replaced = self.drive(FinishMigration::new(self.keys.clone(), expected.clone(), wanted, tokens)).await?;
        if is_replaced { Ok(()) } else { Err(MoveError::rejected(STORE_IN_USE)) }
    }
}

/// Awaits `connecting`, and periodically reports the time waited so far. `max_wait` is only reported, not enforced.
async fn report_while_connecting<T>(
    connecting: impl Future<Output = T>,
    max_wait: Duration,
    on_progress: &mut ProgressCallback<'_>,
) -> T {
    let mut connecting = pin!(connecting);
    let mut waited = Duration::ZERO;
    loop {
        on_progress(Progress { step: Step::Connect, done: waited.as_secs(), total: max_wait.as_secs() });
        if let Ok(result) = tokio::time::timeout(CONNECT_REPORT_INTERVAL, &mut connecting).await {
            return result;
        }
        waited += CONNECT_REPORT_INTERVAL;
    }
}

/// Wraps the import of a partition, and passes the number of unwritten keys to `on_response` after each etcd response.
struct ImportWithProgress<F> {
    /// An import writes records in their compacted form, so it uses the machine for log compaction.
    import: CompactLog,
    on_response: F,
}

impl<F: FnMut(usize)> Machine for ImportWithProgress<F> {
    type Done = FinishedCompaction;

    fn command(&self) -> Txn {
        self.import.command()
    }

    fn handle_response(&mut self, response: TxnResponse) -> Result<MachineProgress<Self::Done>, MachineError> {
        let progress = self.import.handle_response(response)?;
        (self.on_response)(self.import.remaining_keys());
        Ok(progress)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An address at which nothing listens.
    const UNREACHABLE_URL: &str = "http://127.0.0.1:1";

    #[tokio::test(start_paused = true)]
    async fn connecting_to_an_unreachable_etcd_reports_progress_and_the_time_limit_at_once() {
        let mut config = Config::local("unused");
        config.etcd.endpoints = vec![UNREACHABLE_URL.parse().unwrap()];
        let mut reports = Vec::new();
        let result = EtcdSession::connect(&config, &mut |progress| reports.push(progress.to_string())).await;
        assert!(result.is_err_and(|error| error.is_io_error()), "expected a retryable I/O error");
        // The limit is the default storage timeout of 60 s, plus two request timeouts of 2 s. Reports are 5 s apart.
        assert_eq!(reports[0], "connecting to etcd: 0 s of at most 64 s");
        assert_eq!(reports[1], "connecting to etcd: 5 s of at most 64 s");
        assert_eq!(reports[12], "connecting to etcd: 60 s of at most 64 s");
    }
}
