//! The queue of paged requests: those whose work grows with the data, such as an `open` that aborts many transactions.
//!
//! They take turns, and each does one bounded page of work per step of the state machine (`requests/paging.rs`).
//! A request's [`Ticket`] identifies the caller that waits for its response. A request without a ticket runs in the
//! background, because its caller was rejected as overloaded or the coordinator restarted.

use std::{collections::VecDeque, ops::Bound};

use ratified_protocol::{ClientName, Epoch, OpenRequest, ParticipantName, PreservedOutcome, TxnId};

use crate::types::{OperatorRequest, Ticket};

/// The position at which a scan of one client's transaction ids continues.
pub(crate) type Cursor = Bound<TxnId>;

/// The outcomes that a listing has collected so far, each with its sort key: the order in which they finished.
pub(crate) type CollectedOutcomes = Vec<(u64, PreservedOutcome)>;

#[derive(Debug, Clone)]
pub(crate) enum PagedRequest {
    /// `open`: aborts the transactions that older epochs left OPEN, in id order. The client already has its new
    /// `epoch`. `request` is needed only for the response, so it is `None` when `ticket` is.
    Open { ticket: Option<Ticket>, client: ClientName, epoch: Epoch, request: Option<Box<OpenRequest>>, from: Cursor },
    /// `retire`: removes a participant from its transactions. The participant is already marked as retired.
    Retire { ticket: Option<Ticket>, participant: ParticipantName },
    /// `forget`: aborts the client's timed-out and fenced transactions, then deletes its history.
    Forget { ticket: Option<Ticket>, client: ClientName, request: Box<OperatorRequest> },
    /// Lists a client's outcomes in two scans. While `collected` is `None`, the first scan aborts timed-out and fenced
    /// transactions. The second collects the outcomes.
    ListOutcomes { ticket: Ticket, client: ClientName, from: Cursor, collected: Option<CollectedOutcomes> },
}

impl PagedRequest {
    pub(crate) const fn ticket(&self) -> Option<Ticket> {
        match self {
            Self::Open { ticket, .. } | Self::Retire { ticket, .. } | Self::Forget { ticket, .. } => *ticket,
            Self::ListOutcomes { ticket, .. } => Some(*ticket),
        }
    }

    fn does_same_work_as(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Open { client, .. }, Self::Open { client: other, .. }) => client == other,
            // A dry run deletes nothing, so it must not replace a real request.
            (Self::Forget { client, request, .. }, Self::Forget { client: other, request: other_request, .. }) => {
                client == other && request.is_dry_run == other_request.is_dry_run
            }
            (Self::Retire { participant, .. }, Self::Retire { participant: other, .. }) => participant == other,
            _ => false,
        }
    }

    /// Converts the request into a background request. Returns `None` for a listing, which is useless without a caller.
    ///
    /// An `open` restarts its scan from the first id, because [`PagedQueue::push`] may put it in the place of another
    /// background `open` that has made less progress.
    pub(crate) fn detach(self) -> Option<Self> {
        match self {
            Self::Open { client, epoch, .. } => {
                Some(Self::Open { ticket: None, client, epoch, request: None, from: Bound::Unbounded })
            }
            Self::Retire { participant, .. } => Some(Self::Retire { ticket: None, participant }),
            Self::Forget { client, request, .. } => Some(Self::Forget { ticket: None, client, request }),
            Self::ListOutcomes { .. } => None,
        }
    }
}

/// A paged request that a restart interrupted. It has already taken effect, so it must finish even without its caller.
#[derive(Debug)]
pub(crate) enum InterruptedRequest {
    /// An `open` of this client, which was given this epoch.
    Open(ClientName, Epoch),
    /// A `retire` of this participant.
    Retire(ParticipantName),
}

/// The paged requests that have work left, in round-robin order.
#[derive(Debug, Clone, Default)]
pub(crate) struct PagedQueue(VecDeque<PagedRequest>);

impl PagedQueue {
    /// Creates a queue that finishes the interrupted requests in the background.
    pub(crate) fn resume(interrupted: Vec<InterruptedRequest>) -> Self {
        let requests = interrupted.into_iter().map(|request| match request {
            InterruptedRequest::Open(client, epoch) => {
                PagedRequest::Open { ticket: None, client, epoch, request: None, from: Bound::Unbounded }
            }
            InterruptedRequest::Retire(participant) => PagedRequest::Retire { ticket: None, participant },
        });
        Self(requests.collect())
    }

    pub(crate) fn pop(&mut self) -> Option<PagedRequest> {
        self.0.pop_front()
    }

    /// Queues a request. A background request replaces a queued background request that does the same work, so that
    /// retries cannot grow the queue without limit.
    pub(crate) fn push(&mut self, request: PagedRequest) {
        let is_background = |request: &PagedRequest| request.ticket().is_none();
        if is_background(&request)
            && let Some(duplicate) =
                self.0.iter_mut().find(|queued| is_background(queued) && queued.does_same_work_as(&request))
        {
            *duplicate = request;
        } else {
            self.0.push_back(request);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Counts the requests that a caller is waiting for.
    pub(crate) fn waiting_count(&self) -> usize {
        self.0.iter().filter(|request| request.ticket().is_some()).count()
    }

    /// Returns whether an `open` of this client is still aborting the transactions of older epochs.
    pub(crate) fn is_fencing(&self, name: &ClientName) -> bool {
        self.0.iter().any(|request| matches!(request, PagedRequest::Open { client, .. } if client == name))
    }

    /// Returns whether a `retire` is still removing this participant from its transactions.
    pub(crate) fn is_retiring(&self, name: &ParticipantName) -> bool {
        self.0.iter().any(|request| matches!(request, PagedRequest::Retire { participant, .. } if participant == name))
    }
}
