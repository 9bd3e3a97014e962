//! A *trial* writes each batch under a savepoint, so that a bad row does not end the transaction. The writer starts one
//! only after a rejection, because many subtransactions slow down other sessions.
//!
//! Only the target can validate a row, so rows go there even under `Staging::Ledger`. That *ledger* staging rolls all
//! of them back at the end, and copies the accepted ones to its staging tables. Only a ledger has a `stage_id`.
//!
//! Short COPY statements cost the server about twice as much per row as a long one. So if no row can depend on another,
//! batches are only *screened*: a WHERE clause drops the valid rows, and they are sent in one COPY at the end.

use std::{
    collections::BTreeMap,
    sync::{PoisonError, atomic::Ordering::Relaxed},
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use ratified_runtime::{ErrorScope, SinkError};

use super::{
    Transaction,
    copying::{MIN_BINARY_ROWS, with_stage_keys},
    suspects::Suspects,
};
use crate::{
    database::Failure,
    sink::{
        config::PostgresStep,
        encode::Encoder,
        fault::Fault,
        ledger::{self, Part, Span},
        targets::Target,
        text,
    },
};

pub(in crate::sink) enum Tried {
    Accepted {
        bytes: usize,
    },
    /// None of the rows was staged, and the transaction can continue.
    Rejected(SinkError),
}

/// The target of a buffered row, and the index of its record.
#[derive(PartialEq)]
pub(super) struct Placed {
    pub(super) table: usize,
    pub(super) record: usize,
}

/// Consecutive rows of one target.
struct Run {
    table: usize,
    count: usize,
    /// Kept only if the rows are sent again.
    bytes: Bytes,
}

#[derive(Default)]
pub(super) struct Trial {
    accepted: Vec<Run>,
    /// `None` if the last batch is to be rolled back. The rollback waits for the next statement, to save a round trip.
    last_batch: Option<Vec<Run>>,
    /// By target, an error that counts as the record's only if that target accepts another row.
    ambiguous: BTreeMap<usize, SinkError>,
    suspects: Suspects, // Columns that have rejected a value. If one accepts no other value, its type is at fault.
    /// The target, text and error of the last invalid row. A job then tries that row alone, which needs no request.
    last_invalid: Option<(usize, Vec<u8>, SinkError)>,
    /// Whether batches are only screened. The first rows decide, because their target may not be known before.
    is_screening: Option<bool>,
    /// The target and text of the rows that passed the screen before the last invalid one. A job tries them next.
    screened: Option<(usize, Bytes)>,
}

impl Trial {
    /// Ends the last batch, and returns the statements that start another.
    fn next_batch(&mut self) -> Option<&'static str> {
        let Some(runs) = self.last_batch.take() else { return Some("ROLLBACK TO batch") };
        self.accepted.extend(runs);
        // A screen stores nothing that a later rollback must keep.
        (self.is_screening != Some(true)).then_some("RELEASE batch; SAVEPOINT batch")
    }

    /// Fails if a target with an ambiguous error has accepted no row, because the table is then the likely cause.
    fn check_ambiguous(&self) -> Result<(), SinkError> {
        let has_accepted = |table: usize| self.accepted.iter().any(|run| run.table == table);
        match self.ambiguous.iter().find(|(table, _)| !has_accepted(**table)) {
            Some((_, SinkError::Rejected(cause))) => Err(SinkError::unusable(format!(
                "{cause}; the table accepted no row of this checkpoint, so the records are not treated as invalid. Fix \
                 the table or the job. A trigger that validates rows should RAISE with ERRCODE 'check_violation'"
            ))),
            _ => Ok(()),
        }
    }
}

