//! Starts and stops a coordinator in this process.
//!
//! A coordinator keeps its state in a durable *store*: a data directory, PostgreSQL or etcd. The state is divided into
//! *partitions*, each with its own state machine and a thread that runs it, the *writer*. Only a store in etcd has more
//! than one partition.
//!
//! 1. Listen. `Components::listen` binds the addresses, and starts the HTTP server and the background tasks. Requests
//!    get `COORDINATOR_LOADING` for now.
//! 2. Load and serve. Without etcd, a new thread loads and serves the only partition (`partitions/run.rs`). With etcd,
//!    the coordinator joins a cluster as a node, and serves the partitions that it comes to own (`cluster/node.rs`).
//! 3. Stop. [`Handle::shutdown`] rejects new requests, and waits for the writers and then for open connections.

use std::{io, net::SocketAddr, pin::Pin, sync::Arc, thread, time::Duration};

use ratified_cluster::partition::{Partition, Partitions};
use ratified_protocol::{Code, StoreId};
use tokio::{net::TcpListener, sync::watch, task::JoinHandle};

use crate::{
    access::Authenticator,
    clock::{Clock, SystemClock},
    cluster::{Node, NodeKey, PeerClient},
    config::{Config, StoreKind},
    error::{ClusterError, Failure, StartError},
    http::{ConnectionLimits, Forwarder, Frontend, route_labels, sample_overview, serve_connections},
    partitions::{self, PartitionTable, RouteRegistration},
    reload::{Credentials, Reloader},
    store::{EmbeddedOptions, EmbeddedStore, Store},
    telemetry::{
        metrics::{Metrics, sample_disk_space},
        spans::SpanExporter,
    },
    tls::ServerTls,
};

/// A timeout that never expires in practice: a century.
#[cfg(feature = "postgres")]
const NO_STORAGE_TIMEOUT_MS: u64 = 100 * 365 * 24 * 3_600_000;

/// A boxed startup future. Boxing shortens builds: the code of an `async fn` is compiled again in every crate that
/// awaits it, whereas a boxed future is compiled once, in this crate.
type Starting<'a, T> = Pin<Box<dyn Future<Output = Result<T, StartError>> + Send + 'a>>;

/// Starts coordinators. Several may run in one process, each with its own store. A failure is reported through the
/// [`Handle`] and stops neither the others nor the process.
#[derive(Debug)]
#[non_exhaustive]
pub struct Coordinator;

/// The coordinator's lifecycle, which the [`Handle`] watches.
#[derive(Debug, Clone)]
enum Phase {
    Loading,
    Serving,
    Stopped,
    Failed(Arc<Failure>),
}

/// A running coordinator. Dropping it stops the coordinator without waiting.
#[derive(Debug)]
pub struct Handle {
    local_addr: SocketAddr,
    operator_addr: Option<SocketAddr>,
    frontend: Frontend,
    phase: watch::Receiver<Phase>,
    stop: watch::Sender<bool>,
    reloader: Reloader,
    /// The HTTP server's task, until `shutdown` takes it.
    server: Option<JoinHandle<()>>,
    shutdown_timeout: Duration,
}

impl Coordinator {
    /// Starts a coordinator on its data directory and waits until it is loaded.
    ///
    /// # Errors
    /// See [`StartError`].
    pub async fn start(config: Config) -> Result<Handle, StartError> {
        let mut handle = Self::listen(config).await?;
        handle.loaded().await?;
        Ok(handle)
    }

    /// Starts a coordinator on its data directory, etcd or PostgreSQL, and returns once it is listening. Requests get
    /// `COORDINATOR_LOADING` until [`Handle::loaded`] returns.
    ///
    /// # Errors
    /// See [`StartError`].
    pub async fn listen(config: Config) -> Result<Handle, StartError> {
        config.check()?;
        if config.store == StoreKind::Etcd {
            return Self::join_cluster(&config).await;
        }
        #[cfg(feature = "postgres")]
        if config.store == StoreKind::Postgres {
            return Self::listen_on_postgres(config).await;
        }
        Self::listen_on_data_dir(config).await
    }

    async fn listen_on_data_dir(config: Config) -> Result<Handle, StartError> {
        let mut options = EmbeddedOptions::new(&config.data_dir);
        options.mark_interval = Duration::from_millis(config.mark_interval_ms);
        options.segment_bytes = config.log_segment_bytes;
        let store = EmbeddedStore::open(options)?;
        listen_with(config, Box::new(store)).await
    }

