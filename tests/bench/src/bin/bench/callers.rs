//! Generates load: each caller is a coordinator client that begins, prepares and commits one transaction after another.
//!
//! The reports call a committed transaction a "decision".

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use ratified::{ApiOptions, ClientName, CoordinatorApi, Epoch, TxnId};
use ratified_protocol as protocol;
use uuid::Uuid;

/// The number of callers that [`open_callers`] creates.
pub(crate) const CALLERS: u64 = 64;

/// A client that is registered with the coordinator.
pub(crate) struct Caller {
    api: CoordinatorApi,
    name: ClientName,
    /// The fencing token that each of its requests carries.
    epoch: Epoch,
}

impl Caller {
    /// Registers a new client with this name.
    pub(crate) async fn new(api: &CoordinatorApi, name: String) -> Self {
        let name: ClientName = name.parse().expect("a name");
        let request = protocol::OpenRequest {
            create: true,
            ..protocol::OpenRequest::new(protocol::Incarnation::new(Uuid::new_v4()))
        };
        let opened = api.open(&name, &request).await.expect("the client can be opened");
        Self { api: api.clone(), name, epoch: opened.epoch }
    }

    pub(crate) async fn begin(&self, id: TxnId, request: protocol::BeginRequest) {
        let request = protocol::BeginRequest { epoch: Some(self.epoch), ..request };
        self.api.begin(&self.name, id, &request).await.expect("begin");
    }

    pub(crate) async fn prepare(&self, id: TxnId) {
        let payload = Some(protocol::Payload::new(&b"a handle of a usual size, some sixty bytes of file names"[..]));
        let request = protocol::PrepareRequest { epoch: Some(self.epoch), payload, ..Default::default() };
        self.api.prepare(&self.name, id, &request).await.expect("prepare");
    }

    pub(crate) async fn commit(&self, id: TxnId) {
        let request = protocol::CommitRequest { epoch: Some(self.epoch), ..Default::default() };
        self.api.commit(&self.name, id, &request, None).await.expect("commit");
    }

    /// Begins, prepares and commits one transaction.
    async fn run_transaction(&self) {
        let id = new_id();
        self.begin(id, protocol::BeginRequest::default()).await;
        self.prepare(id).await;
        self.commit(id).await;
    }
}

/// Creates an API client. With `batching`, concurrent calls share HTTP requests. Without it, each call sends its own.
pub(crate) fn connect(url: &str, batching: bool) -> CoordinatorApi {
    CoordinatorApi::with_options(url, ApiOptions::default().batching(batching)).expect("a client")
}

pub(crate) fn new_id() -> TxnId {
    TxnId::try_from(Uuid::now_v7()).expect("a UUIDv7")
}

/// Opens [`CALLERS`] callers that share one API client. Their names are `prefix.0`, `prefix.1` and so on.
pub(crate) async fn open_callers(api: &CoordinatorApi, prefix: &str) -> Vec<Arc<Caller>> {
    let mut callers = Vec::new();
    for index in 0..CALLERS {
        callers.push(Arc::new(Caller::new(api, format!("{prefix}.{index}")).await));
    }
    callers
}

/// Runs all callers concurrently for `duration`, and returns their total number of transactions per second.
pub(crate) async fn measure_throughput(callers: &[Arc<Caller>], duration: Duration) -> f64 {
    let started = Instant::now();
    let tasks: Vec<_> = callers
        .iter()
        .cloned()
        .map(|caller| {
            tokio::spawn(async move {
                let mut transactions = 0_u32;
                while started.elapsed() < duration {
                    caller.run_transaction().await;
                    transactions += 1;
                }
                transactions
            })
        })
        .collect();
    let mut transactions = 0;
    for task in tasks {
        transactions += task.await.expect("a caller panicked");
    }
    f64::from(transactions) / started.elapsed().as_secs_f64()
}
