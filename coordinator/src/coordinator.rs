//! A coordinator in this process: listener, load, writer, shutdown.

use std::{io, net::SocketAddr, pin::Pin, sync::Arc, thread, time::Duration};

use ratified_cluster::{Partition, Partitions};
use ratified_protocol::{Code, StoreId};
use tokio::{net::TcpListener, sync::watch, task::JoinHandle};

use crate::{
    access::Authenticator,
    clock::{Clock, SystemClock},
    cluster::{Node, PeerClient},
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

/// A century.
#[cfg(feature = "postgres")]
const NO_STORAGE_TIMEOUT_MS: u64 = 100 * 365 * 24 * 3_600_000;

/// An `async fn` is compiled in every crate that awaits it. Returning this keeps its code in this crate.
type Starting<'a, T> = Pin<Box<dyn Future<Output = Result<T, StartError>> + Send + 'a>>;

/// Starts coordinators. Several may run in one process, each with its own store. A failure is reported through the
/// [`Handle`] and stops neither the others nor the process.
#[derive(Debug)]
#[non_exhaustive]
pub struct Coordinator;

#[derive(Debug, Clone)]
enum Phase {
    Loading,
    Serving,
    Stopped,
    Failed(Arc<Failure>),
}

/// A coordinator that was started. Dropping it stops the coordinator without waiting.
#[derive(Debug)]
pub struct Handle {
    local_addr: SocketAddr,
    operator_addr: Option<SocketAddr>,
    frontend: Frontend,
    phase: watch::Receiver<Phase>,
    stop: watch::Sender<bool>,
    reloader: Reloader,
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
        if config.postgres.enabled {
            return Self::listen_on_postgres(config).await;
        }
        Self::listen_on_data_dir(config).await
    }

    /// Like [`Coordinator::start`], but always on the data directory. A program that calls only this does not compile
    /// the cluster's code.
    #[doc(hidden)]
    pub async fn start_on_data_dir(config: Config) -> Result<Handle, StartError> {
        config.check()?;
        let mut handle = Self::listen_on_data_dir(config).await?;
        handle.loaded().await?;
        Ok(handle)
    }

    async fn listen_on_data_dir(config: Config) -> Result<Handle, StartError> {
        let mut options = EmbeddedOptions::new(&config.data_dir);
        options.mark_interval = Duration::from_millis(config.mark_interval_ms);
        options.segment_bytes = config.log_segment_bytes;
        let store = EmbeddedStore::open(options)?;
        Self::listen_with(config, Box::new(store)).await
    }

    /// Like [`Coordinator::listen`], with a caller-supplied store.
    ///
    /// # Errors
    /// See [`StartError`].
    pub async fn listen_with(config: Config, store: Box<dyn Store>) -> Result<Handle, StartError> {
        let (handle, parts) = Parts::start(&config, Partitions::ONE, None).await?;
        parts.run(config, store)?;
        Ok(handle)
    }

    #[cfg(feature = "postgres")]
    async fn listen_on_postgres(mut config: Config) -> Result<Handle, StartError> {
        use crate::store::postgres::{PostgresOptions, PostgresStore};

        let mut store = PostgresStore::new(PostgresOptions::new(&config)?)?;
        let (handle, parts) = Parts::start(&config, Partitions::ONE, None).await?;
        tracing::info!("connecting to {}", store.location());
        store.retry_until_stopped(handle.stop.subscribe(), handle.shutdown_timeout);
        // The store decides when to give up, so the writer must not.
        config.storage_timeout_ms = NO_STORAGE_TIMEOUT_MS;
        tokio::spawn(crate::http::ownership_check::run(parts.frontend.clone()));
        parts.run(config, Box::new(store))?;
        Ok(handle)
    }

    /// In a release build, `inline` leaves this to the programs that call it. A debug build compiles it here, once for all
    /// test binaries.
    #[cfg_attr(not(debug_assertions), inline)]
    fn join_cluster(config: &Config) -> Starting<'_, Handle> {
        Box::pin(Self::listen_in_cluster(config))
    }

    async fn listen_in_cluster(config: &Config) -> Result<Handle, StartError> {
        let (handle, parts) = Parts::start(config, config.etcd.partitions, Some(Forwarder::TO_OWNERS)).await?;
        let url = match config.etcd.advertise_url.as_str() {
            "" => handle.base_url(),
            url => url.to_owned(),
        };
        let Parts { doors, frontend, metrics, kept, phase } = parts;
        let refuse = |error: ClusterError| StartError::Failed(Arc::new(error.into()));
        metrics.enable_cluster_metrics();
        let relay = PeerClient::new(config, frontend.tls(), url.starts_with("https:"));
        frontend.enable_forwarding(relay.map_err(|e| refuse(e.into()))?, config.etcd.peers.clone());
        let node = Node::new(config, url, doors, metrics, handle.stop.subscribe()).map_err(refuse)?;
        kept.etcd.get_or_init(|| node.gateway());
        tokio::spawn(async move {
            let joined = || drop(phase.send_replace(Phase::Serving));
            let ended = node.run(joined).await;
            end(ended.map_err(Failure::Cluster), &frontend, &phase);
        });
        Ok(handle)
    }
}