    #[cfg(feature = "postgres")]
    async fn listen_on_postgres(mut config: Config) -> Result<Handle, StartError> {
        use crate::store::postgres::{PostgresOptions, PostgresStore};

        let mut store = PostgresStore::new(PostgresOptions::new(&config)?)?;
        let (handle, components) = Components::start(&config, Partitions::ONE, /* forwarder */ None).await?;
        tracing::info!("connecting to {}", store.location());
        store.retry_until_stopped(handle.stop.subscribe(), handle.shutdown_timeout);
        // The store retries through an outage and decides when to give up, so the writer's own timeout is disabled.
        config.storage_timeout_ms = NO_STORAGE_TIMEOUT_MS;
        tokio::spawn(crate::http::ownership_check::run(components.frontend.clone()));
        components.spawn_partition(config, Box::new(store))?;
        Ok(handle)
    }

    /// Starts a cluster node. The conditional `inline` only shortens builds: in a release build, only programs that
    /// call this compile the cluster's code. A debug build compiles it here, once for all test binaries.
    #[cfg_attr(not(debug_assertions), inline)]
    fn join_cluster(config: &Config) -> Starting<'_, Handle> {
        Box::pin(Self::listen_in_cluster(config))
    }

    async fn listen_in_cluster(config: &Config) -> Result<Handle, StartError> {
        let (handle, components) =
            Components::start(config, config.etcd.partitions, Some(Forwarder::TO_OWNERS)).await?;
        // `url` is where the other coordinators reach this one.
        let url = match config.etcd.advertise_url.as_str() {
            "" => handle.base_url(),
            url => url.to_owned(),
        };
        let Components { partition_table, frontend, metrics, credentials, phase } = components;
        let start_error = |error: ClusterError| StartError::Failed(Arc::new(error.into()));
        metrics.enable_cluster_metrics();
        let node_key = NodeKey::generate();
        let node_id = node_key.node_id();
        let peer_client = PeerClient::new(config, node_key, frontend.tls(), url.starts_with("https:"));
        let peer_client = peer_client.map_err(|e| start_error(e.into()))?;
        frontend.enable_forwarding(peer_client, config.etcd.peers.clone());
        let stop = handle.stop.subscribe();
        let node = Node::new(config, node_id, url, partition_table, metrics, stop).map_err(start_error)?;
        // The gateway is the etcd client. Storing it here lets the reloader refresh its TLS files.
        credentials.etcd.get_or_init(|| node.gateway());
        tokio::spawn(async move {
            // The node runs until it stops or fails. It counts as serving once it has joined the cluster.
            let on_joined = || drop(phase.send_replace(Phase::Serving));
            let result = node.run(on_joined).await;
            publish_exit(result.map_err(Failure::Cluster), &frontend, &phase);
        });
        Ok(handle)
    }
}

/// Like [`Coordinator::start`], but always on the data directory. A program that calls only this does not compile the
/// cluster's code.
///
/// # Errors
/// See [`StartError`].
pub async fn start_on_data_dir(config: Config) -> Result<Handle, StartError> {
    config.check()?;
    let mut handle = Coordinator::listen_on_data_dir(config).await?;
    handle.loaded().await?;
    Ok(handle)
}

/// Like [`Coordinator::listen`], with a caller-supplied store.
///
/// # Errors
/// See [`StartError`].
pub async fn listen_with(config: Config, store: Box<dyn Store>) -> Result<Handle, StartError> {
    let (handle, components) = Components::start(&config, Partitions::ONE, /* forwarder */ None).await?;
    components.spawn_partition(config, store)?;
    Ok(handle)
}

/// Returns a function for `map_err` that names the action that failed.
fn system_error(action: String) -> impl FnOnce(io::Error) -> StartError {
    move |source| StartError::System { action, source }
}

/// The parts of a listening coordinator that its partition's thread, or its cluster node, needs.
struct Components {
    partition_table: Arc<PartitionTable>,
    /// The state that the HTTP handlers share.
    frontend: Frontend,
    metrics: Arc<Metrics>,
    credentials: Credentials,
    phase: watch::Sender<Phase>,
}

impl Components {
    /// Loads and serves an unpartitioned store on a new thread.
    fn spawn_partition(self, config: Config, store: Box<dyn Store>) -> Result<(), StartError> {
        self.partition_table.set_store_status(store.status());
        // The table routes requests to partitions. The registration lets the new thread update this partition's route.
        let registration = self.partition_table.register(Partition::FIRST);
        let partition = SinglePartition { config, store, registration, components: self };
        let thread = thread::Builder::new().name("ratified-writer".to_owned());
        thread.spawn(move || partition.run()).map_err(system_error("cannot start the writer thread".to_owned()))?;
        Ok(())
    }

