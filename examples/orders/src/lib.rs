//! Loads a CSV file of grocery purchases into two destinations, exactly once. Baskets go to PostgreSQL, and their items
//! go to Parquet files in an object store. One transaction covers both.
//!
//! Start with [`job`](mod@job), which has the transform and the sink. [`OrderSource`] groups rows into baskets, and
//! [`Run`] assembles and runs the job.

mod basket;
mod cents;
mod items;
pub mod job;
mod lake;
mod run;
mod source;
#[cfg(test)]
mod source_tests;
mod tables;
mod visible;

pub use basket::{Basket, COLUMNS, Item, Line, MAX_REJECT_BYTES, Reject, Tally};
pub use cents::{AMOUNT_NAMES, Amounts, Cents, NoAmount};
pub use items::{ItemRow, StoredItem, rows_of};
pub use lake::{Lake, LakeError, NoPlace, Place};
pub use run::{Done, Run};
pub use source::{MAX_BASKET_ROWS, Observer, OrderPosition, OrderSource, Unit};
pub use tables::{BasketRow, NoSchemaName, SchemaName, Sums, TableRow, Tables};
pub use visible::{Visible, VisibleError};
