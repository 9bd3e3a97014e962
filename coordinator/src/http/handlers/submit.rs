//! What a partition is asked, and what it answers.

use axum::{http::StatusCode, response::Response};
use ratified_cluster::{Partition, Partitions};
use ratified_core::{Answer, ClientNames, Page, Request, TxnFilter};
use ratified_protocol::{Code, KnownStore, ManyItem, NameSet, Problem};

use super::{
    monitoring,
    monitoring::{EventsQuery, MonitoringView},
};
use crate::{
    http::{
        frontend::Frontend,
        request::RequestParams,
        response::{closed_problem, json_response},
    },
    partitions::ServingPartition,
    writer::{Sender, SubmitError},
};

/// See the module.
#[derive(Debug, Clone)]
pub(crate) enum PartitionRequest {
    /// A step of its state machine.
    StateMachine(Request),
    /// What has happened in it.
    Events(EventsQuery),
    /// How whoever serves it is.
    Overview,
    /// What whoever serves it was told.
    Config,
}

impl PartitionRequest {
    pub(crate) fn for_view(view: MonitoringView, target: RequestParams) -> Self {
        match view {
            MonitoringView::Config => Self::Config,
            MonitoringView::Overview => Self::Overview,
            MonitoringView::Events => Self::Events(target.into()),
        }
    }

    /// The one partition that it is about; `None`: it is about several, or all.
    pub(crate) fn single_partition(&self, partitions: Partitions) -> Option<Partition> {
        let Self::StateMachine(request) = self else { return None };
        match request {
            // The slots of a sink lie together.
            Request::Clients { names: ClientNames::Of(sink), .. } => Some(partitions.of_sink(sink)),
            Request::Many { items } => {
                let mut all = items.iter().flatten().map(|item| partitions.of(&item.client_name));
                let first = all.next().unwrap_or(Partition::FIRST);
                all.all(|other| other == first).then_some(first)
            }
            request => request.client().map(|client| partitions.of(client)),
        }
    }

    /// Whether a partition may be asked this.
    pub(crate) fn belongs_to(&self, partition: Partition, partitions: Partitions) -> bool {
        let is_its = |item: &ManyItem| partitions.of(&item.client_name) == partition;
        match self {
            Self::StateMachine(Request::Many { items }) => items.iter().flatten().all(is_its),
            ask => ask.single_partition(partitions).is_none_or(|only| only == partition),
        }
    }
}

/// Asks, and waits. The step is done even if nobody waits for it any more.
pub(crate) async fn execute(
    frontend: &Frontend,
    open: &ServingPartition,
    known: Option<KnownStore>,
    (sender, ask): (Sender, PartitionRequest),
    bytes: usize,
) -> Result<Response, Problem> {
    let ask = match (ask, known) {
        (ask, None) => ask,
        (PartitionRequest::StateMachine(request), Some(known)) => {
            PartitionRequest::StateMachine(admitted(open, open.history.admit(&known, request)).await?)
        }
        (view, Some(known)) => admitted(open, open.history.check(&known).map(|()| view)).await?,
    };
    match ask {
        PartitionRequest::StateMachine(request) => respond(submit(open, sender, request, bytes).await?),
        PartitionRequest::Events(watch) => Box::pin(monitoring::events(frontend, open, watch)).await,
        PartitionRequest::Overview => json_response(StatusCode::OK, &Box::pin(monitoring::overview(frontend)).await),
        PartitionRequest::Config => json_response(StatusCode::OK, frontend.config()),
    }
}

/// What is said of the store that a caller knows. The load of whoever has taken the store since is as unknown here as that of
/// another store: only the owner may tell them apart.
async fn admitted<T>(open: &ServingPartition, said: Result<T, Problem>) -> Result<T, Problem> {
    if said.is_err() && open.is_shared {
        Box::pin(prove(open)).await?;
    }
    said
}

/// Returns when the store was still ours after the call began: what no terminal outcome is in is told after a proof only.
async fn prove(open: &ServingPartition) -> Result<(), Problem> {
    let (filter, visible) = (TxnFilter::default(), NameSet::all());
    let page = Page { size: Some(1), ..Page::default() };
    submit(open, Sender::default(), Request::Txns { filter, visible, page }, 0).await.map(drop)
}

