//! The table of dead letters.

use std::{mem, sync::Arc};

use ratified_runtime::{BoxError, ClientName, SinkError, TxnId, direct::Marker, job::DeadLetter};

use crate::{
    Driver,
    control::Control,
    driver::is_postgres,
    statements::{LETTERS, Statements as _, qualified, text},
};

/// A statement ends at this size, which leaves room in the smallest default of MySQL's `max_allowed_packet`.
const MAX_STATEMENT_BYTES: usize = 1 << 20;

const SKIPPED: &str = "a trigger or rule has skipped a dead letter, or has stored it in a table that does not inherit \
    from the table of letters. Make the trigger return NEW. If that is intended, write the letters with a handler of \
    your own and for_dead_letters()";

pub(crate) struct LetterTable {
    /// The qualified and quoted name.
    name: String,
    /// The statement up to its `VALUES`.
    insert: String,
    /// What follows the position, the content and the reason.
    job_value: String,
}

impl LetterTable {
    /// The requests that insert these letters in order. That is one statement unless they are large.
    pub(crate) fn requests<D: Driver>(&self, letters: &[DeadLetter]) -> Vec<String> {
        let mut requests = Vec::new();
        let mut rows = Vec::new();
        let mut bytes = 0;
        for letter in letters {
            let (preparations, content) = match is_postgres::<D>() {
                true => (Vec::new(), value::<D>(&letter.content)),
                false => D::Dialect::long_text(&letter.content),
            };
            let position = value::<D>(&letter.position);
            let reason = value::<D>(&letter.stored_reason());
            let row = format!("({position}, {content}, {reason}{})", self.job_value);
            if !rows.is_empty() && (!preparations.is_empty() || bytes + row.len() > MAX_STATEMENT_BYTES) {
                requests.push(self.statement::<D>(&mem::take(&mut rows)));
                bytes = 0;
            }
            if preparations.is_empty() {
                bytes += row.len();
                rows.push(row);
            } else {
                // Such a text is in a variable, which must not stay in the pool.
                requests.extend(preparations);
                requests.push(format!("{}; SET {content} = NULL", self.statement::<D>(&[row])));
            }
        }
        if !rows.is_empty() {
            requests.push(self.statement::<D>(&rows));
        }
        requests
    }

    /// Inserts the rows, and fails unless all are stored. MySQL's triggers cannot skip a row.
    fn statement<D: Driver>(&self, rows: &[String]) -> String {
        let insert = format!("{} VALUES {}", self.insert, rows.join(", "));
        if !is_postgres::<D>() {
            return insert;
        }
        // The row count omits a row that a trigger has routed to a child table, but the session's statistics have it.
        let name = value::<D>(&self.name);
        let inserted = format!(
            "(WITH RECURSIVE tree (id) AS (SELECT {name}::regclass::oid UNION SELECT inhrelid FROM pg_inherits, tree \
             WHERE inhparent = id) SELECT sum(pg_stat_get_xact_tuples_inserted(id)) FROM tree)"
        );
        let count = rows.len();
        format!(
            "DO $letters$ DECLARE earlier numeric := {inserted}; counted bigint; BEGIN {insert}; \
             GET DIAGNOSTICS counted = ROW_COUNT; IF counted < {count} THEN IF {inserted} - earlier < {count} THEN \
             RAISE triggered_action_exception USING MESSAGE = 'table ' || {name} || ': {SKIPPED}'; END IF; END IF; \
             END $letters$"
        )
    }
}

/// An expression for a text. PostgreSQL parses a literal several times as fast as the calls that decode Base64.
fn value<D: Driver>(value: &str) -> String {
    if is_postgres::<D>()
        && let Some(literal) = escape_string(value)
    {
        literal
    } else {
        text::<D::Dialect>(value)
    }
}

