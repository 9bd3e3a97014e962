//! A writer's connection, its prepared statements, and the COPY in progress.

use std::{
    collections::BTreeMap,
    future::poll_fn,
    pin::Pin,
    sync::{Arc, Mutex, PoisonError},
    task::Poll,
};

use bytes::Bytes;
use futures_util::{
    SinkExt as _, StreamExt as _,
    future::{BoxFuture, MaybeDone, join, maybe_done},
    stream::FuturesOrdered,
};
use ratified_runtime::{SinkError, TxnContext};
use tokio_postgres::{
    CopyInSink, Error, Statement,
    types::{Oid, ToSql, Type},
};

use super::{
    binary::Array,
    columns::list,
    commit_row::{self, OwnRow},
    config::Settings,
    connect::Connected,
    direct,
    fence::{self, Owners},
    handle::Method,
    record,
    targets::Target,
};
use crate::database::{Failure, Session, identifier, value_at};

const MAX_STATEMENTS_IN_FLIGHT: usize = 256;

pub(super) struct InFlight(Mutex<MaybeDone<BoxFuture<'static, Result<u64, Error>>>>); // A sent statement.

/// The connection of one transaction.
pub(super) struct Connection {
    pub(super) connected: Connected,
    /// Set if the transaction follows the writer's own commit row, and so needs neither a lock nor a marker.
    pub(super) own_row: Option<Arc<OwnRow>>,
    statements: BTreeMap<String, Statement>,
    /// Statements to pipeline ahead of the next COPY, which saves their round trip.
    queued: Option<String>,
    copying: Option<Pin<Box<CopyInSink<Bytes>>>>,
}

impl Connection {
    pub(super) fn new(connected: Connected, own_row: Option<Arc<OwnRow>>) -> Self {
        Self { connected, own_row, statements: BTreeMap::new(), queued: None, copying: None }
    }

    pub(super) fn session(&self) -> &Session {
        &self.connected.session
    }

    /// Begins a database transaction, unless another owner has replaced this one. Sends its requests when it is first
    /// polled.
    pub(super) async fn begin(&self, settings: &Settings, txn: &TxnContext) -> Result<Method, SinkError> {
        // The name must precede the check: a newer owner finds the session by it. 0 turns the idle timeout off.
        let begun = fence::begin_as_owner(self.session(), settings, txn, 0);
        let (begun, method) = join(begun, self.check_owner(settings, txn)).await;
        begun?;
        method
    }

    async fn check_owner(&self, settings: &Settings, txn: &TxnContext) -> Result<Method, SinkError> {
        if let Some(record) = &txn.record {
            // Both check the job's claim and last commit. The *origin* identifies the marker table, to detect a restore.
            let origin = match &self.own_row {
                Some(own) => commit_row::check(&self.connected, settings, txn, record, own).await?,
                None => record::hold(&self.connected, settings, txn, record).await?,
            };
            return Ok(Method::Direct { origin });
        }
        let owned = Owners::of(self.session(), settings, &txn.client).check(txn.epoch);
        if !settings.is_direct {
            return owned.await.map(|()| Method::Staged(settings.staging));
        }
        let (owned, origin) = join(owned, direct::origin(&self.connected, settings)).await;
        owned?;
        Ok(Method::Direct { origin: origin? })
    }

    /// Must precede the end of the transaction, because a pooler then lends the server session to others. A plan for a
    /// nearly empty table would also become slow as the table grows.
    pub(super) fn close_statements(&mut self) {
        self.statements.clear();
    }

    /// Pipelines statements, each with its rows as parameters. Returns the number of rows that each one changed, or
    /// the index of the one that failed.
    pub(super) fn execute<'a>(
        &'a mut self,
        statements: &'a [(&'a str, Bytes)],
    ) -> BoxFuture<'a, Result<Vec<u64>, (usize, Failure)>> {
        Box::pin(async move {
            self.run_queued().await.map_err(|failure| (0, failure))?;
            let session = &self.connected.session;
            let mut prepared = Vec::new();
            for (index, (sql, rows)) in statements.iter().enumerate() {
                let statement = prepare(session, &mut self.statements, sql).await;
                prepared.push((statement.map_err(|failure| (index, failure))?, rows));
            }
            let mut counts = Vec::new();
            for chunk in prepared.chunks(MAX_STATEMENTS_IN_FLIGHT) {
                // The futures are first polled, and so sent, in the order in which they are pushed.
                let mut responses = FuturesOrdered::new();
                for (statement, rows) in chunk {
                    responses.push_back(session.client().execute_raw(statement, Array::of_texts(rows)));
                }
                while !responses.is_empty() {
                    let count = session.within("write rows", async { responses.next().await.transpose() }).await;
                    counts.extend(count.map_err(|failure| (counts.len(), failure))?);
                }
            }
            Ok(counts)
        })
    }

    /// Runs a statement with its rows as parameters, without a round trip to prepare it.
    pub(super) async fn execute_unnamed(&self, sql: &str, rows: &[u8]) -> Result<u64, Failure> {
        let arrays = Array::of_texts(rows);
        let values: Vec<(&(dyn ToSql + Sync), Type)> =
            arrays.iter().map(|array| (array as _, Type::TEXT_ARRAY)).collect();
        self.session().within("write rows", self.session().client().execute_typed(sql, &values)).await
    }

    /// Locks a target until the transaction or savepoint ends, and returns the built-in type of each filled column.
    ///
    /// The types are read as values. If a statement's description named a user-defined type, the driver would look it
    /// up with prepared statements that it never closes.
    pub(super) async fn lock_and_describe(&mut self, target: &Target) -> Result<Vec<Option<Type>>, Failure> {
        let session = &self.connected.session;
        let Target { table, columns, filled, .. } = target;
        let defaults = list(filled.iter().map(|_| "DEFAULT".to_owned()));
        let insert = format!("INSERT INTO {table} ({columns}) VALUES ({defaults})");
        // Unlike a query on pg_attribute, this does not depend on the transaction's snapshot.
        let type_of = |name: &String| format!("pg_catalog.pg_typeof((NULL::{table}).{})", identifier(name));
        let query = format!("SELECT ARRAY[{}]::pg_catalog.oid[]", list(filled.iter().map(type_of)));
        let doing = format!("read the column types of table {table}");
        // Preparing the insert takes the lock. The driver sends requests in the order in which they are first polled.
        let (locked, row) =
            join(prepare(session, &mut self.statements, &insert), session.query_one(&doing, &query, &[])).await;
        locked?;
        let oids: Vec<Oid> = value_at(&row?, 0, &doing)?;
        Ok(oids.into_iter().map(Type::from_oid).collect())
    }

    pub(super) fn is_prepared(&self, sql: &str) -> bool {
        self.statements.contains_key(sql)
    }

    /// Sends a statement, so that the server runs it while the next rows are encoded.
    pub(super) async fn start_statement(&mut self, sql: &str, arrays: Vec<Array>) -> Result<InFlight, Failure> {
        self.run_queued().await?;
        let statement = prepare(&self.connected.session, &mut self.statements, sql).await?;
        let client = self.session().client().clone();
        let mut call =
            maybe_done(Box::pin(async move { client.execute_raw(&statement, arrays).await }) as BoxFuture<'_, _>);
        // The first poll sends the request.
        let _ = poll_fn(|context| Poll::Ready(Pin::new(&mut call).poll(context))).await;
        Ok(InFlight(Mutex::new(call)))
    }

    pub(super) async fn finish_statement(&mut self, sent: InFlight) -> Result<(), Failure> {
        let mut call = sent.0.into_inner().unwrap_or_else(PoisonError::into_inner);
        let response = async {
            (&mut call).await;
            Pin::new(&mut call).take_output().transpose()
        };
        self.session().within("write rows", response).await.map(drop)
    }

    pub(super) fn queue(&mut self, statements: String) {
        self.queued = Some(match self.queued.take() {
            Some(earlier) => format!("{earlier}; {statements}"),
            None => statements,
        });
    }

    pub(super) async fn run_queued(&mut self) -> Result<(), Failure> {
        let Some(statements) = self.queued.take() else { return Ok(()) };
        self.session().run(&statements, &statements).await
    }

    /// Sends rows to the COPY in progress, or else to a new one with this statement.
    pub(super) fn send<'a>(&'a mut self, copy: &'a str, rows: Bytes) -> BoxFuture<'a, Result<(), Failure>> {
        Box::pin(async move {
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
        })
    }

    pub(super) async fn send_and_finish(&mut self, copy: &str, rows: Bytes) -> Result<u64, Failure> {
        self.send(copy, rows).await?;
        self.finish().await
    }

    async fn start(&mut self, copy: &str) -> Result<Pin<Box<CopyInSink<Bytes>>>, Failure> {
        let session = &self.connected.session;
        let started = async {
            let statement = prepare(session, &mut self.statements, copy).await?;
            session.within(copy, session.client().copy_in(&statement)).await.map(Box::pin)
        };
        let Some(queued) = self.queued.take() else { return started.await };
        // The driver sends requests in the order in which they are first polled.
        let (ran, started) = join(session.run(&queued, &queued), started).await;
        ran.and(started)
    }

    /// Ends the COPY in progress, and returns the number of rows that it stored.
    pub(super) fn finish(&mut self) -> BoxFuture<'_, Result<u64, Failure>> {
        Box::pin(async move {
            let Some(mut sink) = self.copying.take() else { return Ok(0) };
            self.session().within("write rows", sink.as_mut().finish()).await
        })
    }
}

async fn prepare(session: &Session, cache: &mut BTreeMap<String, Statement>, sql: &str) -> Result<Statement, Failure> {
    if let Some(statement) = cache.get(sql) {
        return Ok(statement.clone());
    }
    let statement = session.within(sql, session.client().prepare(sql)).await?;
    Ok(cache.entry(sql.to_owned()).or_insert(statement).clone())
}
