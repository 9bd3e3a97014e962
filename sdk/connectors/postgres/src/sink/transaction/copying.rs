//! Appends rows by COPY, in binary format where their values allow it. *Wires* are the binary formats of a table's
//! columns. With a `stage_id`, rows go as text to a staging table instead, and `moves` records the order in which they
//! are moved to their tables.

use std::io::Write as _;

use bytes::Bytes;

use super::Transaction;
use crate::{
    database::Failure,
    sink::{
        binary::{self, Wire},
        config::PostgresStep,
        fault::Fault,
        targets::Target,
    },
};

/// Fewer rows are not worth a round trip for their types. Errors in text rows also quote the row.
pub(super) const MIN_BINARY_ROWS: usize = 64;

#[derive(Clone, Copy)]
pub(super) struct Copying {
    table: usize,
    /// The number of rows sent before it.
    first: u64,
    is_binary: bool,
}

impl Transaction {
    pub(super) async fn send(&mut self, table: usize, bytes: Bytes, count: usize) -> Result<(), Fault> {
        self.settings.step(PostgresStep::Copy);
        let targets = self.targets.clone();
        let target = targets.get(table)?;
        if count >= MIN_BINARY_ROWS && self.stage_id.is_none() && !self.wires.contains_key(&table) {
            self.finish_copy().await?;
            self.find_wires(target).await?;
        }
        let tuples = self.tuples(table, &bytes);
        let is_binary = tuples.is_some();
        let is_new = self.copying.is_none_or(|copying| copying.table != table || copying.is_binary != is_binary);
        if is_new {
            self.finish_copy().await?;
            self.copying = Some(Copying { table, first: self.rows, is_binary });
        }
        let first = self.rows;
        self.rows += count as u64;
        let sent = match (self.stage_id, tuples) {
            (None, Some(tuples)) => self.send_binary(target, tuples, is_new).await,
            (None, None) => self.conn.send(&target.copy(), bytes).await,
            (Some(id), _) => {
                let span = self.moves.next_row(table, &targets.order).ok_or_else(|| targets.missing(table))?;
                span.extend(first..self.rows);
                self.conn.send(&target.copy_to_stage(&self.settings), with_stage_keys(&bytes, id, first)).await
            }
        };
        sent.map_err(|failure| Fault::of(failure, [target]))
    }

    /// A binary value has no type of its own, so the table is locked to keep its column types until the COPY.
    /// No savepoint may be open, because its rollback would release the lock.
    pub(super) async fn find_wires(&mut self, target: &Target) -> Result<(), Failure> {
        let types = self.conn.lock_and_describe(target).await?;
        let wires = types.iter().map(|sql_type| sql_type.as_ref().and_then(Wire::of_type)).collect();
        self.wires.insert(target.index, wires);
        Ok(())
    }

    /// After rows that have no binary form, all are sent as text, so that one COPY takes them.
    pub(super) fn tuples(&mut self, table: usize, rows: &[u8]) -> Option<Bytes> {
        let wires = self.wires.get_mut(&table)?;
        let tuples = binary::tuples(rows, wires.as_ref()?);
        if tuples.is_none() {
            *wires = None;
        }
        tuples
    }

    pub(super) async fn send_binary(&mut self, target: &Target, tuples: Bytes, is_first: bool) -> Result<(), Failure> {
        let copy = format!("{} (FORMAT binary)", target.copy());
        if is_first {
            self.conn.send(&copy, Bytes::from_static(binary::COPY_HEADER)).await?;
        }
        self.conn.send(&copy, tuples).await
    }

    /// Ends a binary COPY, and returns the number of rows that it stored.
    pub(super) async fn finish_binary(&mut self) -> Result<u64, Failure> {
        self.conn.send_and_finish("", Bytes::from_static(binary::COPY_TRAILER)).await
    }

    pub(super) async fn finish_copy(&mut self) -> Result<(), Fault> {
        let Some(Copying { table, first, is_binary }) = self.copying.take() else { return Ok(()) };
        let stored = if is_binary { self.finish_binary().await } else { self.conn.finish().await };
        let target = self.targets.get(table)?;
        let stored = stored.map_err(|failure| Fault::of(failure, [target]))?;
        Fault::check_skipped((self.rows - first).saturating_sub(stored), target, &self.settings)
    }
}

pub(super) fn with_stage_keys(rows: &[u8], id: i64, first: u64) -> Bytes {
    let mut numbered = Vec::with_capacity(rows.len() * 3 / 2);
    for (row, seq) in rows.split_inclusive(|byte| *byte == b'\n').zip(first..) {
        // Writing to a vector cannot fail.
        let _ = write!(numbered, "{id}\t{seq}\t");
        numbered.extend_from_slice(row);
    }
    numbered.into()
}
