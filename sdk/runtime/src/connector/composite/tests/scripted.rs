//! A member that logs its calls.

use std::sync::{Arc, Mutex};

use async_trait::async_trait;

use crate::{
    error::SinkError,
    testkit::{MemoryHooks, MemorySink, SinkCall, SinkMethod},
};

#[derive(Clone)]
pub(super) struct Scripted {
    name: &'static str,
    memory: MemorySink<u64>,
    calls: Arc<Mutex<Vec<String>>>,
}

impl Scripted {
    pub(super) fn new(name: &'static str) -> Self {
        Self { name, memory: MemorySink::new(), calls: Arc::default() }
    }

    /// Creates a member that logs to the same list of calls as `other`.
    pub(super) fn sharing(name: &'static str, other: &Self) -> Self {
        Self { calls: other.calls.clone(), ..Self::new(name) }
    }

    /// The handles of empty transactions have this many bytes.
    pub(super) fn with_handles_of(self, bytes: usize) -> Self {
        let unpadded = r#"{"records":0,"padding":""}"#.len();
        Self { memory: self.memory.handle_padding_bytes(bytes - unpadded), ..self }
    }

    pub(super) fn sink(&self) -> MemorySink<u64> {
        self.memory.clone().hooks(self.clone())
    }

    pub(super) fn fail(&self, method: SinkMethod, error: SinkError) {
        self.memory.fail_next(method, error);
    }

    pub(super) fn lose_staged(&self) {
        self.memory.with_contents(|contents| contents.staged.clear());
    }

    pub(super) fn visible(&self) -> Vec<u64> {
        self.memory.visible()
    }

    pub(super) fn staged(&self) -> usize {
        self.memory.pending_transactions()
    }

    pub(super) fn calls(&self) -> Vec<String> {
        self.calls.lock().unwrap().clone()
    }

    pub(super) fn forget_calls(&self) {
        self.calls.lock().unwrap().clear();
    }
}

#[async_trait]
impl MemoryHooks<u64> for Scripted {
    async fn before(&self, call: SinkCall<'_>) -> Result<(), SinkError> {
        self.calls.lock().unwrap().push(format!("{} {}", self.name, call.method));
        Ok(())
    }
}
