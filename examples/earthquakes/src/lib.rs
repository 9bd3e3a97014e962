//! Validates and enriches a CSV catalogue of earthquakes. The enriched events and the rejected lines are written to
//! files, exactly once.
//!
//! [`job`](mod@job) has the whole job. The other modules parse the catalogue, and know nothing about transactions. The
//! job needs only one guarantee from them: reading from the same [`Position`] always returns the same rows.

mod catalogue;
mod enrich;
mod event;
pub mod job;
mod layout;
mod order;
mod output;
mod reject;

pub use catalogue::{Catalogue, CatalogueError, Position, Row, Tally};
pub use enrich::{COLUMNS, DepthClass, EnrichedEvent, MIN_MAGNITUDE, MagnitudeClass};
pub use event::{Event, HEADER};
pub use order::Order;
pub use output::{OutputError, Written};
pub use reject::{Fault, REJECT_COLUMNS, Reject};

/// Formats one CSV row, including the newline. Fields are quoted only if necessary.
fn csv_row<'a>(fields: impl IntoIterator<Item = &'a str>) -> String {
    let mut row = String::new();
    for (index, field) in fields.into_iter().enumerate() {
        if index > 0 {
            row.push(',');
        }
        if field.contains([',', '"', '\n', '\r']) {
            row.push('"');
            row.push_str(&field.replace('"', "\"\""));
            row.push('"');
        } else {
            row.push_str(field);
        }
    }
    row.push('\n');
    row
}
