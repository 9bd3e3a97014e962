//! The table of dead letters.

use std::sync::Arc;

use ratified_runtime::{BoxError, ClientName, SinkError, TxnId, direct::Marker, job::DeadLetter};

use crate::{
    Driver,
    control::Control,
    statements::{LETTERS, Statements, text},
};

pub(crate) struct LetterTable {
    /// The statement up to its `VALUES`.
    insert: String,
    /// What follows the position, the content and the reason.
    job_value: String,
}

impl<D: Driver> Control<D> {
    /// Checks the table once. Letters are written after their commit is decided, when it is too late to reject one.
    pub(crate) async fn letter_table(&self) -> Result<&LetterTable, SinkError> {
        let check = || async {
            let quoted = self.checked_table().await?;
            let (column, value) = match self.job_for_column().await? {
                Some(job) => (", job", format!(", {}", text::<D::Dialect>(job))),
                None => ("", String::new()),
            };
            let insert = format!("INSERT INTO {quoted} (position, content, reason{column})");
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

    pub(crate) async fn insert_letter(&self, db: &mut D::Connection, letter: &DeadLetter) -> Result<(), BoxError> {
        let LetterTable { insert, job_value } = self.letter_table().await?;
        let (requests, content) = D::Dialect::long_text(&letter.content);
        // Such a text is in a variable, which must not stay in the pool.
        let clear = if requests.is_empty() { String::new() } else { format!("; SET {content} = NULL") };
        for request in requests {
            D::execute(db, &request).await?;
        }
        let position = text::<D::Dialect>(&letter.position);
        let reason = text::<D::Dialect>(&letter.stored_reason());
        D::execute(db, &format!("{insert} VALUES ({position}, {content}, {reason}{job_value}){clear}")).await
    }

    /// The marker of a dead-letter sink lists its client's last commits that had letters.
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