/// A literal of PostgreSQL that depends on no setting, and cannot end a dollar quote. `None` unless the text is
/// printable ASCII, which is the same in every client encoding.
fn escape_string(value: &str) -> Option<String> {
    let mut literal = String::with_capacity(value.len() + 16);
    literal.push_str("E'");
    for next in value.chars() {
        match next {
            '\'' => literal.push_str("''"),
            '\\' => literal.push_str(r"\\"),
            '$' => literal.push_str(r"\044"),
            ' '..='~' => literal.push(next),
            _ => return None,
        }
    }
    Some(literal + "'")
}

impl<D: Driver> Control<D> {
    /// Checks the table once, so that a table that cannot hold letters stops the job at its start.
    pub(crate) async fn letter_table(&self) -> Result<&LetterTable, SinkError> {
        let check = || async {
            let quoted = self.checked_table().await?;
            let (column, value) = match self.job_for_column().await? {
                Some(job) => (", job", format!(", {}", text::<D::Dialect>(job))),
                None => ("", String::new()),
            };
            // The output's handler may have changed the search path of the transaction that the letters join.
            let found = self.run(&D::Dialect::namesakes(&self.table)).await?.rows();
            let name =
                found.first().map_or(quoted.clone(), |[schema, table, _]| qualified::<D::Dialect>(schema, table));
            let insert = format!("INSERT INTO {name} (position, content, reason{column})");
            self.run(&format!("{insert} SELECT '', '', ''{value} FROM (SELECT 1) AS one WHERE 1 = 0")).await?;
            if is_postgres::<D>() {
                self.run("DO 'BEGIN END'").await?; // The role must be allowed to use PL/pgSQL.
            }
            self.check_letter_columns(quoted).await?;
            Ok(LetterTable { name, insert, job_value: value })
        };
        self.letter_table.get_or_try_init(check).await
    }

    /// The job's name, if the table has a text column `job` that can hold it.
    async fn job_for_column(&self) -> Result<Option<&str>, SinkError> {
        let Some(name) = self.job().map(|job| job.name.as_str()) else { return Ok(None) };
        let columns = self.run(&D::Dialect::job_column(&self.table, name.len())).await?;
        Ok(if columns.0.is_empty() { None } else { Some(name) })
    }

    async fn check_letter_columns(&self, quoted: &str) -> Result<(), SinkError> {
        let Some(query) = D::Dialect::unfit_letter_columns(&self.table) else { return Ok(()) };
        let unfit = self.run(&query).await?.0;
        if unfit.is_empty() {
            return Ok(());
        }
        let changes =
            Vec::from_iter(unfit.iter().map(|column| format!("MODIFY {column} longtext CHARACTER SET utf8mb4")));
        Err(SinkError::unusable(format!(
            "table {:?} cannot hold every dead letter; run: ALTER TABLE {quoted} {};",
            self.table,
            changes.join(", ")
        )))
    }

    pub(crate) async fn insert_letters(&self, db: &mut D::Connection, letters: &[DeadLetter]) -> Result<(), BoxError> {
        for request in self.letter_table().await?.requests::<D>(letters) {
            D::execute(db, &request).await?;
        }
        Ok(())
    }

    /// The marker of a dead-letter sink lists its client's last commits whose letters it has spooled.
    pub(crate) async fn commit_owners(
        self: Arc<Self>,
        mut commits: Vec<TxnId>,
    ) -> Result<Vec<(TxnId, ClientName)>, SinkError> {
        let Some(tables) = self.existing_tables().await? else { return Ok(Vec::new()) };
        let query =
            format!("SELECT name, {} FROM {} WHERE name LIKE '{LETTERS}%'", D::Dialect::TEXT_VALUE, tables.markers);
        commits.sort_unstable();
        let mut owners = Vec::new();
        for [name, value] in self.run(&query).await?.rows() {
            let Ok(client) = name.trim_start_matches(LETTERS).parse::<ClientName>() else { continue };
            let listed = Marker::summary_of(&value).unwrap_or_default().commits.into_iter();
            owners.extend(listed.filter(|txn| commits.binary_search(txn).is_ok()).map(|txn| (txn, client.clone())));
        }
        Ok(owners)
    }
}
