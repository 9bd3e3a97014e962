//! A custom source that groups CSV rows into baskets, so that a checkpoint never splits a basket.
//!
//! The rows of a basket are adjacent, so a basket ends where the next one begins. Until then it is *open*: the source
//! has read its rows, but has not returned them to the job. The source's position, which checkpoints store, stays
//! before the open basket. After a crash, the job therefore reads that basket again from its first row.
//!
//! Rows that are rejected while a basket is open are held back with it. Otherwise a restart would write them twice.

use std::{collections::VecDeque, path::PathBuf, sync::Arc};

use async_trait::async_trait;
use ratified::{
    Cause,
    job::{BadRow, CsvSource, FilePosition, FileSourceError, Read, Row, Source},
};
use serde::{Deserialize, Serialize};

use super::basket::{Basket, COLUMNS, Line, Reject, Tally};

/// The number of rows that are read from the file at a time.
const CHUNK_ROWS: usize = 512;
/// The maximum number of rows in a basket, including rejected rows between them. All of them are held in memory.
pub const MAX_BASKET_ROWS: usize = 10_000;

/// The source's position, which is always between two baskets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct OrderPosition {
    /// The file position after the last row that was returned to the job.
    pub file: FilePosition,
    /// The totals of the input up to that position.
    pub tally: Tally,
}

/// One record of the source, which is committed as a whole. It is either a basket with the rows that were rejected
/// while it was open, or one rejected row outside any basket.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Unit {
    /// The basket, or `None` for a rejected row outside any basket.
    pub basket: Option<Basket>,
    /// The rejected rows.
    pub rejects: Vec<Reject>,
    end: FilePosition,
}

/// A callback that receives the position after each seek and each read.
pub type Observer = Arc<dyn Fn(&OrderPosition) + Send + Sync>;

/// A source that reads the baskets of a CSV file.
pub struct OrderSource {
    csv: CsvSource<Line>,
    rows: VecDeque<Result<Row<Line>, BadRow>>,
    open: Option<Unit>,
    position: OrderPosition,
    observer: Observer,
}

impl OrderSource {
    /// Creates a source for this file. The file is not opened until the job seeks.
    pub fn new(path: impl Into<PathBuf>, observer: Observer) -> Self {
        let csv = CsvSource::new(path).require_columns(&COLUMNS);
        Self { csv, rows: VecDeque::new(), open: None, position: OrderPosition::default(), observer }
    }

    /// Returns the next complete unit, or `None` if there are no more. The end of the file completes the last basket.
    async fn next_unit(&mut self) -> Result<Option<Unit>, Cause> {
        loop {
            let Some(row) = self.next_row().await? else { return Ok(self.open.take()) };
            let completed = match (row, &mut self.open) {
                (Ok(row), Some(open)) if open.is_of(row.value.basket_id()) => {
                    open.take(&row);
                    None
                }
                (Ok(row), open) => open.replace(Unit::begun(&row)),
                (Err(bad), Some(open)) => {
                    open.end = bad.end;
                    open.rejects.push(bad.into());
                    None
                }
                (Err(bad), None) => Some(Unit { end: bad.end, basket: None, rejects: vec![bad.into()] }),
            };
            if completed.is_some() {
                return Ok(completed);
            }
            self.open.as_ref().map_or(Ok(()), |open| open.check_length(&self.csv))?;
        }
    }

    async fn next_row(&mut self) -> Result<Option<Result<Row<Line>, BadRow>>, Cause> {
        if self.rows.is_empty()
            && let Read::Records(rows) = self.csv.read(CHUNK_ROWS).await?
        {
            self.rows = rows.into();
        }
        Ok(self.rows.pop_front())
    }

    /// Advances the position past a unit that is about to be returned to the job.
    fn give(&mut self, unit: &Unit) -> Result<(), Cause> {
        let Tally { rows, baskets, items, rejects, amounts } = self.position.tally;
        let rejected = unit.rejects.len() as u64;
        let accepted = unit.basket.as_ref().map_or(0, |basket| basket.items.len() as u64);
        let added = unit.basket.as_ref().map_or_else(Default::default, |basket| basket.amounts);
        let path = self.csv.path().display();
        let amounts = amounts
            .plus(&added)
            .ok_or_else(|| Cause::new(format!("{path}: the sum of all amounts is out of range")))?;
        self.position.tally = Tally {
            rows: rows + accepted + rejected,
            baskets: baskets + u64::from(unit.basket.is_some()),
            items: items + accepted,
            rejects: rejects + rejected,
            amounts,
        };
        self.position.file = unit.end;
        Ok(())
    }
}

#[async_trait]
impl Source for OrderSource {
    type Record = Unit;
    type Position = OrderPosition;

    async fn seek(&mut self, position: Option<&OrderPosition>) -> Result<(), Cause> {
        let from = position.map(|position| &position.file);
        if let Err(error) = self.csv.seek(from).await {
            if !matches!(error.as_error().downcast_ref(), Some(FileSourceError::Header { .. })) {
                return Err(error);
            }
            // The header does not match, so try semicolons as the delimiter. Such files use decimal commas. A thousands
            // separator cannot be misread: amounts have at most two decimals, so `1.250` is rejected.
            let mut csv = CsvSource::new(self.csv.path()).require_columns(&COLUMNS).delimiter(b';');
            csv.seek(None).await.map_err(|_| error)?;
            csv.seek(from).await?;
            self.csv = csv;
        }
        self.rows.clear();
        self.open = None;
        let tally = position.map_or_else(Tally::default, |position| position.tally);
        self.position = OrderPosition { file: self.csv.position(), tally };
        (self.observer)(&self.position);
        Ok(())
    }

    async fn read(&mut self, max_records: usize) -> Result<Read<Unit>, Cause> {
        let mut units = Vec::with_capacity(max_records.min(CHUNK_ROWS));
        while units.len() < max_records
            && let Some(unit) = self.next_unit().await?
        {
            self.give(&unit)?;
            units.push(unit);
        }
        (self.observer)(&self.position);
        Ok(if units.is_empty() { Read::End } else { Read::Records(units) })
    }

    fn position(&self) -> OrderPosition {
        self.position
    }
}

impl Unit {
    fn begun(row: &Row<Line>) -> Self {
        Self { basket: Some(Basket::new(row.line, &row.value)), rejects: Vec::new(), end: row.end }
    }

    fn is_of(&self, basket_id: i64) -> bool {
        self.basket.as_ref().is_some_and(|basket| basket.id == basket_id)
    }

    fn take(&mut self, row: &Row<Line>) {
        self.end = row.end;
        if let Some(basket) = &mut self.basket
            && let Err(reject) = basket.take(row.line, &row.value)
        {
            self.rejects.push(reject);
        }
    }

    /// Fails if the basket has more than [`MAX_BASKET_ROWS`] rows.
    fn check_length(&self, csv: &CsvSource<Line>) -> Result<(), Cause> {
        let Some(basket) = &self.basket else { return Ok(()) };
        if basket.items.len().saturating_add(self.rejects.len()) <= MAX_BASKET_ROWS {
            return Ok(());
        }
        let path = csv.path().display();
        let id = basket.id;
        let first = basket.first_line();
        Err(Cause::new(format!(
            "{path}: basket {id}, which begins in line {first}, has more than {MAX_BASKET_ROWS} rows, including \
             rejected ones; check the basket_id column"
        )))
    }
}
