//! One partition of a source.

use std::time::Duration;

use ratified_protocol::{ClientName, Epoch, Generation, ShortText};

use crate::job::StopHandle;

/// One partition of a source.
#[derive(Debug, Clone)]
pub struct Split {
    pub(in crate::job) client: ClientName,
    pub(in crate::job) stop: StopHandle,
    pub(in crate::job) generation: Option<Generation>,
    pub(in crate::job) owner: Option<ShortText>,
    pub(in crate::job) first_start: bool,
    pub(in crate::job) reclaim_after: Option<Duration>,
    pub(in crate::job) epoch: Option<Epoch>,
    pub(in crate::job) has_resumed: Option<bool>,
}

impl Split {
    /// A partition with its own client, and a handle that stops only this partition.
    pub fn new(client: ClientName, stop: StopHandle) -> Self {
        let (generation, owner, first_start, reclaim_after, epoch, has_resumed) = Default::default();
        Self { client, stop, generation, owner, first_start, reclaim_after, epoch, has_resumed }
    }

    /// See [`SinkBuilder::generation`](crate::SinkBuilder::generation).
    #[must_use]
    pub fn generation(mut self, generation: Generation) -> Self {
        self.generation = Some(generation);
        self
    }

    /// See [`SinkBuilder::owner`](crate::SinkBuilder::owner).
    #[must_use]
    pub fn owner(mut self, owner: ShortText) -> Self {
        self.owner = Some(owner);
        self
    }

    /// Takes the partition back if another process opens it, after between half and all of `delay`. Use this only if
    /// something else assigns partitions, and stops the split in the process that has lost it. Default: fencing is an
    /// error.
    #[must_use]
    pub fn reclaim_after(mut self, delay: Duration) -> Self {
        self.reclaim_after = Some(delay);
        self
    }

    /// See [`SinkBuilder::first_start`](crate::SinkBuilder::first_start).
    #[must_use]
    pub fn first_start(mut self, is_first: bool) -> Self {
        self.first_start = is_first;
        self
    }
}
