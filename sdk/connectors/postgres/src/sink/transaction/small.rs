//! A small checkpoint in one round trip: `BEGIN`, the commit record's check, the rows and the marker are pipelined.
//!
//! COPY waits for the server before it sends rows, so the rows are parameters here. Whatever is unusual, such as a
//! rejected row or an altered table, rolls the attempt back. The ordinary path then repeats it, and reports any error.

use futures_util::future::{BoxFuture, OptionFuture, join3, join4};
use ratified_runtime::{SinkError, TxnContext, TxnId};

use super::{Transaction, statements::Statements};
use crate::{
    database::{Failure, pipeline},
    sink::{
        catalog::Fingerprint, config::PostgresStep, encode::Encoder, fault::Fault, handle::Method,
        identity::FilledTables, keyed::locks,
    },
};

/// Above this size, COPY saves more time than its round trips take.
const MAX_BYTES: usize = 256 * 1024;
/// The statements are not prepared, so each adds planning time.
const MAX_STATEMENTS: usize = 64;

/// After `NotBegun`, the writer drops the connection, and the job may repeat its call.
pub(in crate::sink) enum Attempt {
    /// The transaction is open and has its marker.
    Written {
        method: Method, // How the transaction commits, for its handle.
        bytes: usize,
        checked: Checked,
    },
    /// No transaction is open.
    Declined,
    /// As `Declined`, and the next attempt would be too: the role may not name a column's type, for example.
    Unsupported,
    NotBegun(SinkError),
}

/// The tables that a small checkpoint has found and recorded. A successor that finds the same need not repeat that.
#[derive(PartialEq, Eq)]
pub(in crate::sink) struct Checked {
    txn_id: TxnId,
    connection: u64,
    filled: FilledTables,     // The tables that have received rows.
    fingerprint: Fingerprint, // Changes when a target table is altered.
}

impl Transaction {
    /// Begins the transaction and writes these rows, which should be all of it.
    pub(in crate::sink) async fn write_small<R: 'static>(
        &mut self,
        txn: &TxnContext,
        encoder: &mut Encoder<R>,
        records: &mut [R],
        last: Option<&Checked>,
    ) -> Result<Attempt, Fault> {
        let buffered = self.buffer_small(encoder, records).await;
        let bytes = std::mem::take(&mut self.buffered_bytes);
        match (buffered, encoder.take_new_fields()) {
            (Ok(true), None) => {} // The rows are small, and no record has a new field that lacks a column.
            (Err(Fault { error: error @ SinkError::Retry { .. }, .. }), _) => return Ok(Attempt::NotBegun(error)),
            _ => return Ok(Attempt::Declined),
        }
        let targets = self.targets.clone();
        let mut statements = Statements::default();
        for (table, rows) in self.buffers.take() {
            let target = targets.get(table)?;
            if !statements.add(target, rows.bytes.into(), &self.settings) || statements.list.len() > MAX_STATEMENTS {
                return Ok(Attempt::Declined);
            }
            self.filled.add(&target.table);
            self.rows += rows.count as u64;
        }
        let unchanged = txn.record.as_ref().and_then(|record| record.predecessor()).map(|txn_id| self.checked(txn_id));
        // The fingerprint lacks the tables that only records have named.
        let declared = targets.tables.get(..self.settings.tables.len()).unwrap_or_default();
        let is_checked = last.is_some() && last == unchanged.as_ref() && self.filled.are_among(declared);
        let attempt = self.send_small(txn, &statements, bytes, !is_checked).await?;
        match attempt {
            Attempt::Written { .. } => self.is_marked = true,
            Attempt::NotBegun(_) => {}
            Attempt::Declined | Attempt::Unsupported => self.conn.session().end("roll back", "ROLLBACK").await?,
        }
        Ok(attempt)
    }

    fn checked(&self, txn_id: TxnId) -> Checked {
        let filled = self.filled.clone();
        let fingerprint = self.targets.fingerprint.clone();
        Checked { txn_id, connection: self.conn.connected.id, filled, fingerprint }
    }

    /// Returns `false` if the rows are too large.
    async fn buffer_small<R: 'static>(&mut self, encoder: &mut Encoder<R>, records: &mut [R]) -> Result<bool, Fault> {
        for record in records {
            for row in 0..encoder.rows(record) {
                let table = encoder.encode(record, row)?;
                if table >= self.targets.tables.len() {
                    self.add_targets(&encoder.tables).await?;
                }
                self.buffer(table, encoder.row())?;
                if self.buffered_bytes > MAX_BYTES.min(self.settings.buffer_bytes) {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    fn send_small<'a>(
        &'a self,
        txn: &'a TxnContext,
        statements: &'a Statements<'a>,
        bytes: usize,
        checks_tables: bool,
    ) -> BoxFuture<'a, Result<Attempt, Fault>> {
        Box::pin(async move {
            let Self { conn, settings, targets, .. } = self;
            settings.step(PostgresStep::Copy);
            let keyed_tables = targets.keyed_tables();
            let turn = settings.is_keyed().then(|| settings.contention.await_turn(conn.session(), &keyed_tables));
            let start = join3(
                conn.begin(settings, txn),
                locks::announce(conn.session(), targets, txn), // Shows the tables to the job's other sinks.
                OptionFuture::from(turn), // An advisory lock, which writers take in turn after a deadlock.
            );
            let rows =
                pipeline(statements.list.iter().map(|(sql, rows)| conn.execute_unnamed(sql, rows)).collect::<Vec<_>>());
            // The rows lock their tables, so the definitions that are read after them are the ones that applied.
            let definitions = Fingerprint::read(conn.session(), settings);
            let ((begun, announced, turn), responses, fingerprint, marked) =
                join4(start, rows, definitions, self.mark(txn, checks_tables)).await;

            // One failure aborts the statements behind it, so the results are read in the order of sending.
            let method = match (begun, announced.and(turn.transpose())) {
                (Ok(method), Ok(_)) => method,
                (Err(error), _) => return Ok(Attempt::NotBegun(error)),
                (_, Err(failure)) => return Ok(Attempt::NotBegun(failure.into())),
            };
            let mut counts = Vec::with_capacity(responses.len());
            for (index, response) in responses.into_iter().enumerate() {
                match response {
                    Ok(count) => counts.push(count),
                    // A temporary failure, such as a deadlock, fails the transaction as on the ordinary path.
                    Err(failure) if failure.certainty().is_some() => {
                        let target = statements.target(index);
                        return Err(self.classify(failure, target, |failure, _, _| failure.into()).await);
                    }
                    Err(failure) if is_about_the_statement(&failure) => return Ok(Attempt::Unsupported),
                    Err(_) => return Ok(Attempt::Declined),
                }
            }
            let is_altered = fingerprint? != targets.fingerprint;
            if is_altered || marked.is_err() || statements.check_counts(&counts, settings).is_err() {
                return Ok(Attempt::Declined);
            }
            statements.report_dropped(&counts, settings);
            Ok(Attempt::Written { method, bytes, checked: self.checked(txn.txn_id) })
        })
    }
}

/// Class 42 is for syntax errors and missing permissions.
fn is_about_the_statement(failure: &Failure) -> bool {
    failure.db_error().is_some_and(|error| error.code().code().starts_with("42") && error.where_().is_none())
}