    /// Boxes [`Self::listen`]. See [`Starting`].
    fn start(config: &Config, partitions: Partitions, forwarder: Option<Forwarder>) -> Starting<'_, (Handle, Self)> {
        Box::pin(Self::listen(config, partitions, forwarder))
    }

    /// Starts the HTTP server and the background tasks. No partition is served yet. Only a cluster has a `forwarder`.
    async fn listen(
        config: &Config,
        partitions: Partitions,
        forwarder: Option<Forwarder>,
    ) -> Result<(Handle, Self), StartError> {
        config.check()?;
        let credentials = Credentials {
            authenticator: Arc::new(Authenticator::load(config)?),
            tls: ServerTls::load(config)?.map(Arc::new),
            etcd: Arc::default(),
        };
        let (listener, local_addr) = bind(config.listen).await?;
        let (operator_listener, operator_addr) = match config.operator_listen {
            Some(address) => {
                let (listener, bound) = bind(address).await?;
                (Some(listener), Some(bound))
            }
            None => (None, None),
        };
        let partition_table = PartitionTable::new(partitions);
        let metrics = Arc::new(Metrics::with_routes(route_labels()));
        // The token and TLS files were just read, which counts as their first successful reload.
        metrics.record_reload(/* is_success */ true);
        report_config_warnings(config, local_addr, &metrics);
        let frontend = Frontend::with_partitions(config, partition_table.clone(), credentials.clone(), metrics.clone());
        if let Some(url) = &config.otlp_endpoint {
            frontend.enable_spans(SpanExporter::new(url)?);
        }

        let (stop, stop_receiver) = watch::channel(false);
        let reloader = Reloader::default();
        tokio::spawn(reloader.clone().run(credentials.clone(), metrics.clone(), stop_receiver.clone()));
        if config.uses_data_dir() {
            tokio::spawn(sample_disk_space(config.data_dir.clone(), metrics.clone(), stop_receiver.clone()));
        }
        let limits = ConnectionLimits::new(config);
        let server =
            tokio::spawn(serve_http(listener, operator_listener, frontend.clone(), forwarder, limits, stop_receiver));
        let clock = SystemClock::new();
        tokio::spawn(sample_overview(frontend.clone(), move || clock.now().wall));

        let (phase, phase_receiver) = watch::channel(Phase::Loading);
        let handle = Handle {
            local_addr,
            operator_addr,
            frontend: frontend.clone(),
            phase: phase_receiver,
            stop,
            reloader,
            server: Some(server),
            shutdown_timeout: Duration::from_millis(config.shutdown_timeout_ms),
        };
        Ok((handle, Self { partition_table, frontend, metrics, credentials, phase }))
    }
}

/// Logs the settings that are valid but risky. An insecure listener is also reported as a metric.
fn report_config_warnings(config: &Config, local_addr: SocketAddr, metrics: &Metrics) {
    for warning in config.warnings() {
        tracing::warn!("{warning}");
    }
    metrics.set_insecure_listener(config.is_exposed());
    if config.is_exposed() {
        tracing::warn!(
            address = %local_addr,
            "listening on a non-loopback address with TLS or authentication disabled; set tls_certificate, \
             tls_key and token_file"
        );
    }
}

/// Serves HTTP until `stop` is set and every running request has its response. Then exports the remaining spans.
async fn serve_http(
    listener: TcpListener,
    operator_listener: Option<TcpListener>,
    frontend: Frontend,
    forwarder: Option<Forwarder>,
    limits: ConnectionLimits,
    stop: watch::Receiver<bool>,
) {
    let serve_operators = async {
        if let Some(listener) = operator_listener {
            serve_connections(listener, frontend.clone(), forwarder, limits.for_operators(), stop.clone()).await;
        }
    };
    let export_spans = async {
        if let Some(spans) = frontend.spans() {
            spans.export_periodically(stop.clone()).await;
        }
    };
    let serve_clients = serve_connections(listener, frontend.clone(), forwarder, limits, stop.clone());
    tokio::join!(serve_clients, serve_operators, export_spans);
    if let Some(spans) = frontend.spans() {
        spans.flush().await;
    }
}

