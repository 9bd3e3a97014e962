//! The real coordinator behind a proxy that injects faults.
#![allow(clippy::expect_used, reason = "a test fails by a panic")]

mod check_client;
mod handover;
mod network;
mod operation;
mod plan;
mod proxy;
mod relay;
mod schedule;

use std::{fmt, ops::Deref, path::PathBuf, time::Duration};

use ratified_coordinator::{Config, Handle};
use ratified_runtime::{ApiError, Client, ClientBuilder, ClientQuery, CoordinatorApi};
use tempfile::TempDir;
use tokio::{sync::Mutex, time::timeout};

pub use self::{
    check_client::{TestProcess, check_client},
    operation::{Operation, RequestFilter, SeenRequest},
    plan::NetworkFault,
    proxy::{CoordinatorProxy, HeldRequest},
};

/// A test that waits longer for the kit fails.
const TIMEOUT: Duration = Duration::from_secs(60);
const SWEEP_INTERVAL_MS: u64 = 10;

/// The real coordinator on a free loopback port, with a temporary store. Pass its [`url`](CoordinatorProxy::url) to a
/// client, a job or another process, or its [`api`](CoordinatorProxy::api) to an engine.
///
/// It has the methods of [`CoordinatorProxy`], which inject faults. It runs on its own thread, so a test may block. Its
/// methods panic if they fail.
///
/// ```
/// use ratified::testkit::{NetworkFault, Operation, TestCoordinator};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), ratified::TxnError> {
/// let coordinator = TestCoordinator::start().await;
/// coordinator.inject(Operation::Commit, NetworkFault::LoseResponse);
/// let client = coordinator.client("orders").open().await?;
/// client.begin().await?.commit("batch 1").await?.finish().await?;
/// assert_eq!(coordinator.count(Operation::Commit), 2);
/// # Ok(())
/// # }
/// ```
pub struct TestCoordinator {
    server: Mutex<Option<Handle>>,
    proxy: CoordinatorProxy,
    config: Config,
    dir: TempDir,
}

impl TestCoordinator {
    /// Starts a coordinator with the default settings.
    pub async fn start() -> Self {
        Self::start_with(|_| {}).await
    }

    /// Starts one with other limits or with tokens. The proxy does not support TLS.
    pub async fn start_with(change: impl FnOnce(&mut Config)) -> Self {
        let dir = TempDir::new().expect("cannot create a temporary directory");
        let mut config = Config::local(dir.path().join("store"));
        config.is_quiet = true;
        change(&mut config);
        let this = Self { server: Mutex::default(), proxy: CoordinatorProxy::listen(), config, dir };
        this.restart().await;
        this
    }

    /// A client of this coordinator, with short retry delays. Opening the same name again stands for a restart of its
    /// process.
    pub fn client(&self, name: impl fmt::Display) -> ClientBuilder {
        Client::named(name).coordinator_api(self.api()).pending_dir(self.pending_dir())
    }

    /// The temporary directory of [`client`](Self::client).
    pub fn pending_dir(&self) -> PathBuf {
        self.dir.path().join("pending")
    }

    /// Stops the coordinator. Requests fail until [`restart`](Self::restart).
    pub async fn stop(&self) {
        self.proxy.forward_to(None);
        if let Some(server) = self.server.lock().await.take() {
            self.proxy.run(server.shutdown()).await.expect("the coordinator has failed");
        }
    }

    /// Stops the coordinator if it is running, and starts it from its store at the same URL.
    pub async fn restart(&self) {
        self.stop().await;
        let server = self.launch(self.config.clone()).await;
        self.proxy.forward_to(Some(server.local_addr()));
        *self.server.lock().await = Some(server);
    }

    /// Restarts the coordinator with an empty store.
    pub async fn lose_store(&self) {
        self.stop().await;
        std::fs::remove_dir_all(&self.config.data_dir).expect("cannot remove the coordinator's store");
        self.restart().await;
    }

    /// Restarts the coordinator without the outcomes of finished transactions. As in production, it keeps unfinished
    /// transactions and each client's last commit.
    pub async fn expire_outcomes(&self) {
        self.stop().await;
        let mut config = self.config.clone();
        config.token_file = None;
        config.limits.persist_time_ms = 1;
        config.limits.min_committed_per_client = 0;
        config.periods.expiry_ms = SWEEP_INTERVAL_MS;
        let server = self.launch(config).await;
        let url = server.base_url();
        *self.server.lock().await = Some(server);
        let expired = self.proxy.run(async move { timeout(TIMEOUT, await_expiry(&url)).await }).await;
        expired.expect("the outcomes did not expire").expect("cannot list the outcomes");
        self.restart().await;
    }

    async fn launch(&self, config: Config) -> Handle {
        self.proxy.run(crate::state_dir::start_coordinator(config)).await.expect("cannot start the coordinator")
    }
}

async fn await_expiry(url: &str) -> Result<(), ApiError> {
    let api = CoordinatorApi::new(url)?;
    let mut query = ClientQuery::default();
    loop {
        let page = api.clients(&query).await?;
        for client in page.items {
            let last = client.last_committed.map(|last| last.txn_id);
            loop {
                let kept = api.preserver(&client.client_name).await?.outcomes;
                // The coordinator keeps unfinished transactions, which have no end time, and each client's last commit.
                if kept.iter().all(|outcome| outcome.end_time.is_none() || Some(outcome.txn_id) == last) {
                    break;
                }
                tokio::time::sleep(Duration::from_millis(SWEEP_INTERVAL_MS)).await;
            }
        }
        query.page_token = page.next_page_token;
        if query.page_token.is_none() {
            return Ok(());
        }
    }
}

impl Deref for TestCoordinator {
    type Target = CoordinatorProxy;

    fn deref(&self) -> &CoordinatorProxy {
        &self.proxy
    }
}

impl fmt::Debug for TestCoordinator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("TestCoordinator").field(&self.url()).finish()
    }
}
