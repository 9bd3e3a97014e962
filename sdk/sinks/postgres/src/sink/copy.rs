//! A writer's connection, its prepared statements, and the COPY in progress.

use std::{collections::BTreeMap, pin::Pin, time::Duration};

use bytes::Bytes;
use futures_util::{SinkExt as _, StreamExt as _, future::join, stream::FuturesOrdered};
use ratified_runtime::{SinkError, TxnContext, TxnId};
use tokio::time::{Instant, sleep};
use tokio_postgres::{CopyInSink, Statement};

use super::{
    commit,
    config::Settings,
    connect::{Connected, WRITER},
    fence,
    handle::Staging,
    ledger,
    names::session_name,
    text::TextArray,
};
use crate::database::{Failure, Session, literal};

/// How long one call of `begin` waits for the previous commit.
const COMMIT_WAIT: Duration = Duration::from_secs(2);
const COMMIT_POLL: Duration = Duration::from_millis(5);
/// The most statements that await a response.
const PIPELINE_DEPTH: usize = 256;

pub(super) struct Line {
    pub(super) connected: Connected,
    name: String,
    statements: BTreeMap<String, Statement>,
    /// Statements to pipeline ahead of the next COPY, which saves their round trip.
    queued: Option<String>,
    copying: Option<Pin<Box<CopyInSink<Bytes>>>>,
}

impl Line {
    pub(super) fn new(connected: Connected) -> Self {
        Self { connected, name: WRITER.to_owned(), statements: BTreeMap::new(), queued: None, copying: None }
    }

    pub(super) fn session(&self) -> &Session {
        &self.connected.session
    }

    /// The runtime has normally waited already, but a wrapping sink may hide from it that this is necessary.
    pub(super) async fn await_commit(
        &self,
        settings: &Settings,
        txn: &TxnContext,
        last: Option<TxnId>,
    ) -> Result<(), SinkError> {
        let Some(last) = last else { return Ok(()) };
        let (last, deadline) = (TxnContext::new(txn.client.clone(), last, txn.epoch), Instant::now() + COMMIT_WAIT);
        while Instant::now() < deadline {
            let is_pending = match settings.staging {
                Staging::Prepared => commit::is_prepared(&self.connected, settings, &last).await,
                Staging::Ledger => ledger::is_staged(self.session(), settings, &last).await,
            };
            if !is_pending.map_err(Failure::into_determinate)? {
                return Ok(());
            }
            sleep(COMMIT_POLL).await;
        }
        Err(SinkError::determinate(format!("the previous transaction {} is not visible yet", last.txn_id)))
    }

    /// Begins a database transaction, unless a newer owner has fenced this one.
    pub(super) async fn begin(&mut self, settings: &Settings, txn: &TxnContext) -> Result<(), SinkError> {
        if settings.is_keyed() {
            // A plan for a nearly empty table becomes slow as the table grows.
            self.statements.clear();
        }
        self.set_name(session_name(&settings.sink, &txn.client, txn.epoch)).await.map_err(Failure::into_determinate)?;
        let begun = self.session().run("begin", "BEGIN ISOLATION LEVEL READ COMMITTED READ WRITE").await;
        begun.map_err(Failure::into_determinate)?;
        fence::check_owner(self.session(), settings, txn).await
    }

    /// Pipelines statements, each with its rows as parameters. Returns the number of rows that each one changed, or
    /// the index of the one that failed.
    pub(super) async fn execute(&mut self, statements: &[(&str, Bytes)]) -> Result<Vec<u64>, (usize, Failure)> {
        self.run_queued().await.map_err(|failure| (0, failure))?;
        let (session, mut prepared) = (&self.connected.session, Vec::new());
        for (index, (sql, rows)) in statements.iter().enumerate() {
            let statement = prepare(session, &mut self.statements, sql).await;
            prepared.push((statement.map_err(|failure| (index, failure))?, rows));
        }
        let mut counts = Vec::new();
        for chunk in prepared.chunks(PIPELINE_DEPTH) {
            // The futures are first polled, and so sent, in the order in which they are pushed.
            let mut responses = FuturesOrdered::new();
            for (statement, rows) in chunk {
                responses.push_back(session.client().execute_raw(statement, TextArray::of_rows(rows)));
            }
            while !responses.is_empty() {
                let count = session.within("write rows", async { responses.next().await.transpose() }).await;
                counts.extend(count.map_err(|failure| (counts.len(), failure))?);
            }
        }
        Ok(counts)
    }

    /// Must precede the check of the owner's epoch: a newer owner finds the session by this name.
    async fn set_name(&mut self, name: String) -> Result<(), Failure> {
        if self.name != name {
            self.session().run("name the session", &format!("SET application_name = {}", literal(&name))).await?;
            self.name = name;
        }
        Ok(())
    }

    pub(super) fn queue(&mut self, statements: String) {
        self.queued = Some(match self.queued.take() {
            Some(earlier) => format!("{earlier}; {statements}"),
            None => statements,
        });
    }

    /// Runs the queued statements, if no COPY has done so.
    pub(super) async fn run_queued(&mut self) -> Result<(), Failure> {
        run_if_any(&self.connected.session, self.queued.take()).await
    }

    /// Sends rows to the COPY in progress, or else to a new one with this statement.
    pub(super) async fn send(&mut self, copy: &str, rows: Bytes) -> Result<(), Failure> {
        let mut sink = match self.copying.take() {
            Some(sink) => sink,
            None => self.start(copy).await?,
        };
        if let Err(failure) = self.session().within("send rows", sink.feed(rows)).await {
            // The server's own error arrives only when the COPY is ended.
            self.session().within("send rows", sink.as_mut().finish()).await?;
            return Err(failure);
        }
        self.copying = Some(sink);
        Ok(())
    }

    async fn start(&mut self, copy: &str) -> Result<Pin<Box<CopyInSink<Bytes>>>, Failure> {
        let session = &self.connected.session;
        let started = async {
            let statement = prepare(session, &mut self.statements, copy).await?;
            session.within(copy, session.client().copy_in(&statement)).await.map(Box::pin)
        };
        // The driver sends requests in the order in which they are first polled.
        let (ran, started) = join(run_if_any(session, self.queued.take()), started).await;
        ran.and(started)
    }

    /// Ends the COPY in progress, and returns the number of rows that it stored.
    pub(super) async fn finish(&mut self) -> Result<u64, Failure> {
        let Some(mut sink) = self.copying.take() else { return Ok(0) };
        self.session().within("write rows", sink.as_mut().finish()).await
    }
}

async fn prepare(session: &Session, cache: &mut BTreeMap<String, Statement>, sql: &str) -> Result<Statement, Failure> {
    if let Some(statement) = cache.get(sql) {
        return Ok(statement.clone());
    }
    let statement = session.within(sql, session.client().prepare(sql)).await?;
    Ok(cache.entry(sql.to_owned()).or_insert(statement).clone())
}

async fn run_if_any(session: &Session, statements: Option<String>) -> Result<(), Failure> {
    match statements {
        Some(statements) => session.run(&statements, &statements).await,
        None => Ok(()),
    }
}
