//! The parsed requests of the protocol, and the filters of the listings.
//!
//! In the paths, `{c}` is a *client*: a named writer, like Kafka's transactional id. `{p}` is a *participant*, which
//! applies a transaction's decision and acknowledges it. `/v1/preserver` reads the table that retains the outcomes of
//! finished transactions.

use ratified_protocol::{
    AbortRequest, AckRequest, BatchItem, BeginRequest, CheckRequest, ClientName, CommitRequest, EpochRequest, ManyItem,
    NameSet, OpenRequest, ParticipantName, PrepareRequest, Problem, ShortText, TxnId, TxnState,
};

use super::operator_action::OperatorRequest;

/// A parsed request.
#[derive(Debug, Clone)]
pub enum Request {
    /// `POST /v1/clients/{c}/open`: takes over a client with a new epoch.
    Open {
        /// The client to open.
        client: ClientName,
        /// The request body.
        body: OpenRequest,
        /// The caller's credential name and address.
        by: Option<ShortText>,
    },
    /// An `open` after a restore from a backup, from a caller that last used the original store. It succeeds only after
    /// an operator has accepted that the client may have lost transactions. `LoadHistory::admit` converts an `Open`
    /// into this variant.
    OpenRestored {
        /// The client to open.
        client: ClientName,
        /// The request body.
        body: OpenRequest,
        /// The caller's credential name and address.
        by: Option<ShortText>,
    },
    /// A request about one transaction.
    Txn {
        /// The client that owns the transaction.
        client: ClientName,
        /// The transaction's id.
        txn_id: TxnId,
        /// The operation.
        call: TxnCall,
        /// How long `commit`, `abort` or `get` waits for the transaction to finish, in milliseconds. It is 0 for the
        /// other operations.
        wait_ms: u64,
    },
    /// `POST /v1/clients/{c}/batch`: several operations on one client's transactions.
    Batch {
        /// The client that owns the transactions.
        client: ClientName,
        /// The operations. An `Err` is an operation that failed to parse, and becomes the result at its position.
        items: Vec<Result<BatchItem, Problem>>,
        /// Whether to stop at the first operation that fails.
        ordered: bool,
    },
    /// `POST /v1/batch`: like `Batch`, but each operation names its own client, and a failure never stops the rest.
    Many {
        /// The operations. An `Err` is an operation that failed to parse, and becomes the result at its position.
        items: Vec<Result<ManyItem, Problem>>,
    },
    /// `GET /v1/participants/{p}/decisions`: polls for the decisions that a participant has yet to acknowledge.
    Decisions {
        /// The participant that polls.
        participant: ParticipantName,
        /// The cursor of an earlier response. `None` starts at the oldest unacknowledged decision.
        after: Option<String>,
        /// How long to wait if there is no decision to return, in milliseconds.
        wait_ms: u64,
    },
    /// `GET /v1/groups/{g}/checks`: polls for check-backs, which are PREPARED transactions whose outcome a producer
    /// group must report.
    Checks {
        /// The group that polls.
        group: ParticipantName,
        /// The maximum number of checks to return. It defaults to 100, and is clamped to 1..=1000.
        max_checks: Option<u64>,
        /// How long to wait if no check is due, in milliseconds.
        wait_ms: u64,
    },
    /// An operator action, such as resolving a transaction.
    Operator(Box<OperatorRequest>),
    /// `GET /v1/stuck`: lists unfinished transactions, longest waiting first.
    Stuck {
        /// Selects the transactions.
        filter: StuckFilter,
        /// The clients whose transactions the caller has permission to see.
        visible: NameSet,
        /// The page to return.
        page: Page,
    },
    /// `GET /v1/participants`: lists participants.
    Participants {
        /// Selects the participants whose names have this prefix.
        prefix: String,
        /// The participants that the caller has permission to see.
        visible: NameSet,
        /// The page to return.
        page: Page,
    },
    /// `GET /v1/audit`: lists recorded operator actions.
    Audit {
        /// Where the page starts.
        from: AuditFrom,
        /// The clients and participants whose audit records the caller has permission to see.
        visible: NameSet,
        /// The maximum number of records to return. It defaults to 50, and is clamped to 1..=1000.
        size: Option<u64>,
    },
    /// `GET /v1/preserver/{c}`: lists a client's retained outcomes.
    Preserver {
        /// The client whose outcomes to list.
        client: ClientName,
    },
    /// `GET /v1/preserver/{c}/{id}`: returns one retained outcome.
    PreserverLookup {
        /// The client that owns the transaction.
        client: ClientName,
        /// The transaction's id.
        txn_id: TxnId,
    },
    /// `GET /v1/clients`: lists clients.
    Clients {
        /// Selects the clients.
        names: ClientNames,
        /// The clients that the caller has permission to see.
        visible: NameSet,
        /// The page to return.
        page: Page,
    },
    /// `GET /v1/txns`: lists unfinished transactions or retained outcomes.
    Txns {
        /// Selects the transactions.
        filter: TxnFilter,
        /// The clients whose transactions the caller has permission to see.
        visible: NameSet,
        /// The page to return.
        page: Page,
    },
}

