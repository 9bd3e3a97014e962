//! Stages a batch with duplicate keys in one pass, instead of failing and repeating a COPY for each of them.
//!
//! One query for each piece of the batch finds the keys that exist. Their rows are suspects. The other rows are
//! copied while the next piece is encoded. Each suspect is then inserted alone, and counts as rejected only if the
//! server reports that key as violated. Otherwise the batch is rolled back, and takes the [trial](super::trial).

use std::{
    collections::HashSet,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    sync::{Arc, PoisonError},
};

use bytes::Bytes;
use ratified_runtime::{ErrorScope, SinkError};
use tokio_postgres::types::{ToSql, Type};

use super::{Transaction, Tried, copying::MIN_BINARY_ROWS, trial::Placed};
use crate::{
    database::{Failure, Session, value_at},
    sink::{
        binary::{Array, Wire},
        columns::Column,
        encode::Encoder,
        fault::Fault,
        keyed::{self, Index},
        table::Table,
        targets::Target,
        text,
    },
};

/// The records that are encoded while the server copies the previous ones.
const PIECE_RECORDS: usize = 1024;
/// The rows that are converted and sent at once, so that the server starts early.
const SENT_ROWS: usize = 256;

/// Whether a transaction looks for duplicate keys in advance.
#[derive(Default)]
pub(super) enum KeySearch {
    #[default]
    Unplanned,
    Planned(Arc<KeyLookup>),
    Off,
}

pub(super) struct KeyLookup {
    table: usize,
    index: String,
    /// Whether each filled column is part of the key.
    is_key: Vec<bool>,
    query: String,
}

impl KeyLookup {
    /// `None` unless the index is a plain one on columns that records fill.
    async fn plan(session: &Session, table: &Table, target: &Target, name: String) -> Result<Option<Self>, SinkError> {
        let indexes = Index::read_all(session, table).await?;
        let columns = Column::read_all(session, table).await?;
        let Some(index) = indexes.iter().find(|index| index.is_plain(&name, &target.filled)) else { return Ok(None) };
        let is_key: Vec<_> = target.filled.iter().map(|name| index.has_column(name)).collect();
        let names = target.filled.iter().filter(|name| index.has_column(name));
        let key: Vec<_> = names.filter_map(|name| columns.iter().find(|column| column.name == *name)).collect();
        let from = &target.table;
        // A subquery for each row always uses the index. A join would depend on statistics, which a load outdates.
        let mut exists = format!("(SELECT true FROM {from} t WHERE {} LIMIT 1)", index.matches(&key));
        if let [column] = key.as_slice()
            && Wire::of_name(&column.base_type).is_some_and(|wire| wire != Wire::Text)
        {
            // Keys often grow, and one above the highest needs no lookup.
            let name = column.quoted();
            let highest = format!("SELECT {name} FROM {from} WHERE {name} IS NOT NULL ORDER BY {name} DESC LIMIT 1");
            exists = format!("CASE WHEN c0 > ({highest}) THEN false ELSE {exists} END");
        }
        let rows = keyed::batch(key.iter().map(|column| column.cast_type.as_str()));
        let query = format!("SELECT n FROM {rows} WHERE {exists}");
        Ok(Some(Self { table: target.index, index: name, is_key, query }))
    }

    /// For each row, whether an earlier one of these has the same text in its key.
    fn repeats(&self, rows: &[u8]) -> Vec<bool> {
        let width = self.is_key.iter().rposition(|is_key| *is_key).map_or(0, |last| last + 1);
        let mut seen = HashSet::with_capacity(PIECE_RECORDS);
        let is_repeat = |row| {
            let mut hasher = DefaultHasher::new();
            for (cell, _) in text::cells(row).take(width).zip(&self.is_key).filter(|(_, is_key)| **is_key) {
                if cell == text::NULL {
                    return false;
                }
                cell.hash(&mut hasher);
            }
            !seen.insert(hasher.finish())
        };
        text::lines(rows).map(is_repeat).collect()
    }

