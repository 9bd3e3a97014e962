//! The job's transform and sink. Baskets go to PostgreSQL and their items to an object store, in one transaction.

use ratified::sinks::composite::{Composite, CompositeError};
use ratified_object_store::ObjectStoreSink;
use ratified_postgres::PostgresSink;

use crate::{
    basket::{Basket, Reject},
    items::{self, ItemRow},
    source::Unit,
    tables::TableRow,
};

/// A record for the sink.
#[derive(Debug, Clone)]
pub enum Entry {
    /// A basket. Its sums go to PostgreSQL, and its items to the object store.
    Basket(Basket),
    /// A rejected row, which goes only to PostgreSQL.
    Reject(Reject),
}

/// Splits a unit of the source into its basket, followed by the rows that were rejected while it was read.
pub fn transform(unit: Unit) -> impl Iterator<Item = Entry> {
    unit.basket.map(Entry::Basket).into_iter().chain(unit.rejects.into_iter().map(Entry::Reject))
}

/// Combines the two sinks into one. Each checkpoint is committed in both, or in neither.
///
/// # Errors
/// A member's name is invalid, which cannot happen with these names.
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
