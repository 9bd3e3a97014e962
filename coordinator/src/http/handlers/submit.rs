//! What a partition is asked, and what it answers.

use axum::{http::StatusCode, response::Response};
use ratified_cluster::{Partition, Partitions};
use ratified_core::{Answer, ClientNames, Page, Request, TxnFilter};
use ratified_protocol::{Code, KnownStore, ManyItem, NameSet, Problem};

use super::{
    monitoring,
    monitoring::{View, Watch},
};
use crate::{
    http::{
        frontend::Frontend,
        request::Target,
        response::{closed, json},
    },
    partitions::Open,
    writer::{Refused, Sender},
};

/// See the module.
#[derive(Debug, Clone)]
pub(crate) enum Ask {
    /// A step of its state machine.
    Step(Request),
    /// What has happened in it.
    Events(Watch),
    /// How whoever serves it is.
    Overview,
    /// What whoever serves it was told.
    Config,
}

impl Ask {
    pub(crate) fn view(view: View, target: Target) -> Self {
        match view {
            View::Config => Self::Config,
            View::Overview => Self::Overview,
            View::Events => Self::Events(target.into()),
        }
    }

    /// The one partition that it is about; `None`: it is about several, or all.
    pub(crate) fn only(&self, partitions: Partitions) -> Option<Partition> {
        let Self::Step(request) = self else { return None };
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
    pub(crate) fn is_for(&self, partition: Partition, partitions: Partitions) -> bool {
        let is_its = |item: &ManyItem| partitions.of(&item.client_name) == partition;
        match self {
            Self::Step(Request::Many { items }) => items.iter().flatten().all(is_its),
            ask => ask.only(partitions).is_none_or(|only| only == partition),
        }
    }
}

/// Asks, and waits. The step is done even if nobody waits for it any more.
pub(crate) async fn ask_at(
    frontend: &Frontend,
    open: &Open,
    known: Option<KnownStore>,
    (sender, ask): (Sender, Ask),
    bytes: usize,
) -> Result<Response, Problem> {
    let ask = match (ask, known) {
        (ask, None) => ask,
        (Ask::Step(request), Some(known)) => Ask::Step(admitted(open, open.history.admit(&known, request)).await?),
        (view, Some(known)) => admitted(open, open.history.check(&known).map(|()| view)).await?,
    };
    match ask {
        Ask::Step(request) => respond(submit(open, sender, request, bytes).await?),
        Ask::Events(watch) => Box::pin(monitoring::events(frontend, open, watch)).await,
        Ask::Overview => json(StatusCode::OK, &Box::pin(monitoring::overview(frontend)).await),
        Ask::Config => json(StatusCode::OK, frontend.config()),
    }
}

/// What is said of the store that a caller knows. The load of whoever has taken the store since is as unknown here as that of
/// another store: only the owner may tell them apart.
async fn admitted<T>(open: &Open, said: Result<T, Problem>) -> Result<T, Problem> {
    if said.is_err() && open.is_shared {
        Box::pin(prove(open)).await?;
    }
    said
}

/// Returns when the store was still ours after the call began: what no terminal outcome is in is told after a proof only.
async fn prove(open: &Open) -> Result<(), Problem> {
    let (filter, visible) = (TxnFilter::default(), NameSet::all());
    let page = Page { size: Some(1), ..Page::default() };
    submit(open, Sender::default(), Request::Txns { filter, visible, page }, 0).await.map(drop)
}

/// Hands a request over to its writer, and waits.
pub(crate) async fn submit(open: &Open, sender: Sender, request: Request, bytes: usize) -> Result<Answer, Problem> {
    let answer = open.inbox.submit_of(sender, request, bytes).map_err(|refused| match refused {
        Refused::Full => {
            Problem::new(Code::Overloaded, "the request queue is full (max_queue, max_queue_bytes); retry later")
        }
        Refused::TooMany => {
            Problem::new(Code::Overloaded, "this caller has too many queued requests; reduce its concurrency")
        }
        Refused::Closed(code) => closed(code),
    })?;
    // A writer that ends without an answer has lost the store.
    answer.await.unwrap_or(Err(Code::StorageUnavailable)).map_err(closed)
}

fn respond(answer: Answer) -> Result<Response, Problem> {
    match answer {
        Answer::Txn(success, txn) => {
            json(StatusCode::from_u16(success.status()).unwrap_or(StatusCode::OK), txn.as_ref())
        }
        Answer::Open(open) => json(StatusCode::OK, open.as_ref()),
        Answer::Batch(batch) => json(StatusCode::OK, &batch),
        Answer::Many(batch) => json(StatusCode::OK, &batch),
        Answer::Decisions(decisions) => json(StatusCode::OK, &decisions),
        Answer::Checks(checks) => json(StatusCode::OK, &checks),
        Answer::Participant(participant) => json(StatusCode::OK, &participant),
        Answer::Preserver(preserver) => json(StatusCode::OK, preserver.as_ref()),
        Answer::Preserved(outcome) => json(StatusCode::OK, &outcome),
        Answer::Clients(clients) => json(StatusCode::OK, &clients),
        Answer::Txns(txns) => json(StatusCode::OK, &txns),
        Answer::Client(client) => json(StatusCode::OK, client.as_ref()),
        Answer::Audit(feed) => json(StatusCode::OK, &feed),
        Answer::Stuck(list) => json(StatusCode::OK, &list),
        Answer::Participants(list) => json(StatusCode::OK, &list),
        Answer::Problem(problem) => Err(*problem),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(names: ClientNames) -> Ask {
        Ask::Step(Request::Clients { names, visible: NameSet::all(), page: Page::default() })
    }

    fn batch(clients: &[&str]) -> Ask {
        let item = |client: &&str| {
            let text =
                format!(r#"{{"clientName":"{client}","op":"get","txnId":"0190f2c4-7a61-7c3e-9d0a-0d0f6b1c2e3f"}}"#);
            ManyItem::parse(serde_json::from_str(&text).unwrap())
        };
        Ask::Step(Request::Many { items: clients.iter().map(item).collect() })
    }

    #[test]
    fn a_call_is_about_one_partition_or_several() {
        // `a` and `e` are in 0, `b` in 1, the slots of `orders.7` elsewhere than its own client.
        let four = Partitions::new(4).unwrap();
        let only = |ask: Ask| ask.only(four).map(Partition::number);
        assert_eq!(
            [batch(&["a", "e"]), batch(&["b"]), batch(&["a", "b"]), batch(&[])].map(only),
            [Some(0), Some(1), None, Some(0)]
        );
        let sink: ratified_protocol::ClientName = "orders.7".parse().unwrap();
        assert_eq!(only(list(ClientNames::Of(sink.clone()))), Some(four.of(&"orders.7.3".parse().unwrap()).number()));
        assert_eq!(only(list(ClientNames::From("a".to_owned()))), None);
        let (zero, one) = (Partition::FIRST, four.get(1).unwrap());
        let is_for = |ask: Ask| [zero, one].map(|partition| ask.is_for(partition, four));
        assert_eq!(is_for(batch(&["b"])), [false, true]);
        assert_eq!(is_for(batch(&["a", "b"])), [false, false], "it has to be cut first");
        assert_eq!(is_for(list(ClientNames::All)), [true, true]);
    }
}
