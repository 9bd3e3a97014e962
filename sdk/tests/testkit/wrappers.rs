//! The wrapper check passes the built-in wrapper and names everything that a hand-written one drops.

use async_trait::async_trait;
use ratified::{
    ClientName, Committed, SinkCommitter, SinkError, SinkWriter, TwoPhaseSink, TxnContext, TxnId,
    author::{Wrapped, Wrapper},
    sinks::composite::Composite,
    spi::Verdict,
    testkit::wrapper_keeps_optional_methods,
};

struct Unchanged;

impl<S: TwoPhaseSink> Wrapper<S> for Unchanged {}

/// Forwards only what the compiler demands.
#[derive(Clone)]
struct RequiredOnly<T>(T);

#[async_trait]
impl<S: TwoPhaseSink> TwoPhaseSink for RequiredOnly<S> {
    type Record = S::Record;
    type Handle = S::Handle;
    type Writer = RequiredOnly<S::Writer>;
    type Committer = RequiredOnly<S::Committer>;

    async fn writer(&self) -> Result<Self::Writer, SinkError> {
        self.0.writer().await.map(RequiredOnly)
    }

    async fn committer(&self) -> Result<Self::Committer, SinkError> {
        self.0.committer().await.map(RequiredOnly)
    }
}

#[async_trait]
impl<W: SinkWriter> SinkWriter for RequiredOnly<W> {
    type Record = W::Record;
    type Handle = W::Handle;

    async fn begin(&mut self, txn: &TxnContext) -> Result<W::Handle, SinkError> {
        self.0.begin(txn).await
    }

    async fn write(&mut self, txn: &TxnContext, handle: &mut W::Handle, rows: Vec<W::Record>) -> Result<(), SinkError> {
        self.0.write(txn, handle, rows).await
    }

    async fn pre_commit(&mut self, txn: &TxnContext, handle: &mut W::Handle) -> Result<(), SinkError> {
        self.0.pre_commit(txn, handle).await
    }
}

#[async_trait]
impl<C: SinkCommitter> SinkCommitter for RequiredOnly<C> {
    type Handle = C::Handle;

    async fn commit(&self, txn: &TxnContext, handle: &C::Handle) -> Result<Committed, SinkError> {
        self.0.commit(txn, handle).await
    }

    async fn abort(&self, txn: &TxnContext, handle: Option<&C::Handle>) -> Result<(), SinkError> {
        self.0.abort(txn, handle).await
    }

    async fn list_staged(&self, client: &ClientName) -> Result<Vec<TxnId>, SinkError> {
        self.0.list_staged(client).await
    }
}

#[tokio::test]
async fn the_built_in_wrapper_keeps_everything() {
    let verdict = wrapper_keeps_optional_methods(|probe| Wrapped::new(probe, Unchanged), || 1_u64).await;
    assert_eq!(verdict, Ok(Verdict::Held));
}

/// A composite reaches its members through the same trait objects as the runtime.
#[tokio::test]
async fn a_composite_forwards_every_method() {
    let wrap = |probe| Composite::builder().member("only", probe, |n: &u64, routed| routed.push(*n)).build().unwrap();
    assert_eq!(wrapper_keeps_optional_methods(wrap, || 1_u64).await.unwrap(), Verdict::Held);
}

#[tokio::test]
async fn a_wrapper_of_the_required_methods_drops_everything_else() {
    let failure = wrapper_keeps_optional_methods(RequiredOnly, || 1_u64).await.unwrap_err();
    assert_eq!(
        failure.seen,
        "the wrapper drops places, destinations, is_ordered, checkpoint_hint, claims, list_visible, fence, \
         forget_epoch, forget_commits, hooks, verify_committed, direct_writer, decide, settle; forward them, or use \
         author::Wrapped"
    );
}
