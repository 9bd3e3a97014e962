//! Generates load: each caller is a client that begins, prepares and commits one transaction after another.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use ratified::{ApiOptions, ClientName, CoordinatorApi, Epoch, TxnId, protocol};
use uuid::Uuid;

pub(crate) const CALLERS: u64 = 64;

/// A client that was opened, and what it is called.
pub(crate) struct Caller {
    api: CoordinatorApi,
    name: ClientName,
    epoch: Epoch,
}

impl Caller {
    pub(crate) async fn new(client: &CoordinatorApi, name: String) -> Self {
        let name: ClientName = name.parse().expect("a name");
        let request = protocol::OpenRequest {
            create: true,
            ..protocol::OpenRequest::new(protocol::Incarnation::new(Uuid::new_v4()))
        };
        let opened = client.open(&name, &request).await.expect("the client can be opened");
        Self { api: client.clone(), name, epoch: opened.epoch }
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

    /// begin, prepare and commit: one decision.
    async fn run_transaction(&self) {
        let id = new_id();
        self.begin(id, protocol::BeginRequest::default()).await;
        self.prepare(id).await;
        self.commit(id).await;
    }
}

/// A client whose concurrent calls share requests, or have one each.
pub(crate) fn connect(url: &str, gather: bool) -> CoordinatorApi {
    CoordinatorApi::with_options(url, ApiOptions::default().gather(gather)).expect("a client")
}

pub(crate) fn new_id() -> TxnId {
    TxnId::try_from(Uuid::now_v7()).expect("a UUIDv7")
}

/// Callers that share a client, each with a name of its own.
pub(crate) async fn open_callers(client: &CoordinatorApi, prefix: &str) -> Vec<Arc<Caller>> {
    let mut callers = Vec::new();
    for at in 0..CALLERS {
        callers.push(Arc::new(Caller::new(client, format!("{prefix}.{at}")).await));
    }
    callers
}

/// Decisions per second of all callers, each one after the other, for this long.
pub(crate) async fn measure_throughput(callers: &[Arc<Caller>], time: Duration) -> f64 {
    let began = Instant::now();
    let tasks: Vec<_> = callers
        .iter()
        .cloned()
        .map(|caller| {
            tokio::spawn(async move {
                let mut decisions = 0_u32;
                while began.elapsed() < time {
                    caller.run_transaction().await;
                    decisions += 1;
                }
                decisions
            })
        })
        .collect();
    let mut decisions = 0;
    for task in tasks {
        decisions += task.await.expect("a caller ends");
    }
    f64::from(decisions) / began.elapsed().as_secs_f64()
}
