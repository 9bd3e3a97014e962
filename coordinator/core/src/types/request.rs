//! The requests of the protocol, after the server has parsed them, and the filters of the listings.

use ratified_protocol::{
    AbortRequest, AckRequest, BatchItem, BeginRequest, CheckRequest, ClientName, CommitRequest, EpochRequest, ManyItem,
    NameSet, OpenRequest, ParticipantName, PrepareRequest, Problem, ShortText, TxnId, TxnState,
};

use super::operator_action::OperatorRequest;

/// A call of the protocol, its body already read.
#[derive(Debug, Clone)]
pub enum Request {
    /// `POST /v1/clients/{c}/open`
    Open {
        /// Whose.
        client: ClientName,
        /// The body.
        body: OpenRequest,
        /// By which credential and from which address.
        by: Option<ShortText>,
    },
    /// The same by a caller that knows a store which this one was restored from: see `LoadHistory::admit`.
    OpenRestored {
        /// Whose.
        client: ClientName,
        /// The body.
        body: OpenRequest,
        /// By which credential and from which address.
        by: Option<ShortText>,
    },
    /// A call about one transaction.
    Txn {
        /// Whose.
        client: ClientName,
        /// Which one.
        txn_id: TxnId,
        /// What to do with it.
        call: TxnCall,
        /// How long commit, abort and get wait for a terminal state, in milliseconds; 0 elsewhere.
        wait_ms: u64,
    },
    /// `POST /v1/clients/{c}/batch`
    Batch {
        /// Whose.
        client: ClientName,
        /// The operations; a malformed one is refused at its turn.
        items: Vec<Result<BatchItem, Problem>>,
        /// Whether to stop at the first item that is not a 2xx.
        ordered: bool,
    },
    /// `POST /v1/batch`
    Many {
        /// The operations; a malformed one is refused at its turn.
        items: Vec<Result<ManyItem, Problem>>,
    },
    /// `GET /v1/participants/{p}/decisions`
    Decisions {
        /// Who asks.
        participant: ParticipantName,
        /// The cursor of an earlier answer.
        after: Option<String>,
        /// How long to wait for something to apply, in milliseconds.
        wait_ms: u64,
    },
    /// `GET /v1/groups/{g}/checks`
    Checks {
        /// Who asks.
        group: ParticipantName,
        /// At most this many; `None` = 100; coerced to 1..=1000.
        most: Option<u64>,
        /// How long to wait for the first that is due, in milliseconds.
        wait_ms: u64,
    },
    /// An operator's call.
    Operate(Box<OperatorRequest>),
    /// `GET /v1/stuck`
    Stuck {
        /// Which ones.
        filter: StuckFilter,
        /// The clients whose transactions the caller may be shown.
        visible: NameSet,
        /// Which page.
        page: Page,
    },
    /// `GET /v1/participants`
    Participants {
        /// Those whose names start so.
        prefix: String,
        /// Those that the caller may be shown.
        visible: NameSet,
        /// Which page.
        page: Page,
    },
    /// `GET /v1/audit`
    Audit {
        /// Which records.
        from: AuditFrom,
        /// The clients and participants of which the caller may be told what was done to them.
        visible: NameSet,
        /// At most this many; `None` = 50; coerced to 1..=1000.
        size: Option<u64>,
    },
    /// `GET /v1/preserver/{c}`
    Preserver {
        /// Whose.
        client: ClientName,
    },
    /// `GET /v1/preserver/{c}/{id}`
    PreserverLookup {
        /// Whose.
        client: ClientName,
        /// Which one.
        txn_id: TxnId,
    },
    /// `GET /v1/clients`
    Clients {
        /// Which ones.
        names: ClientNames,
        /// Those that the caller may be shown.
        visible: NameSet,
        /// Which page.
        page: Page,
    },
    /// `GET /v1/txns`
    Txns {
        /// Which ones.
        filter: TxnFilter,
        /// The clients whose transactions the caller may be shown.
        visible: NameSet,
        /// Which page.
        page: Page,
    },
}

impl Request {
    /// The one client that it is about; `None`: it is about several, or about none.
    pub fn client(&self) -> Option<&ClientName> {
        match self {
            Self::Open { client, .. }
            | Self::Txn { client, .. }
            | Self::Batch { client, .. }
            | Self::Preserver { client }
            | Self::PreserverLookup { client, .. }
            | Self::OpenRestored { client, .. } => Some(client),
            Self::Operate(operate) => operate.act.client(),
            // The clients of a sink share their partition with its name.
            Self::Clients { names: ClientNames::Of(sink), .. } => Some(sink),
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

/// A call about one transaction.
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

/// A page of a listing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Page {
    /// At most this many items; `None` = 50; coerced to 1..=1000.
    pub size: Option<u64>,
    /// The `nextPageToken` of the page before.
    pub token: Option<String>,
}

/// Which transactions to list; every given member must match.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TxnFilter {
    /// In this state; COMMITTED and ABORTED ask the preserver, everything else the live headers.
    pub state: Option<TxnState>,
    /// Of this client.
    pub client: Option<ClientName>,
    /// Of clients whose name starts so.
    pub client_prefix: Option<String>,
    /// Begun (live) or ended (preserved) at least this many milliseconds ago.
    pub older_than_ms: Option<u64>,
}

/// Which unfinished transactions an operator looks for.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StuckFilter {
    /// In their state for at least so many milliseconds.
    pub older_than_ms: u64,
    /// Of clients whose names start so.
    pub client_prefix: String,
}

/// Where in the audit to begin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AuditFrom {
    /// Behind the cursor of an earlier answer.
    After(String),
    /// With the oldest that is kept.
    Oldest,
    /// With the newest, as many as the page holds.
    Newest,
    /// With those before them, by the token that came with them.
    Before(String),
}

/// Which clients a listing shows.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum ClientNames {
    /// Every one.
    #[default]
    All,
    /// Those whose names start so.
    From(String),
    /// Those of this sink: `<name>.<digits>`.
    Of(ClientName),
}