/// Returns a listener and its bound address, which differs from `address` if that has port 0.
async fn bind(address: SocketAddr) -> Result<(TcpListener, SocketAddr), StartError> {
    let listener = TcpListener::bind(address).await.map_err(system_error(format!("cannot listen on {address}")))?;
    let bound = listener.local_addr().map_err(system_error("cannot read the bound address".to_owned()))?;
    Ok((listener, bound))
}

impl Handle {
    /// Returns the bound address.
    pub fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// Returns the bound address of `operator_listen`, if set.
    pub fn operator_addr(&self) -> Option<SocketAddr> {
        self.operator_addr
    }

    /// Returns the URL for clients, without a trailing slash.
    pub fn base_url(&self) -> String {
        let scheme = if self.frontend.tls().is_some() { "https" } else { "http" };
        format!("{}://{}", scheme, self.local_addr)
    }

    /// Returns the store's id; `None` until it is loaded.
    pub fn store_id(&self) -> Option<StoreId> {
        self.frontend.store_id()
    }

    /// Waits until the store is loaded or, with etcd, until this coordinator has joined its cluster.
    ///
    /// # Errors
    /// [`StartError::Failed`]: the stored data is invalid, or the store failed.
    pub async fn loaded(&mut self) -> Result<(), StartError> {
        let phase = self.phase.wait_for(|phase| !matches!(phase, Phase::Loading)).await;
        match phase.as_deref() {
            Ok(Phase::Failed(failure)) => Err(StartError::Failed(failure.clone())),
            Ok(_) => Ok(()),
            Err(_) => Err(StartError::Failed(Arc::new(unexpected_exit()))),
        }
    }

    /// Waits until the coordinator has ended, for whatever reason.
    ///
    /// # Errors
    /// The coordinator failed. All waiting requests have received a response.
    pub async fn wait(&self) -> Result<(), Arc<Failure>> {
        let mut phase = self.phase.clone();
        let final_phase = phase.wait_for(|phase| matches!(phase, Phase::Stopped | Phase::Failed(_))).await;
        match final_phase.as_deref() {
            Ok(Phase::Failed(failure)) => Err(failure.clone()),
            Ok(_) => Ok(()),
            Err(_) => Err(Arc::new(unexpected_exit())),
        }
    }

    /// Returns whether every writer responds within `writer_timeout_ms`.
    pub async fn is_responsive(&self) -> bool {
        self.frontend.is_responsive().await
    }

    /// Returns a trigger for reloading the token and certificate files.
    pub fn reloader(&self) -> Reloader {
        self.reloader.clone()
    }

    /// Makes accepted requests durable, rejects the rest with `SHUTTING_DOWN` and releases the store. Waits up to
    /// `shutdown_timeout_ms` for connections to close.
    ///
    /// # Errors
    /// The coordinator had failed, or failed while it stopped.
    pub async fn shutdown(mut self) -> Result<(), Arc<Failure>> {
        let _ = self.stop.send(true);
        self.frontend.close(Code::ShuttingDown);
        let result = self.wait().await;
        if let Some(mut server) = self.server.take()
            && tokio::time::timeout(self.shutdown_timeout, &mut server).await.is_err()
        {
            server.abort();
        }
        result
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        let _ = self.stop.send(true);
        self.frontend.close(Code::ShuttingDown);
    }
}

/// Returns the failure for a thread or task that exited without publishing a final phase.
fn unexpected_exit() -> Failure {
    Failure::Defect("the thread exited unexpectedly".to_owned())
}

/// The state that moves to the thread of an unpartitioned store.
struct SinglePartition {
    config: Config,
    store: Box<dyn Store>,
    registration: RouteRegistration,
    components: Components,
}

impl SinglePartition {
    fn run(self) {
        let Self { config, store, registration, components: Components { frontend, metrics, phase, .. } } = self;
        let on_serving = || drop(phase.send_replace(Phase::Serving));
        let result = partitions::run_partition(&config, store, &registration, &metrics, on_serving);
        publish_exit(result, &frontend, &phase);
    }
}

/// Publishes the final phase to the [`Handle`]. After a failure, first makes the HTTP layer reject all requests.
fn publish_exit(result: Result<(), Failure>, frontend: &Frontend, phase: &watch::Sender<Phase>) {
    let final_phase = match result {
        Ok(()) => Phase::Stopped,
        Err(failure) => {
            frontend.close(Code::StorageUnavailable);
            Phase::Failed(Arc::new(failure))
        }
    };
    phase.send_replace(final_phase);
}
