//! Faults inside the job's process: lost responses, late requests and a racing committer.

use std::{
    fs::File,
    io::{self, Write as _},
    path::Path,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use async_trait::async_trait;
use ratified::{ClientName, Committed, SinkCommitter, SinkError, TwoPhaseSink, TxnContext, TxnId};
use ratified_lake::{
    LakeSink,
    format::{Attempt, TableFormat},
    hooks::{Request, Step},
};

use crate::{Control, Draw, KillPoint};

pub(super) const COPIED: KillPoint = KillPoint::new("copied", "files copied, not in the table");
pub(super) const ATTEMPTED: KillPoint = KillPoint::new("attempted", "append sent, no receipt");
pub(super) const RECEIPT_WRITTEN: KillPoint = KillPoint::new("receipt", "receipt written, files still staged");

#[derive(Clone)]
pub(super) struct Faults {
    draw: Arc<Mutex<Draw>>,
    /// One line per fault, so that the count survives kills.
    log: Arc<File>,
}

impl Faults {
    pub(super) fn new(seed: u64, log: &Path) -> io::Result<Self> {
        let log = Arc::new(File::options().create(true).append(true).open(log)?);
        Ok(Self { draw: Arc::new(Mutex::new(Draw::new(seed))), log })
    }

    pub(super) fn inject<F: TableFormat, R>(&self, sink: LakeSink<F, R>, control: Arc<Control>) -> LakeSink<F, R> {
        let faults = self.clone();
        sink.on_request(move |request| Box::pin(faults.clone().send(request))).on_step(move |step| match step {
            Step::Copied => control.pass(COPIED),
            Step::Attempted => control.pass(ATTEMPTED),
            _ => control.pass(RECEIPT_WRITTEN),
        })
    }

    async fn send(self, request: Request) -> Result<Attempt, SinkError> {
        if self.occurs("lost responses")? {
            let _ = request.await;
        } else if self.occurs("late requests")? {
            let delay = Duration::from_millis(self.below(200));
            tokio::spawn(async move {
                tokio::time::sleep(delay).await;
                request.await
            });
        } else {
            return request.await;
        }
        Err(SinkError::indeterminate("injected timeout"))
    }

    fn below(&self, bound: u64) -> u64 {
        self.draw.lock().unwrap_or_else(PoisonError::into_inner).below(bound)
    }

    fn occurs(&self, fault: &str) -> io::Result<bool> {
        let occurs = self.below(3) == 0;
        if occurs {
            (&*self.log).write_all(format!("{fault}\n").as_bytes())?;
        }
        Ok(occurs)
    }
}

/// A sink or committer, and an independent instance that sometimes commits the same transaction at the same time.
#[derive(Clone)]
pub(super) struct Raced<T> {
    pub(super) own: T,
    pub(super) rival: T,
    pub(super) faults: Faults,
}

#[async_trait]
impl<S: TwoPhaseSink> TwoPhaseSink for Raced<S> {
    type Record = S::Record;
    type Handle = S::Handle;
    type Writer = S::Writer;
    type Committer = Raced<S::Committer>;

    async fn writer(&self) -> Result<S::Writer, SinkError> {
        self.own.writer().await
    }

    async fn committer(&self) -> Result<Self::Committer, SinkError> {
        Ok(Raced {
            own: self.own.committer().await?,
            rival: self.rival.committer().await?,
            faults: self.faults.clone(),
        })
    }
}

#[async_trait]
impl<C: SinkCommitter> SinkCommitter for Raced<C> {
    type Handle = C::Handle;

    async fn commit(&self, txn: &TxnContext, handle: &C::Handle) -> Result<Committed, SinkError> {
        if !self.faults.occurs("raced commits")? {
            return self.own.commit(txn, handle).await;
        }
        match tokio::join!(self.own.commit(txn, handle), self.rival.commit(txn, handle)) {
            (_, rejected @ Err(SinkError::Rejected(_))) => rejected,
            (own, _) => own,
        }
    }

    async fn abort(&self, txn: &TxnContext, handle: Option<&C::Handle>) -> Result<(), SinkError> {
        self.own.abort(txn, handle).await
    }

    async fn list_staged(&self, client: &ClientName) -> Result<Vec<TxnId>, SinkError> {
        self.own.list_staged(client).await
    }

    async fn list_visible(&self, client: &ClientName) -> Result<Option<Vec<TxnId>>, SinkError> {
        self.own.list_visible(client).await
    }

    async fn verify_committed(&self, txn: &TxnContext, handle: Option<&C::Handle>) -> Result<(), SinkError> {
        self.own.verify_committed(txn, handle).await
    }
}