impl Request {
    /// Returns the client that the request concerns, or `None` if it concerns several clients or none.
    ///
    /// A cluster uses this name to route the request to a partition.
    pub fn client(&self) -> Option<&ClientName> {
        match self {
            Self::Open { client, .. }
            | Self::Txn { client, .. }
            | Self::Batch { client, .. }
            | Self::Preserver { client }
            | Self::PreserverLookup { client, .. }
            | Self::OpenRestored { client, .. } => Some(client),
            Self::Operator(request) => request.action.client(),
            // All clients of a sink are in the partition that the sink's name maps to.
            // `OfSink` lists one sink's clients, so the sink's name stands in for a client name here.
            Self::Clients { names: ClientNames::OfSink(sink), .. } => Some(sink),
            Self::Txns { filter, .. } => filter.client.as_ref(),
            Self::Clients { .. }
            | Self::Many { .. }
            | Self::Decisions { .. }
            | Self::Checks { .. }
            | Self::Stuck { .. }
            | Self::Participants { .. }
            | Self::Audit { .. } => None,
        }
    }
}

/// An operation on one transaction.
#[derive(Debug, Clone)]
pub enum TxnCall {
    /// `PUT /v1/clients/{c}/txns/{id}`
    Begin(BeginRequest),
    /// `POST .../prepare`
    Prepare(PrepareRequest),
    /// `POST .../commit`
    Commit(CommitRequest),
    /// `POST .../abort`
    Abort(AbortRequest),
    /// `POST .../keep-alive`
    KeepAlive(EpochRequest),
    /// `GET .../txns/{id}`
    Get,
    /// `PUT .../participants/{p}`
    Register(ParticipantName, EpochRequest),
    /// `POST .../participants/{p}/ack`
    Ack(ParticipantName, AckRequest),
    /// `POST .../check`
    Check(CheckRequest),
}

/// Selects one page of a listing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Page {
    /// The maximum number of items. It defaults to 50, and is clamped to 1..=1000.
    pub size: Option<u64>,
    /// The `nextPageToken` of the previous page, or `None` for the first page.
    pub token: Option<String>,
}

/// Selects the transactions to list. A transaction must match every field that is set.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TxnFilter {
    /// The state. COMMITTED and ABORTED list retained outcomes. Any other state, or `None`, lists unfinished
    /// transactions.
    pub state: Option<TxnState>,
    /// The exact name of the client.
    pub client: Option<ClientName>,
    /// A prefix of the client's name.
    pub client_prefix: Option<String>,
    /// The id of the transaction.
    pub txn_id: Option<TxnId>,
    /// The minimum age in milliseconds. It counts from `begin` for an unfinished transaction, and from the end for a
    /// finished one.
    pub older_than_ms: Option<u64>,
}

/// Selects the unfinished transactions that `GET /v1/stuck` lists.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StuckFilter {
    /// The minimum time that the transaction has been stuck, in milliseconds. It counts from the start of the current
    /// state, but an abort or an operator's decision does not restart it.
    pub older_than_ms: u64,
    /// A prefix of the client's name.
    pub client_prefix: String,
}

/// Where a page of the audit log starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AuditFrom {
    /// After this cursor, which comes from an earlier response.
    After(String),
    /// At the oldest retained record.
    Oldest,
    /// At the end of the log: the page holds the newest records.
    Newest,
    /// Before an earlier page, given by its `nextPageToken`. This pages backwards from `Newest`.
    Before(String),
}

/// Selects the clients to list.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum ClientNames {
    /// All clients.
    #[default]
    All,
    /// The clients whose names start with this prefix.
    WithPrefix(String),
    /// The clients of one sink, which are named `<sink>.<digits>`. For example, `orders` selects `orders.0` and
    /// `orders.1`. The value is the sink's name, which follows the same syntax as a client's.
    OfSink(ClientName),
}