fn system(action: String) -> impl FnOnce(io::Error) -> StartError {
    move |source| StartError::System { action, source }
}

/// What whoever serves keeps up, for those who ask and for the handle.
struct Parts {
    doors: Arc<PartitionTable>,
    frontend: Frontend,
    metrics: Arc<Metrics>,
    kept: Credentials,
    phase: watch::Sender<Phase>,
}

impl Parts {
    /// Loads and serves an unpartitioned store on a new thread.
    fn run(self, config: Config, store: Box<dyn Store>) -> Result<(), StartError> {
        self.doors.set_store_status(store.status());
        let tenancy = self.doors.register(Partition::FIRST);
        let run = Run { config, store, tenancy, parts: self };
        let thread = thread::Builder::new().name("ratified-writer".to_owned());
        thread.spawn(move || run.run()).map(drop).map_err(system("cannot start the writer thread".to_owned()))
    }

    fn start(config: &Config, partitions: Partitions, forwarder: Option<Forwarder>) -> Starting<'_, (Handle, Self)> {
        Box::pin(Self::listen(config, partitions, forwarder))
    }

    /// Listens; nothing is served yet.
    async fn listen(
        config: &Config,
        partitions: Partitions,
        forwarder: Option<Forwarder>,
    ) -> Result<(Handle, Self), StartError> {
        config.check()?;
        let kept = Credentials {
            authenticator: Arc::new(Authenticator::load(config)?),
            tls: ServerTls::load(config)?.map(Arc::new),
            etcd: Arc::default(),
        };
        let (listener, local_addr) = bind(config.listen).await?;
        let for_operators = match config.operator_listen {
            Some(address) => Some(bind(address).await?),
            None => None,
        };
        let operator_addr = for_operators.as_ref().map(|(_, address)| *address);
        let (doors, metrics) = (PartitionTable::new(partitions), Arc::new(Metrics::with_routes(route_labels())));
        metrics.record_reload(true);
        for warning in config.warnings() {
            tracing::warn!("{warning}");
        }
        metrics.set_insecure_listener(config.is_exposed());
        if config.is_exposed() {
            tracing::warn!(address = %local_addr, "listening on a non-loopback address with TLS or authentication disabled; set tls_certificate, \
                 tls_key and token_file");
        }
        let frontend = Frontend::with_partitions(config, doors.clone(), kept.clone(), metrics.clone());
        if let Some(url) = &config.otlp_endpoint {
            frontend.enable_spans(SpanExporter::new(url)?);
        }
        let (stop, stopped) = watch::channel(false);
        let reloader = Reloader::default();
        tokio::spawn(reloader.clone().run(kept.clone(), metrics.clone(), stopped.clone()));
        if config.uses_data_dir() {
            tokio::spawn(sample_disk_space(config.data_dir.clone(), metrics.clone(), stopped.clone()));
        }
        let for_operators = for_operators.map(|(listener, _)| listener);
        let server = tokio::spawn(serve(
            listener,
            for_operators,
            frontend.clone(),
            forwarder,
            ConnectionLimits::new(config),
            stopped,
        ));
        let clock = SystemClock::new();
        tokio::spawn(sample_overview(frontend.clone(), move || clock.now().wall));
        let shutdown_timeout = Duration::from_millis(config.shutdown_timeout_ms);
        let (sender, phase) = watch::channel(Phase::Loading);
        let server = Some(server);
        let of_handle = frontend.clone();
        let handle =
            Handle { local_addr, operator_addr, frontend: of_handle, phase, stop, reloader, server, shutdown_timeout };
        Ok((handle, Self { doors, frontend, metrics, kept, phase: sender }))
    }
}

