//! The SQLite example, a one-trait sink.

use ratified::{
    BoxError,
    direct::{Direct, Spool},
};
use ratified_crash::job::{Row, Workload};
use sqlite_sink::SqliteSink;

/// SQLite stores NaN as null, which the column does not allow.
pub(super) fn sink(job: &Workload, part: &'static str) -> Result<Direct<SqliteSink<Row>>, BoxError> {
    let row = |row: &Row| vec![row.n.cast_signed().into(), row.value.into()];
    let sink = SqliteSink::open(job.spec.dir.join("output.db"), part, row)?;
    Ok(Direct::new(sink).write_ahead(Spool::directory(job.spec.dir.join("staged"))))
}
