//! Scripts a [`MemorySink`]: logs its calls, holds its commits and rejects chosen records.

use std::sync::{Arc, Mutex, MutexGuard};

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use ratified::{
    ClientName, SinkError, TwoPhaseSink, TxnContext, TxnId,
    author::Capabilities,
    spi::{MemoryHandle, MemoryWriter},
    testkit::{MemoryHooks, MemorySink, SinkCall, SinkMethod},
};
use tokio::sync::watch;

type Rule = Box<dyn Fn(&[String]) -> Option<SinkError> + Send>;
type FenceHook = Box<dyn Fn() -> BoxFuture<'static, ()> + Send + Sync>;

/// The calls that are logged, and that tests name as strings.
const LOGGED: [SinkMethod; 5] =
    [SinkMethod::Begin, SinkMethod::Write, SinkMethod::PreCommit, SinkMethod::Commit, SinkMethod::Abort];

fn method_named(name: &str) -> SinkMethod {
    LOGGED.into_iter().find(|method| method.to_string() == name).unwrap()
}

#[derive(Default)]
struct Script {
    calls: Vec<String>,
    begun: Vec<(ClientName, TxnId)>,
    padding_bytes: usize,
    rule: Option<(SinkMethod, Rule)>,
    on_fence: Option<FenceHook>,
}

/// A scripted sink. Clones share the staged and visible data, so the data outlives every runtime, as in a real sink.
#[derive(Clone)]
pub(crate) struct TestSink {
    memory: MemorySink<String>,
    script: Arc<Mutex<Script>>,
    gate: watch::Sender<bool>,
    pub(crate) is_ordered: bool,
}

impl Default for TestSink {
    fn default() -> Self {
        let memory = MemorySink::new().store_claims(false);
        Self { memory, script: Arc::default(), gate: watch::Sender::new(true), is_ordered: false }
    }
}

impl TestSink {
    /// Returns the records that a reader of the sink sees, in order.
    pub(crate) fn visible(&self) -> Vec<String> {
        self.memory.visible()
    }

    /// Returns the visible records sorted, for jobs with several workers.
    pub(crate) fn visible_sorted(&self) -> Vec<String> {
        let mut visible = self.visible();
        visible.sort();
        visible
    }

    /// Returns the number of transactions that are staged and not yet visible.
    pub(crate) fn staged(&self) -> usize {
        self.memory.pending_transactions()
    }

    /// Returns the ids that a client has begun in this sink, in ascending order.
    pub(crate) fn ids(&self, client: &ClientName) -> Vec<TxnId> {
        self.script().begun.iter().filter(|(owner, _)| owner == client).map(|(_, id)| *id).collect()
    }

    /// Returns every call so far as its name and the index of its transaction, such as `commit 0`.
    pub(crate) fn calls(&self) -> Vec<String> {
        self.script().calls.clone()
    }

    pub(crate) fn forget_calls(&self) {
        self.script().calls.clear();
    }

    /// Makes the next call of this name fail.
    pub(crate) fn fail(&self, call: &'static str, error: SinkError) {
        self.memory.fail_next(method_named(call), error);
    }

    /// Makes every later `call` (`write` or `pre_commit`) that includes this record fail with a rejection.
    pub(crate) fn reject(&self, call: &'static str, record: &str) {
        let record = record.to_owned();
        self.validate(call, move |records| records.contains(&record).then(|| SinkError::rejected("too long")));
    }

    /// From now on this rule checks the batch of each `write`, or the whole transaction at `pre_commit`.
    pub(crate) fn validate(&self, call: &'static str, rule: impl Fn(&[String]) -> Option<SinkError> + Send + 'static) {
        self.script().rule = Some((method_named(call), Box::new(rule)));
    }

    /// Cancels every planned failure.
    pub(crate) fn clear_failures(&self) {
        self.memory.clear_failures();
    }

    /// Stages data under an id without beginning a transaction.
    pub(crate) fn plant(&self, client: &ClientName, id: TxnId) {
        self.memory.with_contents(|contents| contents.staged.insert((client.clone(), id), vec!["planted".to_owned()]));
    }