/// Serves until told to stop and every running request is answered, and tells a collector, if there is one.
async fn serve(
    listener: TcpListener,
    for_operators: Option<TcpListener>,
    frontend: Frontend,
    forwarder: Option<Forwarder>,
    bounds: ConnectionLimits,
    stopped: watch::Receiver<bool>,
) {
    let operators = async {
        if let Some(listener) = for_operators {
            serve_connections(listener, frontend.clone(), forwarder, bounds.for_operators(), stopped.clone()).await;
        }
    };
    let spans = async {
        if let Some(spans) = frontend.spans() {
            spans.export_periodically(stopped.clone()).await;
        }
    };
    tokio::join!(serve_connections(listener, frontend.clone(), forwarder, bounds, stopped.clone()), operators, spans);
    if let Some(spans) = frontend.spans() {
        spans.flush().await;
    }
}

/// Listens; where, if a free port was asked for.
async fn bind(address: SocketAddr) -> Result<(TcpListener, SocketAddr), StartError> {
    let listener = TcpListener::bind(address).await.map_err(system(format!("cannot listen on {address}")))?;
    let bound = listener.local_addr().map_err(system("cannot read the bound address".to_owned()))?;
    Ok((listener, bound))
}

impl Handle {
    /// The bound address.
    pub fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// The bound address of `operator_listen`, if set.
    pub fn operator_addr(&self) -> Option<SocketAddr> {
        self.operator_addr
    }

    /// The address for clients, without a slash at the end.
    pub fn base_url(&self) -> String {
        format!("{}://{}", if self.frontend.tls().is_some() { "https" } else { "http" }, self.local_addr)
    }

    /// The store's id; `None` until it is loaded.
    pub fn store_id(&self) -> Option<StoreId> {
        self.frontend.store_id()
    }

    /// Waits until the load is done.
    ///
    /// # Errors
    /// [`StartError::Failed`]: the stored data is invalid, or the store failed.
    pub async fn loaded(&mut self) -> Result<(), StartError> {
        let loaded = self.phase.wait_for(|phase| !matches!(phase, Phase::Loading)).await;
        match loaded.as_deref() {
            Ok(Phase::Failed(failure)) => Err(StartError::Failed(failure.clone())),
            Ok(_) => Ok(()),
            Err(_) => Err(StartError::Failed(Arc::new(ended_silently()))),
        }
    }

    /// Waits until the coordinator has ended, for whatever reason.
    ///
    /// # Errors
    /// The coordinator failed. All waiting requests have received a response.
    pub async fn wait(&self) -> Result<(), Arc<Failure>> {
        let mut phase = self.phase.clone();
        let ended = phase.wait_for(|phase| matches!(phase, Phase::Stopped | Phase::Failed(_))).await;
        match ended.as_deref() {
            Ok(Phase::Failed(failure)) => Err(failure.clone()),
            Ok(_) => Ok(()),
            Err(_) => Err(Arc::new(ended_silently())),
        }
    }

    /// Whether every writer responds within `writer_timeout_ms`.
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
        let ended = self.wait().await;
        if let Some(mut server) = self.server.take()
            && tokio::time::timeout(self.shutdown_timeout, &mut server).await.is_err()
        {
            server.abort();
        }
        ended
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        let _ = self.stop.send(true);
        self.frontend.close(Code::ShuttingDown);
    }
}

fn ended_silently() -> Failure {
    Failure::Defect("the thread exited unexpectedly".to_owned())
}

/// What the thread of the one partition is given.
struct Run {
    config: Config,
    store: Box<dyn Store>,
    tenancy: RouteRegistration,
    parts: Parts,
}

impl Run {
    fn run(self) {
        let Self { config, store, tenancy, parts: Parts { frontend, metrics, phase, .. } } = self;
        let loaded = || drop(phase.send_replace(Phase::Serving));
        end(partitions::run_partition(&config, store, &tenancy, &metrics, loaded), &frontend, &phase);
    }
}

/// Says how it went, to those who ask and to the handle.
fn end(ended: Result<(), Failure>, frontend: &Frontend, phase: &watch::Sender<Phase>) {
    phase.send_replace(match ended {
        Ok(()) => Phase::Stopped,
        Err(failure) => {
            frontend.close(Code::StorageUnavailable);
            Phase::Failed(Arc::new(failure))
        }
    });
}
