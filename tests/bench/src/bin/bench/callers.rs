//! Generates load: each caller is a client that begins, prepares and commits one transaction after another.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use ratified::{ApiOptions, ClientName, CoordinatorApi, Epoch, TxnId, protocol};
use uuid::Uuid;

pub(crate) const CALLERS: u64 = 64;

/// A client that was opened, and what it is called.
pub(crate) struct Opened {
    client: CoordinatorApi,
    name: ClientName,
    epoch: Epoch,
}

impl Opened {
    pub(crate) async fn new(client: &CoordinatorApi, name: String) -> Self {
        let name: ClientName = name.parse().expect("a name");
        let request = protocol::OpenRequest {
            create: true,
            ..protocol::OpenRequest::new(protocol::Incarnation::new(Uuid::new_v4()))
        };
        let opened = client.open(&name, &request).await.expect("the client can be opened");
        Self { client: client.clone(), name, epoch: opened.epoch }
    }

    pub(crate) async fn begin(&self, id: TxnId, request: protocol::BeginRequest) {
        let request = protocol::BeginRequest { epoch: Some(self.epoch), ..request };
        self.client.begin(&self.name, id, &request).await.expect("begin");
    }

    pub(crate) async fn prepare(&self, id: TxnId) {
        let payload = Some(protocol::Payload::new(&b"a handle of a usual size, some sixty bytes of file names"[..]));
        let request = protocol::PrepareRequest { epoch: Some(self.epoch), payload, ..Default::default() };
        self.client.prepare(&self.name, id, &request).await.expect("prepare");
    }

    pub(crate) async fn commit(&self, id: TxnId) {
        let request = protocol::CommitRequest { epoch: Some(self.epoch), ..Default::default() };
        self.client.commit(&self.name, id, &request, None).await.expect("commit");
    }

    /// begin, prepare and commit: one decision.
    async fn decide(&self) {
        let id = new_id();
        self.begin(id, protocol::BeginRequest::default()).await;
        self.prepare(id).await;
        self.commit(id).await;
    }
}

/// A client whose concurrent calls share requests, or have one each.
pub(crate) fn client(url: &str, gather: bool) -> CoordinatorApi {
    CoordinatorApi::with_options(url, ApiOptions::default().gather(gather)).expect("a client")
}

pub(crate) fn new_id() -> TxnId {
    TxnId::try_from(Uuid::now_v7()).expect("a UUIDv7")
}

/// Callers that share a client, each with a name of its own.
pub(crate) async fn callers(client: &CoordinatorApi, prefix: &str) -> Vec<Arc<Opened>> {
    let mut callers = Vec::new();
    for at in 0..CALLERS {
        callers.push(Arc::new(Opened::new(client, format!("{prefix}.{at}")).await));
    }
    callers
}

/// Decisions per second of all callers, each one after the other, for this long.
pub(crate) async fn decide_for(callers: &[Arc<Opened>], time: Duration) -> f64 {
    let began = Instant::now();
    let tasks: Vec<_> = callers
        .iter()
        .cloned()
        .map(|caller| {
            tokio::spawn(async move {
                let mut decisions = 0_u32;
                while began.elapsed() < time {
                    caller.decide().await;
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
