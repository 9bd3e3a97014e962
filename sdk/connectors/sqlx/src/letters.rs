//! The table of dead letters.

use std::sync::Arc;

use ratified_runtime::{BoxError, ClientName, SinkError, TxnId, direct::Marker, job::DeadLetter};

use crate::{
    Driver,
    control::Control,
    statements::{LETTERS, Statements, qualified, text},
};

/// A statement ends at this size, which leaves room in the smallest default of MySQL's `max_allowed_packet`.
const MAX_STATEMENT_BYTES: usize = 1 << 20;

pub(crate) struct LetterTable {
    /// The statement up to its `VALUES`.
    insert: String,
    /// What follows the position, the content and the reason.
    job_value: String,
}

impl LetterTable {
    /// The requests that insert these letters in order. That is one statement unless they are large.
    pub(crate) fn requests<DB: Statements>(&self, letters: &[DeadLetter]) -> Vec<String> {
        let Self { insert, job_value } = self;
        let mut requests = Vec::new();
        let mut can_extend = false;
        for letter in letters {
            let (preparations, content) = DB::long_text(&letter.content);
            let position = text::<DB>(&letter.position);
            let reason = text::<DB>(&letter.stored_reason());
            let row = format!("({position}, {content}, {reason}{job_value})");
            let has_room = |last: &&mut String| can_extend && last.len() + row.len() <= MAX_STATEMENT_BYTES;
            if !preparations.is_empty() {
                // Such a text is in a variable, which must not stay in the pool.
                requests.extend(preparations);
                requests.push(format!("{insert} VALUES {row}; SET {content} = NULL"));
                can_extend = false;
            } else if let Some(last) = requests.last_mut().filter(has_room) {
                last.extend([", ", &row]);
            } else {
                requests.push(format!("{insert} VALUES {row}"));
                can_extend = true;
            }
        }
        requests
    }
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
            self.check_letter_columns(quoted).await?;
            Ok(LetterTable { insert, job_value: value })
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
        for request in self.letter_table().await?.requests::<D::Dialect>(letters) {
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
