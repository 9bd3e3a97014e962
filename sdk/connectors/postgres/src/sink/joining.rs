//! Dead letters that join the direct transaction of the job's output, because both sinks have one [`Database`].
//!
//! The dead-letter sink's writer encodes the rows. The output's writer inserts them after its own, in one round trip.
//!
//! [`Database`]: crate::Database

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join3;
use ratified_runtime::SinkError;

use super::{
    catalog::Fingerprint, config::Settings, copy::Connection, encode::Encoder, targets::Targets,
    transaction::statements::Statements,
};
use crate::database::pipeline;

/// Consecutive rows of one target, as the text of COPY.
pub(super) type Run = (usize, Vec<u8>);

pub(super) struct Joining {
    /// Those of the dead-letter sink.
    settings: Arc<Settings>,
    targets: Arc<Targets>,
    runs: Vec<Run>,
}

/// `None` if a letter is invalid or too long, or needs a new column. Staging it then reports or handles that.
pub(super) fn encode<R: 'static>(encoder: &mut Encoder<R>, letters: &[R], settings: &Settings) -> Option<Vec<Run>> {
    let mut runs: Vec<Run> = Vec::new();
    let mut encode_all = || {
        for letter in letters {
            for row in 0..encoder.rows(letter) {
                let target = encoder.encode(letter, row).ok()?;
                if encoder.row().len() >= settings.max_row_bytes {
                    return None;
                }
                if runs.last().is_none_or(|(last, _)| *last != target) {
                    runs.push((target, Vec::new()));
                }
                runs.last_mut()?.1.extend(encoder.row().iter().chain(b"\n"));
            }
        }
        Some(())
    };
    let is_encoded = encode_all().is_some();
    let has_new_fields = encoder.take_new_fields().is_some();
    (is_encoded && !has_new_fields).then_some(runs)
}

impl Joining {
    /// `None` if a table takes rows only by COPY.
    pub(super) fn new(settings: Arc<Settings>, targets: Arc<Targets>, runs: Vec<Run>) -> Option<Self> {
        let can_insert = |(target, _): &Run| targets.get(*target).is_ok_and(|target| target.insert.is_some());
        runs.iter().all(can_insert).then_some(Self { settings, targets, runs })
    }

    /// Clones of a `Database` share their connections, so they have one server, database and role.
    pub(super) fn has_database_of(&self, output: &Settings) -> bool {
        Arc::ptr_eq(&self.settings.database.sink_pool, &output.database.sink_pool)
    }

    /// Returns `false`, with nothing inserted, if the table has changed or rejects the statements. Staging the letters
    /// then reads the table again, uses COPY, and reports any error that remains.
    pub(super) async fn insert(self, conn: &Connection) -> Result<bool, SinkError> {
        let Self { settings, targets, runs } = self;
        let mut statements = Statements::default();
        for (target, rows) in runs {
            statements.add(targets.get(target)?, Bytes::from(rows), &settings);
        }
        let session = conn.session();
        let savepoint = session.run("prepare for dead letters", "SAVEPOINT letters");
        let inserts = Vec::from_iter(statements.list.iter().map(|(sql, rows)| conn.execute_unnamed(sql, rows)));
        // The rows lock their tables, so the definitions that are read after them are the ones that applied.
        let (saved, counts, fingerprint) =
            join3(savepoint, pipeline(inserts), Fingerprint::read(session, &settings)).await;
        saved?;
        let is_inserted = match counts.into_iter().collect::<Result<Vec<u64>, _>>() {
            Ok(counts) => fingerprint? == targets.fingerprint && statements.check_counts(&counts, &settings).is_ok(),
            // A deadlock or an outage has nothing to do with the table.
            Err(failure) if failure.certainty().is_some() => return Err(failure.into()),
            Err(_) => false,
        };
        if !is_inserted {
            session.run("undo dead letters", "ROLLBACK TO letters").await?;
        }
        Ok(is_inserted)
    }
}
