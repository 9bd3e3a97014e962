//! The job: rows of a file into baskets, these into PostgreSQL and their items into an object store, under one decision.

use ratified::sinks::composite::{Composite, CompositeError};
use ratified_object_store::ObjectStoreSink;
use ratified_postgres::PostgresSink;

use crate::{
    basket::{Basket, Reject},
    items::{self, ItemRow},
    source::Unit,
    tables::TableRow,
};

/// What the job writes: to PostgreSQL a basket's sums or a refused row, to the store a basket's items.
#[derive(Debug, Clone)]
pub enum Entry {
    /// A basket.
    Basket(Basket),
    /// A refused row.
    Reject(Reject),
}

/// The transform: a basket, then the rows rejected between its rows.
pub fn transform(unit: Unit) -> impl Iterator<Item = Entry> {
    unit.basket.map(Entry::Basket).into_iter().chain(unit.rejects.into_iter().map(Entry::Reject))
}

/// The sink: both places as one. A batch is visible in both of them, or in none.
///
/// # Errors
/// Never for the names of this job.
pub fn sink(
    tables: PostgresSink<TableRow>,
    lake: ObjectStoreSink<ItemRow>,
) -> Result<Composite<Entry>, CompositeError> {
    let to_tables = |entry: &Entry, rows: &mut Vec<TableRow>| {
        rows.push(match entry {
            Entry::Basket(basket) => TableRow::Basket(basket.into()),
            Entry::Reject(reject) => TableRow::Reject(reject.clone()),
        });
    };
    let to_lake = |entry: &Entry, rows: &mut Vec<ItemRow>| match entry {
        Entry::Basket(basket) => rows.extend(items::rows_of(basket)),
        Entry::Reject(_) => {}
    };
    Composite::builder().member("postgres", tables, to_tables).member("store", lake, to_lake).build()
}