    /// Marks the rows whose keys the table has.
    async fn run(&self, session: &Session, keys: Vec<Array>, is_suspect: &mut [bool]) -> Result<(), Failure> {
        let doing = "look for existing keys";
        let values: Vec<(&(dyn ToSql + Sync), Type)> = keys.iter().map(|key| (key as _, Type::TEXT_ARRAY)).collect();
        for row in session.query_typed(doing, &self.query, &values).await? {
            let number: i64 = value_at(&row, 0, doing)?;
            if let Some(is_suspect) = is_suspect.get_mut(number as usize - 1) {
                *is_suspect = true;
            }
        }
        Ok(())
    }
}

/// The progress of one batch.
#[derive(Default)]
struct Progress {
    /// The size of the rows that were sent.
    bytes: usize,
    /// The other rows, each with the index of its record.
    suspects: Vec<(usize, Bytes)>,
    rejected: Vec<(usize, SinkError)>,
}

impl Transaction {
    /// Like [`try_write`](Self::try_write), but may leave out records with duplicate keys and list them.
    pub(in crate::sink) async fn try_write_except<R: 'static>(
        &mut self,
        encoder: &mut Encoder<R>,
        records: &mut [R],
        rejected: &mut Vec<(usize, SinkError)>,
    ) -> Result<Tried, Fault> {
        let Some((table, index)) = self.violated_key(encoder, records) else {
            return self.try_write(encoder, records).await;
        };
        self.drain().await?;
        if self.trial.is_none() && !self.wires.contains_key(&table) {
            self.find_wires(self.targets.clone().get(table)?).await?;
        }
        // `wires` are the columns' binary formats. They cannot be looked up under a savepoint.
        self.wires.entry(table).or_default();
        self.begin_batch().await?;
        self.trial.get_or_insert_default();
        let rows = self.rows;
        let progress = self.write_unique_rows(encoder, records, table, index).await;
        // `send` has counted the rows, but a trial counts its accepted rows only when it ends.
        self.rows = rows;
        self.buffers.take();
        self.buffered_bytes = 0;
        match progress {
            Ok(Some(progress)) => {
                self.accept_batch(table, records.len() - progress.rejected.len());
                *rejected = progress.rejected;
                Ok(Tried::Accepted { bytes: progress.bytes })
            }
            Err(fault) if !matches!(fault.error, SinkError::Rejected(_)) => Err(fault),
            _ => {
                self.key_search = KeySearch::Off;
                self.copying = None;
                // The trial meets the same error again, and a broken connection too.
                let _ = self.conn.finish().await;
                self.try_write(encoder, records).await
            }
        }
    }

    /// The records' target and its unique index that was violated last. `None` if the order of rows has other effects.
    /// Also `None` if rows do not reach the table at once: ledger staging (`stage_id`) and a screening trial send them
    /// later.
    fn violated_key<R: 'static>(&self, encoder: &mut Encoder<R>, records: &mut [R]) -> Option<(usize, String)> {
        if records.len() < MIN_BINARY_ROWS || self.stage_id.is_some() || matches!(self.key_search, KeySearch::Off) {
            return None;
        }
        let (table, index) = self.settings.violated_key.lock().unwrap_or_else(PoisonError::into_inner).clone()?;
        let first = records.first_mut().filter(|first| encoder.rows(first) == 1)?;
        let target = self.targets.tables.get(encoder.encode(first, 0).ok()?)?;
        let behaviour = &target.behaviour;
        let is_plain = !(behaviour.has_triggers || behaviour.has_deferrable || behaviour.has_row_security);
        let is_stored_at_once = target.keyed.is_none() && !self.is_screening();
        (target.table == table && is_plain && is_stored_at_once).then_some((target.index, index))
    }

    /// `None` leaves the batch to the trial.
    async fn write_unique_rows<R: 'static>(
        &mut self,
        encoder: &mut Encoder<R>,
        records: &mut [R],
        table: usize,
        index: String,
    ) -> Result<Option<Progress>, Fault> {
        let targets = self.targets.clone();
        let target = targets.get(table)?;
        self.conn.run_queued().await?;
        if let (KeySearch::Unplanned, Some(declared)) = (&self.key_search, encoder.tables.get(table)) {
            let lookup = KeyLookup::plan(self.conn.session(), declared, target, index).await?;
            self.key_search = lookup.map_or(KeySearch::Off, |lookup| KeySearch::Planned(lookup.into()));
        }
        let lookup = match &self.key_search {
            KeySearch::Planned(lookup) if lookup.table == table => lookup.clone(),
            _ => return Ok(None),
        };
        let mut progress = Progress::default();
        for (number, piece) in records.chunks_mut(PIECE_RECORDS).enumerate() {
            let placed = self.buffer_batch(encoder, piece).await?;
            // Each record must be one row of this target.
            if !placed.into_iter().eq((0..piece.len()).map(|record| Placed { table, record })) {
                return Ok(None);
            }
            let Some((_, rows)) = self.buffers.take().pop() else { return Ok(None) };
            let key_wires = lookup.is_key.iter().map(|is_key| is_key.then_some(Wire::Text));
            let Some(keys) = Array::of_rows(&rows.bytes, key_wires) else { return Ok(None) };
            let mut is_suspect = lookup.repeats(&rows.bytes);
            self.finish_copy().await?;
            lookup.run(self.conn.session(), keys, &mut is_suspect).await?;
            self.send_others(target, rows.bytes.into(), &is_suspect, number * PIECE_RECORDS, &mut progress).await?;
        }
        self.finish_copy().await?;
        Ok(self.confirm(&lookup, target, &mut progress).await?.then_some(progress))
    }

    /// Sends the rows that are no suspects. The first row is of this record.
    async fn send_others(
        &mut self,
        target: &Target,
        rows: Bytes,
        is_suspect: &[bool],
        first: usize,
        progress: &mut Progress,
    ) -> Result<(), Fault> {
        let mut unsent = 0..0;
        let mut count = 0;
        for (row, (line, is_own_suspect)) in text::lines(&rows).zip(is_suspect).enumerate() {
            let next = unsent.end + line.len() + 1;
            if *is_own_suspect {
                // A slice would keep the whole piece in memory.
                progress.suspects.push((first + row, Bytes::copy_from_slice(&rows.slice(unsent.end..next))));
            } else {
                unsent.end = next;
                count += 1;
            }
            if *is_own_suspect || count == SENT_ROWS || row + 1 == is_suspect.len() {
                if count > 0 {
                    let run = rows.slice(unsent);
                    progress.bytes += run.len();
                    self.note_accepted(target, &run);
                    self.send(target.index, run, count).await?;
                }
                unsent = next..next;
                count = 0;
            }
        }
        Ok(())
    }

    /// Whether the server rejects every suspect because of the looked-up key.
    async fn confirm(&mut self, lookup: &KeyLookup, target: &Target, progress: &mut Progress) -> Result<bool, Fault> {
        if progress.suspects.is_empty() {
            return Ok(true);
        }
        self.conn.queue("SAVEPOINT suspect".to_owned());
        for (record, row) in std::mem::take(&mut progress.suspects) {
            let Err(fault) = self.try_run(target, row, 1).await else { return Ok(false) };
            let is_of_the_row = fault.error.scope() == ErrorScope::Record && fault.ambiguous_targets.is_empty();
            if !is_of_the_row || fault.violated_key.as_ref() != Some(&lookup.index) {
                return Err(fault);
            }
            progress.rejected.push((record, fault.error));
            self.conn.queue("ROLLBACK TO suspect".to_owned());
        }
        self.conn.queue("RELEASE suspect".to_owned());
        self.conn.run_queued().await?;
        Ok(true)
    }
}