    /// Publishes staged data, as a commit does whose response is lost.
    pub(crate) fn publish(&self, client: &ClientName, id: TxnId) {
        self.memory.with_contents(|contents| {
            contents.committed.push(contents.staged.remove_entry(&(client.clone(), id)).unwrap());
        });
    }

    /// Removes the commits after this one, as a restore of the destination does.
    pub(crate) fn restore_to(&self, last: TxnId) {
        self.memory.with_contents(|contents| contents.committed.retain(|((_, id), _)| *id <= last));
    }

    /// Deletes all staged data, as a careless operator would.
    pub(crate) fn lose_staged(&self) {
        self.memory.with_contents(|contents| contents.staged.clear());
    }

    /// Makes the handles of later writers longer by this many bytes.
    pub(crate) fn pad_handles(&self, bytes: usize) {
        self.script().padding_bytes = bytes;
    }

    /// Blocks every commit until [`Self::open_gate`].
    pub(crate) fn close_gate(&self) {
        self.gate.send_replace(false);
    }

    pub(crate) fn open_gate(&self) {
        self.gate.send_replace(true);
    }

    /// Sets a hook that the next `fence` runs.
    pub(crate) fn on_fence(&self, hook: impl Fn() -> BoxFuture<'static, ()> + Send + Sync + 'static) {
        self.script().on_fence = Some(Box::new(hook));
    }

    /// Waits until a call of this name was made.
    pub(crate) async fn until_called(&self, call: &str) {
        while !self.calls().iter().any(|made| made == call) {
            tokio::task::yield_now().await;
        }
    }

    fn script(&self) -> MutexGuard<'_, Script> {
        self.script.lock().unwrap()
    }

    fn scripted(&self) -> MemorySink<String> {
        self.memory.clone().handle_padding_bytes(self.script().padding_bytes).hooks(self.clone())
    }

    fn log(&self, method: SinkMethod, txn: &TxnContext) {
        let mut script = self.script();
        let key = (txn.client.clone(), txn.txn_id);
        if method == SinkMethod::Begin {
            script.begun.push(key.clone());
        }
        let index = script.begun.iter().position(|known| *known == key);
        let number = index.map_or_else(|| "?".to_owned(), |index| index.to_string());
        script.calls.push(format!("{method} {number}"));
    }
}

#[async_trait]
impl MemoryHooks<String> for TestSink {
    async fn before(&self, call: SinkCall<'_>) -> Result<(), SinkError> {
        if let Some(txn) = call.txn.filter(|_| LOGGED.contains(&call.method)) {
            self.log(call.method, txn);
        }
        if call.method == SinkMethod::Commit {
            self.gate.subscribe().wait_for(|is_open| *is_open).await.unwrap();
        }
        let on_fence = self.script().on_fence.take_if(|_| call.method == SinkMethod::Fence);
        if let Some(hook) = on_fence {
            hook().await;
        }
        Ok(())
    }

    fn check_records(&self, call: SinkCall<'_>, records: &[String]) -> Result<(), SinkError> {
        match &self.script().rule {
            Some((method, rule)) if *method == call.method => rule(records).map_or(Ok(()), Err),
            _ => Ok(()),
        }
    }

    async fn after(&self, call: SinkCall<'_>, _: Option<&SinkError>) -> Result<(), SinkError> {
        if let (SinkMethod::Abort, Some(txn)) = (call.method, call.txn) {
            assert!(!self.memory.with_contents(|contents| contents.is_committed(txn)), "aborting what is visible");
        }
        Ok(())
    }
}

#[async_trait]
impl TwoPhaseSink for TestSink {
    type Record = String;
    type Handle = MemoryHandle;
    type Writer = MemoryWriter<String>;
    type Committer = MemorySink<String>;

    fn capabilities(&self) -> Capabilities {
        Capabilities::default().ordered(self.is_ordered)
    }

    async fn writer(&self) -> Result<MemoryWriter<String>, SinkError> {
        self.scripted().writer().await
    }

    async fn committer(&self) -> Result<MemorySink<String>, SinkError> {
        Ok(self.scripted())
    }
}
