//! Machines of all kinds, driven in the same way.

use std::time::Duration;

use ratified_cluster::{
    Partition, View,
    compaction::Folded,
    etcd::{Answer, Fault, Revision, Txn},
    log::{Appended, Loaded},
    machine::{Exchange, Machine, Next, Stop},
    ownership::Claimed,
};

/// What a machine is there for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Work {
    Look,
    Claim,
    Load,
    Append,
    Fold,
    Confirm,
    Release,
}

/// What a machine comes to.
pub(crate) enum Done {
    Looked(Box<View>),
    Claimed(Claimed),
    Loaded(Box<Loaded>),
    Appended(Appended),
    Folded(Folded),
    Nothing,
}

pub(crate) trait Driven {
    fn ask(&mut self, now: Duration, known: Revision) -> Txn;
    fn hear(&mut self, now: Duration, heard: Result<Answer, Fault>) -> Result<Option<Done>, Stop>;
}

impl<M: Machine> Driven for Exchange<M>
where
    M::Done: Into<Done>,
{
    fn ask(&mut self, now: Duration, known: Revision) -> Txn {
        self.command(now, known)
    }

    fn hear(&mut self, now: Duration, heard: Result<Answer, Fault>) -> Result<Option<Done>, Stop> {
        Ok(match self.heard(now, heard)? {
            Next::Done(done) => Some(done.into()),
            Next::Ask | Next::AskAnother(_) | Next::Login(_) => None,
        })
    }
}

impl From<View> for Done {
    fn from(view: View) -> Self {
        Self::Looked(Box::new(view))
    }
}

impl From<Claimed> for Done {
    fn from(claimed: Claimed) -> Self {
        Self::Claimed(claimed)
    }
}

impl From<Loaded> for Done {
    fn from(loaded: Loaded) -> Self {
        Self::Loaded(Box::new(loaded))
    }
}

impl From<Appended> for Done {
    fn from(appended: Appended) -> Self {
        Self::Appended(appended)
    }
}

impl From<Folded> for Done {
    fn from(folded: Folded) -> Self {
        Self::Folded(folded)
    }
}

impl From<()> for Done {
    fn from((): ()) -> Self {
        Self::Nothing
    }
}

/// A machine of a node, and what it waits for.
pub(crate) struct Task {
    pub(crate) work: Work,
    /// For which tenure of which partition.
    pub(crate) of: Option<(Partition, u64)>,
    pub(crate) machine: Box<dyn Driven>,
    /// The number of the request that is under way, and since when.
    pub(crate) sent: Option<(u64, Duration)>,
}

/// A request on its way to etcd.
#[derive(Clone)]
pub(crate) struct Message {
    pub(crate) node: u128,
    pub(crate) task: u64,
    pub(crate) number: u64,
    pub(crate) txn: Txn,
    pub(crate) work: Work,
    /// The partition that it writes to, and at which revision that was claimed.
    pub(crate) claimed: Option<(Partition, Revision)>,
}
