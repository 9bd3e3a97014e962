//! Notices that a rebuilt table has replaced the job's table, while its position has stayed in other control tables.
//!
//! In PostgreSQL, the table's id proves which position belongs to it. MySQL has no such id, and a restore changes all
//! of PostgreSQL's. The only trace is then a recent position of the job whose table has vanished, so an operator must
//! decide.

use ratified_runtime::{ClientName, SinkError};

use crate::{
    Driver,
    control::Control,
    home::{MOVED, if_readable},
    identity::{Recorded, Relation, Table},
    statements::{LETTERS, MARKERS, STATE, Statements, qualified, text},
};

/// What the catalog and the default control tables say about the sink's table.
pub(crate) struct Live<'a> {
    pub(crate) job: &'a ClientName,
    pub(crate) recorded: &'a Recorded, // The job's marker. `written_id` is the id of the table last written, if valid.
    pub(crate) table: &'a Table,
    pub(crate) namesakes: &'a [Table], // The tables of this name, in any schema.
}

impl<D: Driver> Control<D> {
    /// Returns the record that the table's id proves to be its own, if that is in one of the other `controls`.
    /// Fails if a position elsewhere may be the table's.
    pub(crate) async fn rebuilt_at(
        &self,
        live: &Live<'_>,
        controls: Vec<Table>,
    ) -> Result<Option<Recorded>, SinkError> {
        let Live { job, recorded, table, namesakes } = *live;
        let written_id = recorded.written_id();
        if written_id == Some(table.id.as_str()) {
            return Ok(None);
        }
        for control in controls {
            // Without ids, a tenant that still has its table needs no further request.
            let has_table = namesakes.iter().any(|other| other.schema == control.schema);
            if control == recorded.control || (has_table && written_id.is_none()) {
                continue;
            }
            let Some(other) = if_readable(self.recorded(control, job).await)? else { continue };
            // Which table that marker was written for: the `Same` as the sink's, or one that is `Gone` from its name.
            let relation = other.relation(table, namesakes, D::Dialect::QUOTE);
            if other.written_id() == Some(table.id.as_str()) && matches!(relation, Relation::Same { .. }) {
                return Ok(Some(other));
            }
            let lacks_ids = written_id.is_none() && other.written_id().is_none();
            // `ran_beside` excludes a backup of the live job, and a job that ended long before its commits.
            if lacks_ids && relation == Relation::Gone && other.ran_beside(recorded) {
                self.check_vanished(live, &other.control.schema).await?;
            }
        }
        match recorded.former_name(table, D::Dialect::QUOTE).filter(|_| written_id.is_some()) {
            Some((row, spelling)) => Err(renamed::<D::Dialect>(live, row, spelling)),
            None => Ok(None),
        }
    }

    /// Fails unless the job in this schema is known to have moved, or writes through a view.
    async fn check_vanished(&self, live: &Live<'_>, schema: &str) -> Result<(), SinkError> {
        let view = D::Dialect::find_table(&qualified::<D::Dialect>(schema, &live.table.name));
        if self.marker_in(schema, &format!("{MOVED}{}", live.job)).await?.is_some()
            || !self.run(&view).await?.0.is_empty()
        {
            return Ok(());
        }
        Err(SinkError::unusable(format!(
            "the schema {schema:?} has a position of this job, but its table {:?} is gone. If that schema's tables \
             have replaced the live ones, stop their jobs and move the positions too: {} If they were discarded, run: \
             DELETE FROM {} WHERE name = {};",
            live.table.name,
            move_positions::<D::Dialect>(schema, &live.recorded.control.schema),
            qualified::<D::Dialect>(schema, MARKERS),
            text::<D::Dialect>(live.job.as_str())
        )))
    }
}

/// The statements that move a rebuilt job's position. They keep those of other jobs, and are safe to repeat.
pub(crate) fn move_positions<DB: Statements>(from: &str, to: &str) -> String {
    let [rebuilt, live] = [from, to].map(|schema| qualified::<DB>(schema, MARKERS));
    let mut sql = format!("BEGIN; DELETE FROM {live} WHERE name IN (SELECT CONCAT('{LETTERS}', name) FROM {rebuilt});");
    for table in [MARKERS, STATE] {
        let [rebuilt, live] = [from, to].map(|schema| qualified::<DB>(schema, table));
        sql += &format!(
            " DELETE FROM {live} WHERE name IN (SELECT name FROM {rebuilt}); INSERT INTO {live} SELECT * FROM \
             {rebuilt}; DELETE FROM {rebuilt};"
        );
    }
    sql + " COMMIT;"
}

fn renamed<DB: Statements>(live: &Live<'_>, row: &str, spelling: &str) -> SinkError {
    SinkError::unusable(format!(
        "table {:?} was replaced by one that a job wrote as {spelling:?}, so this job's position does not belong to \
         it. Continue under that job's name. To choose a position for this job instead, first run: DELETE FROM {} \
         WHERE name = {};",
        live.table.name,
        qualified::<DB>(&live.recorded.control.schema, MARKERS),
        text::<DB>(row)
    ))
}
