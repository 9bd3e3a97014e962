//! One partition of a source.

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
    pub(in crate::job) epoch: Option<Epoch>,
    pub(in crate::job) has_resumed: Option<bool>,
}

impl Split {
    /// A partition with its own client, and a handle that stops only this partition.
    pub fn new(client: ClientName, stop: StopHandle) -> Self {
        Self { client, stop, generation: None, owner: None, first_start: false, epoch: None, has_resumed: None }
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

    /// See [`SinkBuilder::first_start`](crate::SinkBuilder::first_start).
    #[must_use]
    pub fn first_start(mut self, is_first: bool) -> Self {
        self.first_start = is_first;
        self
    }
}
