//! Encodes records on the thread that parses them, so that only encoded blocks cross threads.
//!
//! Each record is then freed at once and where it was allocated, which costs far less than freeing a batch on another
//! thread. A job uses this only while it can repeat its input. A block with any fault is discarded, and its input takes
//! the ordinary path, which alone reports errors and creates dead letters.

use std::{any::Any, fmt, sync::Arc};

/// Starts a block for about this many records. `None` leaves them to the ordinary path.
pub type BlockFormat<R> = Arc<dyn Fn(usize) -> Option<Box<dyn BlockEncoder<R>>> + Send + Sync>;

/// Encodes consecutive records. It must accept only records that the sink's writer would accept.
pub trait BlockEncoder<R> {
    /// Adds a record. `false` discards the block.
    fn push(&mut self, record: R) -> bool;

    /// Ends the block. `None` discards it.
    fn finish(self: Box<Self>) -> Option<EncodedBlock>;
}

/// Records in a form that only their sink knows.
#[derive(Clone)]
pub struct EncodedBlock {
    records: usize,
    content: Arc<dyn Any + Send + Sync>,
}

impl EncodedBlock {
    /// A block of this many records.
    pub fn new(records: usize, content: impl Any + Send + Sync) -> Self {
        Self { records, content: Arc::new(content) }
    }

    /// The number of records.
    pub fn records(&self) -> usize {
        self.records
    }

    /// The content, if it has this type.
    pub fn content<T: Any>(&self) -> Option<&T> {
        self.content.downcast_ref()
    }
}

impl fmt::Debug for EncodedBlock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EncodedBlock").field("records", &self.records).finish_non_exhaustive()
    }
}
