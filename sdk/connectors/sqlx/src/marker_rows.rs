//! Reads and replaces a marker. That of a job's output has two rows: its base under the client's name, and its
//! [commit row](ratified_runtime::spi::commit_row) under `at/CLIENT`. Any other has only the first.
//!
//! A write that changes both locks the commit row first. Each takes one request, so a frozen process holds no lock.

use ratified_runtime::{
    SinkError,
    direct::Marker,
    spi::{MarkerRows, commit_row::CommitRow, sql_tables::COMMIT_ROW},
};

use crate::{
    Driver,
    control::{Control, Tables},
    statements::{MARKERS, Statements, from_base64, qualified, text},
};

/// The compare-and-set of one row.
struct Swap<'a> {
    name: &'a str,
    /// `None` requires that the row does not exist.
    previous: Option<&'a [u8]>,
    value: &'a [u8],
}

impl Swap<'_> {
    /// Affects one row or none.
    fn statement<DB: Statements>(&self, table: &str) -> String {
        let name = text::<DB>(self.name);
        let value = DB::bytes(self.value);
        match self.previous.map(DB::bytes) {
            None => DB::insert_if_absent(table, &format!("{name}, {value}")),
            Some(previous) => format!("UPDATE {table} SET value = {value} WHERE name = {name} AND value = {previous}"),
        }
    }

    /// Fails with a conflict unless it affects one row. Where the dialect can, it avoids a read, which could conflict
    /// with unrelated jobs.
    fn required<DB: Statements>(&self, table: &str) -> String {
        let without_read =
            self.previous.and_then(|previous| DB::replace_unread(table, self.name, previous, self.value));
        without_read.unwrap_or_else(|| DB::required(&self.statement::<DB>(table)))
    }
}

fn row_name(name: &str) -> String {
    format!("{COMMIT_ROW}{name}")
}

/// The statements that replace a marker, and fail with a conflict unless it has its previous value.
pub(crate) fn replace<DB: Statements>(table: &str, name: &str, marker: Marker<'_>) -> String {
    let previous = marker.previous.map(MarkerRows::of);
    let next = MarkerRows::of(marker.value);
    let base = Swap { name, previous: previous.as_ref().map(|rows| rows.base.as_bytes()), value: next.base.as_bytes() };
    let Some(row) = next.row.as_ref().map(CommitRow::to_bytes) else { return base.required::<DB>(table) };
    let Some(previous_row) = previous.as_ref().and_then(|rows| rows.row.as_ref()).map(CommitRow::to_bytes) else {
        // A marker that was deleted by hand may have left its commit row behind.
        let row = DB::upsert(table, &text::<DB>(&row_name(name)), &DB::bytes(&row));
        return format!("{}; {row}", base.required::<DB>(table));
    };
    let row = Swap { name: &row_name(name), previous: Some(&previous_row), value: &row }.required::<DB>(table);
    if base.previous == Some(base.value) { row } else { format!("{row}; {}", base.required::<DB>(table)) }
}

/// The [rows](crate::statements::Expected::rows) that exist while the marker has this value.
pub(crate) fn unchanged<DB: Statements>(name: &str, marker: &str) -> Vec<(String, Option<String>)> {
    match MarkerRows::of(marker) {
        // Each write of the base changes the row, so the base only has to exist.
        MarkerRows { row: Some(row), .. } => {
            vec![(text::<DB>(name), None), (text::<DB>(&row_name(name)), Some(DB::bytes(&row.to_bytes())))]
        }
        MarkerRows { base, row: None } => vec![(text::<DB>(name), Some(DB::bytes(base.as_bytes())))],
    }
}

impl<D: Driver> Control<D> {
    pub(crate) async fn marker(&self, name: &str) -> Result<Option<String>, SinkError> {
        let Some(Tables { schema, .. }) = self.existing_tables().await? else {
            // A copy with the wrong database must fail here, before it fences the running one.
            return self.checked_table().await.map(|_| None);
        };
        self.marker_in(schema, name).await
    }

    pub(crate) async fn marker_in(&self, schema: &str, name: &str) -> Result<Option<String>, SinkError> {
        // One statement reads both rows, so that they are of one moment.
        let query = format!(
            "SELECT name, {} FROM {} WHERE name IN ({}, {})",
            D::Dialect::BASE64_VALUE,
            qualified::<D::Dialect>(schema, MARKERS),
            text::<D::Dialect>(name),
            text::<D::Dialect>(&row_name(name))
        );
        let mut base = None;
        let mut row = None;
        for [found, value] in self.run(&query).await?.rows() {
            let value = from_base64(&value)?;
            if found == name {
                base = Some(String::from_utf8(value).map_err(SinkError::unusable)?);
            } else {
                row = CommitRow::from_bytes(&value);
            }
        }
        Ok(base.map(|base| MarkerRows { base: &base, row }.join()))
    }

    /// The compare-and-set of a single row, which affects one row or none.
    pub(crate) async fn change(&self, name: &str, previous: Option<&str>, value: &str) -> Result<String, SinkError> {
        let swap = Swap { name, previous: previous.map(str::as_bytes), value: value.as_bytes() };
        Ok(swap.statement::<D::Dialect>(&self.tables().await?.markers))
    }

    /// Replaces a marker in a transaction of its own.
    pub(crate) async fn commit_alone(&self, name: &str, marker: Marker<'_>) -> Result<(), SinkError> {
        // A count keeps the conflict out of the server's log. Some drivers would hold the lock while they read it.
        if D::QUERIES_SEVERAL && MarkerRows::of(marker.value).row.is_none() {
            let change = D::Dialect::counted(&self.change(name, marker.previous, marker.value).await?);
            return if self.run(&change).await?.0 == ["1"] { Ok(()) } else { Err(marker.conflict()) };
        }
        self.run_required(&replace::<D::Dialect>(&self.tables().await?.markers, name, marker), marker).await
    }

    /// See [`DirectHooks::replace_base`](ratified_runtime::spi::DirectHooks::replace_base).
    pub(crate) async fn replace_base(&self, name: &str, base: Marker<'_>, token: &[u8]) -> Result<(), SinkError> {
        let table = &self.tables().await?.markers;
        let row = format!(
            "UPDATE {table} SET value = {} WHERE name = {}",
            D::Dialect::overwrite_start(token),
            text::<D::Dialect>(&row_name(name))
        );
        let sql = format!("{}; {}", D::Dialect::required(&row), replace::<D::Dialect>(table, name, base));
        self.run_required(&sql, base).await
    }

    async fn run_required(&self, statements: &str, marker: Marker<'_>) -> Result<(), SinkError> {
        let mut connection = self.connect().await?;
        let sql = format!("{}; {statements}; COMMIT", D::Dialect::begin_control());
        if let Err(failure) = connection.execute(&sql).await {
            return Err(if failure.is_conflict { marker.conflict() } else { self.failed(failure) });
        }
        connection.release();
        Ok(())
    }

    pub(crate) async fn remove_marker(&self, name: &str) -> Result<(), SinkError> {
        let Some(Tables { markers, .. }) = self.existing_tables().await? else { return Ok(()) };
        let names = [row_name(name), name.to_owned()].map(|name| text::<D::Dialect>(&name)).join(", ");
        self.run(&format!("DELETE FROM {markers} WHERE name IN ({names})")).await.map(drop)
    }
}
