//! The kill points: the named steps of a transaction at which a crash test can hold a job and kill it.

use std::fmt;

use ratified::spi::Point;

/// A step of a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KillPoint {
    /// The point's name in messages between parent and child. It has no white space, and is unique within a test.
    pub word: &'static str,
    /// The label of the point's row in the report.
    pub description: &'static str,
}

impl KillPoint {
    /// The coordinator and the sink have begun the transaction.
    pub const BEGUN: Self = Self::new("begun", "after begin");
    /// The sink has flushed its data. The outcome is not decided yet.
    pub const PRE_COMMITTED: Self = Self::new("pre-committed", "after pre_commit");
    /// The transaction is prepared at the coordinator, and the checkpoint is not complete yet.
    pub const PREPARED: Self = Self::new("prepared", "prepared");
    /// A half message's local transaction or a direct commit has committed. The coordinator has not recorded that yet.
    pub const LOCALLY_COMMITTED: Self = Self::new("local", "committed locally, message undecided");
    /// The coordinator has recorded the commit, and the sink has not applied it yet.
    pub const DECIDED: Self = Self::new("decided", "decided, before sink.commit");
    /// The sink has published the data, and has not acknowledged that to the coordinator yet.
    pub const APPLIED: Self = Self::new("applied", "visible, before the ack");
    /// The coordinator has the acknowledgement, and the job's pending store still lists the transaction.
    pub const ACKED: Self = Self::new("acked", "acked, before the pending entry is dropped");

    /// Defines a point that is specific to one test.
    pub const fn new(word: &'static str, description: &'static str) -> Self {
        Self { word, description }
    }

    /// Returns the kill point for a point of the runtime, or `None` if the tests do not kill there.
    pub fn from_point(point: Point) -> Option<Self> {
        match point {
            Point::Begun => Some(Self::BEGUN),
            Point::PreCommitted => Some(Self::PRE_COMMITTED),
            Point::Prepared => Some(Self::PREPARED),
            Point::LocallyCommitted => Some(Self::LOCALLY_COMMITTED),
            Point::Decided => Some(Self::DECIDED),
            Point::Applied => Some(Self::APPLIED),
            Point::Acked => Some(Self::ACKED),
            _ => None,
        }
    }
}

impl fmt::Display for KillPoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word)
    }
}
