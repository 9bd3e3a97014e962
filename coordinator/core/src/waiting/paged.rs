//! The queue of paged requests. Their work grows with the data, so they take turns and do one page per step.

use std::{collections::VecDeque, ops::Bound};

use ratified_protocol::{ClientName, Epoch, OpenRequest, ParticipantName, PreservedOutcome, TxnId};

use crate::types::{OperatorRequest, Ticket};

/// Where a walk over the ids of a client goes on.
pub(crate) type Cursor = Bound<TxnId>;

/// A call on its way.
#[derive(Debug, Clone)]
pub(crate) enum PagedRequest {
    /// `open`: what older epochs have left OPEN is aborted, ascending by id. The epoch was raised with the first page.
    Open { ticket: Option<Ticket>, client: ClientName, epoch: Epoch, request: Option<Box<OpenRequest>>, from: Cursor },
    /// `retire`: the participant leaves what it takes part in. It is retired since the first page.
    Retire { ticket: Option<Ticket>, participant: ParticipantName },
    /// `forget`: what is over of the client is ended, then it is forgotten.
    Forget { ticket: Option<Ticket>, client: ClientName, operate: Box<OperatorRequest> },
    /// The preserver's list: first what is over is ended, then outcomes are collected.
    ListOutcomes { ticket: Ticket, client: ClientName, from: Cursor, collected: Option<CollectedOutcomes> },
}

impl PagedRequest {
    pub(crate) const fn ticket(&self) -> Option<Ticket> {
        match self {
            Self::Open { ticket, .. } | Self::Retire { ticket, .. } | Self::Forget { ticket, .. } => *ticket,
            Self::ListOutcomes { ticket, .. } => Some(*ticket),
        }
    }

    fn is_about_the_same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Open { client, .. }, Self::Open { client: other, .. })
            | (Self::Forget { client, .. }, Self::Forget { client: other, .. }) => client == other,
            (Self::Retire { participant, .. }, Self::Retire { participant: other, .. }) => participant == other,
            _ => false,
        }
    }

    /// The rest of it for nobody who waits, from the beginning: it may take the place of one that has seen less. Nothing
    /// if only the answer mattered.
    pub(crate) fn detach(self) -> Option<Self> {
        match self {
            Self::Open { client, epoch, .. } => {
                Some(Self::Open { ticket: None, client, epoch, request: None, from: Bound::Unbounded })
            }
            Self::Retire { participant, .. } => Some(Self::Retire { ticket: None, participant }),
            Self::Forget { client, operate, .. } => Some(Self::Forget { ticket: None, client, operate }),
            Self::ListOutcomes { .. } => None,
        }
    }
}

/// Outcomes with their order of termination.
pub(crate) type CollectedOutcomes = Vec<(u64, PreservedOutcome)>;

/// The calls that are not done, in the order of their turns.
#[derive(Debug, Clone, Default)]
pub(crate) struct PagedQueue(VecDeque<PagedRequest>);

impl PagedQueue {
    /// What is left of calls that were half done when the coordinator ended.
    pub(crate) fn resume(half_done: Vec<InterruptedRequest>) -> Self {
        let rest = half_done.into_iter().map(|one| match one {
            InterruptedRequest::Open(client, epoch) => {
                PagedRequest::Open { ticket: None, client, epoch, request: None, from: Bound::Unbounded }
            }
            InterruptedRequest::Retire(participant) => PagedRequest::Retire { ticket: None, participant },
        });
        Self(rest.collect())
    }

    /// The call whose turn it is.
    pub(crate) fn pop(&mut self) -> Option<PagedRequest> {
        self.0.pop_front()
    }

    /// Takes a call that is not done. Of those that nobody waits for there is one of each client and participant.
    pub(crate) fn push(&mut self, one: PagedRequest) {
        let known = self.0.iter_mut().find(|known| known.ticket().is_none() && known.is_about_the_same(&one));
        match (one.ticket(), known) {
            (None, Some(known)) => *known = one,
            _ => self.0.push_back(one),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// How many of them somebody waits for.
    pub(crate) fn waiting_count(&self) -> usize {
        self.0.iter().filter(|one| one.ticket().is_some()).count()
    }

    /// Whether this client is being fenced.
    pub(crate) fn is_fencing(&self, name: &ClientName) -> bool {
        self.0.iter().any(|one| matches!(one, PagedRequest::Open { client, .. } if client == name))
    }

    /// Whether this participant is being retired.
    pub(crate) fn is_retiring(&self, name: &ParticipantName) -> bool {
        self.0.iter().any(|one| matches!(one, PagedRequest::Retire { participant, .. } if participant == name))
    }
}

/// What a call was about when the coordinator ended: nobody waits for it any longer, and it is done all the same.
#[derive(Debug)]
pub(crate) enum InterruptedRequest {
    /// An `open`: its client, and the epoch it was given.
    Open(ClientName, Epoch),
    /// A `retire`.
    Retire(ParticipantName),
}