impl Transaction {
    /// Writes the records under a savepoint.
    pub(in crate::sink) async fn try_write<R: 'static>(
        &mut self,
        encoder: &mut Encoder<R>,
        records: &mut [R],
    ) -> Result<Tried, Fault> {
        if let [record] = &*records
            && let Some(Trial { last_invalid: Some((invalid_table, invalid_row, error)), .. }) = &self.trial
            && encoder.rows(record) == 1
            && encoder.encode(record, 0).is_ok_and(|table| table == *invalid_table)
            && encoder.row() == invalid_row
        {
            return Ok(Tried::Rejected(error.clone().at_record(0)));
        }
        self.begin_batch().await?;
        let tried = self.insert_batch(encoder, records).await;
        self.buffers.take();
        if tried.is_err() {
            self.conn.run_queued().await?;
        }
        let bytes = std::mem::take(&mut self.buffered_bytes);
        let trial = self.trial.get_or_insert_default();
        match tried {
            Ok(runs) => {
                trial.last_batch = Some(runs);
                Ok(Tried::Accepted { bytes })
            }
            Err(fault) if fault.error.scope() != ErrorScope::Sink => {
                trial.ambiguous.extend(fault.ambiguous_targets.iter().map(|table| (*table, fault.error.clone())));
                // A job retries a missing reference after later inputs. A keyed row would then overwrite their changes,
                // so its error gets the final scope `Record`.
                let is_final = self.settings.is_keyed();
                Ok(Tried::Rejected(if is_final { fault.error.with_scope(ErrorScope::Record) } else { fault.error }))
            }
            Err(fault) => Err(fault),
        }
    }

    /// Ends the last batch, and queues the savepoint of another. That one is rolled back unless it is accepted.
    pub(super) async fn begin_batch(&mut self) -> Result<(), Fault> {
        self.is_marked = false; // Rows follow any commit marker that `write_small` has written.
        self.drain().await?;
        let statements = self.trial.as_mut().map_or(Some("SAVEPOINT trial; SAVEPOINT batch"), Trial::next_batch);
        if let Some(statements) = statements {
            self.conn.queue(statements.to_owned());
        }
        Ok(())
    }

    /// Accepts a batch that has stored this many rows in one target.
    pub(super) fn accept_batch(&mut self, table: usize, count: usize) {
        let trial = self.trial.get_or_insert_default();
        trial.is_screening = Some(false);
        trial.last_batch = Some(if count > 0 { vec![Run { table, count, bytes: Bytes::new() }] } else { Vec::new() });
    }

    pub(super) fn note_accepted(&mut self, target: &Target, rows: &[u8]) {
        self.trial.get_or_insert_default().suspects.accepted(target, rows);
        self.filled.add(&target.table);
    }

    pub(super) fn is_screening(&self) -> bool {
        self.trial.as_ref().is_some_and(|trial| trial.is_screening == Some(true))
    }

    pub(in crate::sink) fn undo_write(&mut self) {
        if let Some(trial) = &mut self.trial {
            trial.last_batch = None;
        }
    }

    pub(super) async fn buffer_batch<R: 'static>(
        &mut self,
        encoder: &mut Encoder<R>,
        records: &mut [R],
    ) -> Result<Vec<Placed>, Fault> {
        let mut placed = Vec::with_capacity(records.len());
        for (index, record) in records.iter_mut().enumerate() {
            for row in 0..encoder.rows(record) {
                let table = encoder.encode(record, row);
                let table =
                    table.map_err(|fault| self.note_suspect(encoder.table(), encoder.row(), fault).at_record(index))?;
                if table >= self.targets.tables.len() {
                    self.add_targets(&encoder.tables).await?;
                }
                self.buffer(table, encoder.row()).map_err(|error| error.at_record(index))?;
                placed.push(Placed { table, record: index });
            }
        }
        Ok(placed)
    }

    /// Notes the column that the fault names, if any. Its type may be wrong, rather than the record.
    fn note_suspect(&mut self, table: usize, row: &[u8], fault: Fault) -> Fault {
        if let Some((target, column)) = self.targets.tables.get(table).zip(fault.column.as_ref()) {
            self.trial.get_or_insert_default().suspects.rejected(&self.settings, target, column, row, &fault.error);
        }
        fault
    }

    /// Sends the records' rows, one run at a time. A fault names the record of the rejected row, if that is known.
    async fn insert_batch<R: 'static>(
        &mut self,
        encoder: &mut Encoder<R>,
        records: &mut [R],
    ) -> Result<Vec<Run>, Fault> {
        let is_first_batch = self.trial.is_none();
        let placed = self.buffer_batch(encoder, records).await?;
        let targets = self.targets.clone();
        let mut runs = Vec::<Run>::new();
        // A large batch uses binary COPY, for which `find_wires` locks the table and reads its types. A rollback to a
        // savepoint would release that lock, but the savepoint of the first batch is still queued.
        if is_first_batch
            && self.stage_id.is_none()
            && let Some(Placed { table, .. }) = placed.get(MIN_BINARY_ROWS)
            && let target @ Target { keyed: None, .. } = targets.get(*table)?
        {
            self.find_wires(target).await?;
        }
        let can_screen = targets.can_screen() && !self.settings.has_screen_failed.load(Relaxed);
        let is_screening = *self.trial.get_or_insert_default().is_screening.get_or_insert(can_screen);
        for (table, rows) in self.buffers.take() {
            let target = targets.get(table)?;
            let bytes = Bytes::from(rows.bytes);
            let tried = match target.behaviour.screen() {
                Some(filter) if is_screening && can_screen => self.screen_run(target, bytes.clone(), filter).await,
                _ => self.try_run(target, bytes.clone(), rows.count).await,
            };
            if let Err(fault) = tried {
                let fault = self.note_rejected(target, &bytes, fault);
                // The fault counts rows within this run, which follows the target's earlier runs.
                let earlier: usize = runs.iter().filter(|run| run.table == table).map(|run| run.count).sum();
                let mut of_table = placed.iter().filter(|row| row.table == table);
                return Err(match fault.row.and_then(|row| of_table.nth(earlier.saturating_add(row))) {
                    Some(row) => fault.at_record(row.record),
                    None => fault,
                });
            }
            self.note_accepted(target, &bytes);
            let sends_again = self.stage_id.is_some() || is_screening;
            runs.push(Run { table, count: rows.count, bytes: if sends_again { bytes } else { Bytes::new() } });
        }
        self.check_deferred(&runs).await?;
        Ok(runs)
    }

    /// Remembers what the failure of these rows shows, so that later batches need fewer attempts.
    fn note_rejected(&mut self, target: &Target, rows: &[u8], fault: Fault) -> Fault {
        if let Some(index) = &fault.violated_key {
            let mut last = self.settings.violated_key.lock().unwrap_or_else(PoisonError::into_inner);
            *last = Some((target.table.clone(), index.clone()));
        }
        let row = fault.row.and_then(|row| text::lines(rows).nth(row));
        let invalid = row.filter(|_| fault.is_repeatable).map(|row| (target.index, row.to_vec(), fault.error.clone()));
        self.trial.get_or_insert_default().last_invalid = invalid;
        self.note_suspect(target.index, row.unwrap_or_default(), fault)
    }

    async fn screen_run(&mut self, target: &Target, bytes: Bytes, filter: &str) -> Result<(), Fault> {
        let screened = &mut self.trial.get_or_insert_default().screened;
        if screened.take().is_some_and(|(table, rows)| table == target.index && rows.starts_with(&bytes)) {
            return Ok(());
        }
        self.settings.step(PostgresStep::Copy);
        let copy = format!("{} WHERE {filter}", target.copy());
        let Err(failure) = self.conn.send_and_finish(&copy, bytes.clone()).await else { return Ok(()) };
        let fault = Fault::of_row(failure, target, &self.settings);
        if !matches!(fault.error, SinkError::Rejected(_)) {
            // The filter may be the cause, and a supervised job would then retry forever.
            self.settings.has_screen_failed.store(true, Relaxed);
        }
        let valid_bytes: usize = text::lines(&bytes).take(fault.row.unwrap_or(0)).map(|line| line.len() + 1).sum();
        *screened = Some((target.index, bytes.slice(..valid_bytes)));
        Err(fault)
    }

    pub(super) fn try_run<'a>(
        &'a mut self,
        target: &'a Target,
        bytes: Bytes,
        count: usize,
    ) -> BoxFuture<'a, Result<(), Fault>> {
        Box::pin(async move {
            let settings = self.settings.clone();
            let classify = |failure| Fault::of_row(failure, target, &settings);
            if target.keyed.is_none() {
                let skipped = self.insert_run(target, bytes, count).await.map_err(classify)?;
                return Fault::check_skipped(skipped, target, &settings);
            }
            let Err(fault) = self.apply(vec![(target, bytes.clone())], Fault::of_row).await else { return Ok(()) };
            if matches!(fault.error, SinkError::Rejected(_)) {
                // This COPY stores nothing, but names the row and column of a value that cannot be parsed.
                self.conn.queue("ROLLBACK TO batch".to_owned());
                self.conn.send_and_finish(&format!("{} WHERE false", target.copy()), bytes).await.map_err(classify)?;
            }
            Err(fault)
        })
    }

    /// Returns the number of rows that a trigger skipped.
    async fn insert_run(&mut self, target: &Target, bytes: Bytes, count: usize) -> Result<u64, Failure> {
        self.settings.step(PostgresStep::Copy);
        if let Some(id) = self.stage_id
            && target.behaviour.has_row_security
        {
            return self.insert_staged(target, &bytes, count, id).await;
        }
        let tuples = if count >= MIN_BINARY_ROWS { self.tuples(target.index, &bytes) } else { None };
        let stored = if let Some(tuples) = tuples {
            self.send_binary(target, tuples, true).await?;
            self.finish_binary().await?
        } else {
            self.conn.send_and_finish(&target.copy(), bytes).await?
        };
        Ok((count as u64).saturating_sub(stored))
    }

    /// COPY does not support row security, so the rows pass through the staging table.
    async fn insert_staged(&mut self, target: &Target, bytes: &[u8], count: usize, id: i64) -> Result<u64, Failure> {
        self.conn.send_and_finish(&target.copy_to_stage(&self.settings), with_stage_keys(bytes, id, self.rows)).await?;
        let mut span = Span::default();
        span.extend(self.rows..self.rows + count as u64);
        let session = self.conn.session();
        let part = Part::new(target, span);
        let skipped = ledger::insert_rows(session, &self.settings, id, &part).await?;
        ledger::remove_rows(session, &self.settings, id, &part).await.map(|()| skipped)
    }

    async fn check_deferred(&self, runs: &[Run]) -> Result<(), Fault> {
        let written = self.targets.tables.iter().filter(|target| runs.iter().any(|run| run.table == target.index));
        let deferring: Vec<_> = written.filter(|target| target.behaviour.has_deferrable).collect();
        if deferring.is_empty() {
            return Ok(());
        }
        let mut statements = "SET CONSTRAINTS ALL IMMEDIATE; SET CONSTRAINTS ALL DEFERRED".to_owned();
        // If these stayed deferred, a later change of the same key could hide a violation.
        let keyed = self.targets.tables.iter().filter(|target| target.keyed.is_some());
        for name in keyed.flat_map(|target| &target.behaviour.initially_immediate) {
            statements += &format!("; SET CONSTRAINTS {name} IMMEDIATE");
        }
        self.conn.session().run("check deferred constraints", &statements).await.map_err(|failure| {
            // Later rows may satisfy a constraint trigger, as they may a foreign key.
            let is_of_a_trigger = failure.db_error().is_some_and(|error| error.table().is_none());
            let mut fault = Fault::of(failure, deferring);
            if is_of_a_trigger && fault.error.scope() == ErrorScope::Record {
                fault.error = fault.error.with_scope(ErrorScope::Reference);
            }
            fault
        })
    }

    /// Releases the savepoints. A ledger and a screen have not stored their accepted rows in the right place, so they
    /// roll the whole trial back and send those rows again.
    pub(super) fn end_trial(&mut self) -> BoxFuture<'_, Result<(), Fault>> {
        Box::pin(async move {
            let Some(mut trial) = self.trial.take() else { return Ok(()) };
            let end_of_batch = trial.next_batch();
            trial.check_ambiguous()?;
            let is_ledger = self.stage_id.is_some();
            let sends_again = is_ledger || trial.is_screening == Some(true);
            let end = match end_of_batch {
                Some(statements) if !sends_again => statements,
                _ => "ROLLBACK TO trial",
            };
            self.conn.run_queued().await?;
            self.conn.session().run("release the savepoints", &format!("{end}; RELEASE trial")).await?;
            trial.suspects.check(self.conn.session(), &self.settings, &self.targets, &self.client).await?;
            if !sends_again {
                self.rows += trial.accepted.iter().map(|run| run.count as u64).sum::<u64>();
                return Ok(());
            }
            let resending = async {
                for run in trial.accepted {
                    self.send(run.table, run.bytes, run.count).await?;
                }
                self.finish_copy().await
            };
            // If a staging table rejects a row that its target has accepted, for example after a trigger completed it,
            // no record is at fault. A screen can miss a new constraint, so that error keeps its scope, and the job
            // tries again with a new writer.
            resending
                .await
                .map_err(|fault| if is_ledger { fault.error.with_scope(ErrorScope::Sink).into() } else { fault })
        })
    }
}
