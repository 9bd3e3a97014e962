//! A lake sink with lost responses, late requests and a racing committer. Each fault is a line in the job's log.

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use async_trait::async_trait;
use ratified::{
    BoxError, Committed, SinkCommitter, SinkError, TwoPhaseSink, TxnContext,
    author::{Wrapped, Wrapper},
};
use ratified_crash::{
    SeededRng,
    job::{LETTERS, OUT, Workload},
};
use ratified_lake::{
    format::{Attempt, TableFormat},
    hooks::Request,
};
use tokio::sync::OnceCell;

use crate::sinks::lake::sink;

pub(super) async fn run<F: TableFormat>(job: &Workload, table: impl Fn() -> F, seed: u64) -> Result<(), BoxError> {
    let faults = Faults(Arc::new(Mutex::new(SeededRng::new(seed))));
    let sender = faults.clone();
    let own = sink(job, OUT, table()).on_request(move |request| Box::pin(sender.clone().send(request)));
    let rival = sink(job, OUT, table()).on_step(|_| {});
    let raced = Wrapped::new(own, Raced { rival, committer: OnceCell::new(), faults });
    job.run_named(job.instrument(OUT, raced), job.files(LETTERS)?).await
}

#[derive(Clone)]
struct Faults(Arc<Mutex<SeededRng>>);

impl Faults {
    async fn send(self, request: Request) -> Result<Attempt, SinkError> {
        if self.occurs("lost responses") {
            let _ = request.await;
        } else if self.occurs("late requests") {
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
        self.0.lock().unwrap_or_else(PoisonError::into_inner).below(bound)
    }

    fn occurs(&self, fault: &str) -> bool {
        let occurs = self.below(3) == 0;
        if occurs {
            eprintln!("injected: {fault}");
        }
        occurs
    }
}

/// Sometimes lets an independent instance of the sink commit the same transaction at the same time.
struct Raced<S: TwoPhaseSink> {
    rival: S,
    committer: OnceCell<S::Committer>,
    faults: Faults,
}

#[async_trait]
impl<S: TwoPhaseSink> Wrapper<S> for Raced<S> {
    async fn commit(&self, own: &S::Committer, txn: &TxnContext, handle: &S::Handle) -> Result<Committed, SinkError> {
        let rival = self.committer.get_or_try_init(|| self.rival.committer()).await?;
        if !self.faults.occurs("raced commits") {
            return own.commit(txn, handle).await;
        }
        match tokio::join!(own.commit(txn, handle), rival.commit(txn, handle)) {
            (_, rejected @ Err(SinkError::Rejected(_))) => rejected,
            (own, _) => own,
        }
    }
}
