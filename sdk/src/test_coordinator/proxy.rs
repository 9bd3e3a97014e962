//! The calls with which a test injects faults.

use std::{
    fmt,
    net::{Ipv4Addr, SocketAddr},
    thread,
    time::Duration,
};

use ratified_runtime::{ApiOptions, CoordinatorApi, spi::RetryDelays};
use tokio::{net::TcpListener, runtime, sync::oneshot, time::timeout};

use super::{
    NetworkFault, Operation, RequestFilter, SeenRequest, TIMEOUT,
    plan::{Action, Release},
    relay::Relay,
};

pub(super) const DELAYS: RetryDelays =
    RetryDelays { first: Duration::from_millis(2), longest: Duration::from_millis(50) };

/// Injects faults between clients and a coordinator. [`TestCoordinator`](super::TestCoordinator) includes one.
///
/// A request meets the first matching fault, in the order in which they were added. **Dropping the proxy panics if a
/// fault has not fired**, because the test then proves nothing.
pub struct CoordinatorProxy {
    address: SocketAddr,
    pub(super) relay: Relay,
    runtime: runtime::Handle,
    _stop: oneshot::Sender<()>,
}

/// A request that the proxy keeps back. Dropping this loses the request.
#[derive(Debug)]
#[must_use = "dropping this loses the request"]
pub struct HeldRequest {
    arrival: oneshot::Receiver<Release>,
    release: Option<Release>,
}

impl CoordinatorProxy {
    /// Starts a proxy on a free loopback port, for a coordinator without TLS that the test has started itself.
    pub fn start(coordinator: SocketAddr) -> Self {
        let proxy = Self::listen();
        proxy.forward_to(Some(coordinator));
        proxy
    }

    pub(super) fn listen() -> Self {
        Self::try_listen().expect("cannot listen on a loopback port")
    }

    fn try_listen() -> std::io::Result<Self> {
        let socket = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        socket.set_nonblocking(true)?;
        let address = socket.local_addr()?;
        let own_runtime = runtime::Builder::new_current_thread().enable_all().build()?;
        let runtime = own_runtime.handle().clone();
        let (stop, stopped) = oneshot::channel();
        thread::Builder::new().name("test-coordinator".to_owned()).spawn(move || own_runtime.block_on(stopped))?;
        let relay = Relay::default();
        let _context = runtime.enter();
        runtime.spawn(relay.clone().serve(TcpListener::from_std(socket)?));
        Ok(Self { address, relay, runtime: runtime.clone(), _stop: stop })
    }

    pub(super) fn forward_to(&self, coordinator: Option<SocketAddr>) {
        self.relay.plan().upstream = coordinator;
    }

    /// Runs this on the proxy's thread.
    pub(super) async fn run<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> T {
        self.runtime.spawn(work).await.expect("the coordinator has panicked")
    }

    /// The address for clients.
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// The URL for clients.
    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// A connection with short retry delays.
    pub fn api(&self) -> CoordinatorApi {
        CoordinatorApi::with_options(&self.url(), ApiOptions::default().delays(DELAYS)).expect("the URL is valid")
    }

    /// Applies a fault to the next matching request.
    pub fn inject(&self, requests: impl Into<RequestFilter>, fault: NetworkFault) {
        self.inject_times(requests, fault, 1);
    }

    /// Applies a fault to this many matching requests, retries included.
    pub fn inject_times(&self, requests: impl Into<RequestFilter>, fault: NetworkFault, times: usize) {
        self.relay.plan().add(requests.into(), Action::Inject(fault), Some(times));
    }

    /// Applies a fault to every matching request, until [`heal`](Self::heal).
    pub fn inject_always(&self, requests: impl Into<RequestFilter>, fault: NetworkFault) {
        self.relay.plan().add(requests.into(), Action::Inject(fault), None);
    }

    /// Keeps the next matching request from the coordinator until it is released.
    pub fn hold(&self, requests: impl Into<RequestFilter>) -> HeldRequest {
        let (arrived, arrival) = oneshot::channel();
        self.relay.plan().add(requests.into(), Action::Hold(Some(arrived)), Some(1));
        HeldRequest { arrival, release: None }
    }

    /// Ends all faults. One that has not fired still fails the test.
    pub fn heal(&self) {
        self.relay.plan().heal();
    }

    /// Whether every fault has fired as often as planned.
    pub fn all_faults_fired(&self) -> bool {
        self.relay.plan().unfired().is_empty()
    }

    /// The operations that clients have sent, in the order of their arrival.
    pub fn requests(&self) -> Vec<SeenRequest> {
        self.relay.plan().seen.clone()
    }

    /// The number of [`requests`](Self::requests) with this operation.
    pub fn count(&self, operation: Operation) -> usize {
        self.relay.plan().seen.iter().filter(|seen| seen.operation == operation).count()
    }
}

impl Drop for CoordinatorProxy {
    fn drop(&mut self) {
        let unfired = self.relay.plan().unfired();
        assert!(
            unfired.is_empty() || thread::panicking(),
            "planned faults did not fire: {}. If the test has returned an error, replace `?` with `unwrap()` to see it",
            unfired.join(", ")
        );
    }
}

impl fmt::Debug for CoordinatorProxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("CoordinatorProxy").field(&self.address).finish()
    }
}

impl HeldRequest {
    /// Waits until the request has reached the proxy.
    ///
    /// # Panics
    /// It has not arrived after a minute.
    pub async fn arrived(&mut self) {
        if self.release.is_none() {
            let arrival = timeout(TIMEOUT, &mut self.arrival).await.ok().and_then(Result::ok);
            self.release = Some(arrival.expect("the request to hold did not arrive"));
        }
    }

    /// Delivers the request once it has arrived, even if its sender is gone, and waits until the coordinator has
    /// responded.
    ///
    /// # Panics
    /// As for [`arrived`](Self::arrived).
    pub async fn release(mut self) {
        self.arrived().await;
        let (delivered, delivery) = oneshot::channel();
        if self.release.is_some_and(|release| release.send(delivered).is_ok()) {
            let _ = delivery.await;
        }
    }
}