/// Hands a request over to its writer, and waits.
pub(crate) async fn submit(
    open: &ServingPartition,
    sender: Sender,
    request: Request,
    bytes: usize,
) -> Result<Answer, Problem> {
    let answer = open.inbox.submit_as(sender, request, bytes).map_err(|refused| match refused {
        SubmitError::Full => {
            Problem::new(Code::Overloaded, "the request queue is full (max_queue, max_queue_bytes); retry later")
        }
        SubmitError::TooMany => {
            Problem::new(Code::Overloaded, "this caller has too many queued requests; reduce its concurrency")
        }
        SubmitError::Closed(code) => closed_problem(code),
    })?;
    // A writer that ends without an answer has lost the store.
    answer.await.unwrap_or(Err(Code::StorageUnavailable)).map_err(closed_problem)
}

fn respond(answer: Answer) -> Result<Response, Problem> {
    match answer {
        Answer::Txn(success, txn) => {
            json_response(StatusCode::from_u16(success.status()).unwrap_or(StatusCode::OK), txn.as_ref())
        }
        Answer::Open(open) => json_response(StatusCode::OK, open.as_ref()),
        Answer::Batch(batch) => json_response(StatusCode::OK, &batch),
        Answer::Many(batch) => json_response(StatusCode::OK, &batch),
        Answer::Decisions(decisions) => json_response(StatusCode::OK, &decisions),
        Answer::Checks(checks) => json_response(StatusCode::OK, &checks),
        Answer::Participant(participant) => json_response(StatusCode::OK, &participant),
        Answer::Preserver(preserver) => json_response(StatusCode::OK, preserver.as_ref()),
        Answer::Preserved(outcome) => json_response(StatusCode::OK, &outcome),
        Answer::Clients(clients) => json_response(StatusCode::OK, &clients),
        Answer::Txns(txns) => json_response(StatusCode::OK, &txns),
        Answer::Client(client) => json_response(StatusCode::OK, client.as_ref()),
        Answer::Audit(feed) => json_response(StatusCode::OK, &feed),
        Answer::Stuck(list) => json_response(StatusCode::OK, &list),
        Answer::Participants(list) => json_response(StatusCode::OK, &list),
        Answer::Problem(problem) => Err(*problem),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(names: ClientNames) -> PartitionRequest {
        PartitionRequest::StateMachine(Request::Clients { names, visible: NameSet::all(), page: Page::default() })
    }

    fn batch(clients: &[&str]) -> PartitionRequest {
        let item = |client: &&str| {
            let text =
                format!(r#"{{"clientName":"{client}","op":"get","txnId":"0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f"}}"#);
            ManyItem::parse(serde_json::from_str(&text).unwrap())
        };
        PartitionRequest::StateMachine(Request::Many { items: clients.iter().map(item).collect() })
    }

    #[test]
    fn a_call_is_about_one_partition_or_several() {
        // `a` and `e` are in 0, `b` in 1, the slots of `orders.7` elsewhere than its own client.
        let four = Partitions::new(4).unwrap();
        let only = |ask: PartitionRequest| ask.single_partition(four).map(Partition::number);
        assert_eq!(
            [batch(&["a", "e"]), batch(&["b"]), batch(&["a", "b"]), batch(&[])].map(only),
            [Some(0), Some(1), None, Some(0)]
        );
        let sink: ratified_protocol::ClientName = "orders.7".parse().unwrap();
        assert_eq!(only(list(ClientNames::Of(sink.clone()))), Some(four.of(&"orders.7.3".parse().unwrap()).number()));
        assert_eq!(only(list(ClientNames::From("a".to_owned()))), None);
        let (zero, one) = (Partition::FIRST, four.get(1).unwrap());
        let is_for = |ask: PartitionRequest| [zero, one].map(|partition| ask.belongs_to(partition, four));
        assert_eq!(is_for(batch(&["b"])), [false, true]);
        assert_eq!(is_for(batch(&["a", "b"])), [false, false], "it has to be cut first");
        assert_eq!(is_for(list(ClientNames::All)), [true, true]);
    }
}
