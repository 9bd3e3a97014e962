//! Faults inside the job's process: lost responses, late requests and a racing committer.

use std::{
    fs::File,
    io::{self, Write as _},
    path::Path,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use async_trait::async_trait;
use ratified::{Committed, SinkCommitter, SinkError, TwoPhaseSink, TxnContext, author::Wrapper};
use ratified_lake::{
    LakeSink,
    format::{Attempt, TableFormat},
    hooks::{Request, Step},
};
use tokio::sync::OnceCell;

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

/// Sometimes lets an independent instance of the sink commit the same transaction at the same time.
pub(super) struct Raced<S: TwoPhaseSink> {
    rival: S,
    committer: OnceCell<S::Committer>,
    faults: Faults,
}

impl<S: TwoPhaseSink> Raced<S> {
    pub(super) fn new(rival: S, faults: Faults) -> Self {
        Self { rival, committer: OnceCell::new(), faults }
    }
}

#[async_trait]
impl<S: TwoPhaseSink> Wrapper<S> for Raced<S> {
    async fn commit(&self, own: &S::Committer, txn: &TxnContext, handle: &S::Handle) -> Result<Committed, SinkError> {
        let rival = self.committer.get_or_try_init(|| self.rival.committer()).await?;
        if !self.faults.occurs("raced commits")? {
            return own.commit(txn, handle).await;
        }
        match tokio::join!(own.commit(txn, handle), rival.commit(txn, handle)) {
            (_, rejected @ Err(SinkError::Rejected(_))) => rejected,
            (own, _) => own,
        }
    }
}
