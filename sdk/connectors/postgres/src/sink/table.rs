//! The tables that a sink writes to.

use std::{collections::BTreeSet, fmt};

use crate::database::{PostgresError, checked_name, identifier, qualified, require};

/// PostgreSQL's limit on the columns of a table.
pub const MAX_COLUMNS: usize = 1600;

/// The effect of a row on its table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    Append,
    Upsert,
    InsertOrIgnore,
    Delete,
}

impl Mode {
    /// The events that it raises for triggers and rules.
    pub(super) fn events(self) -> &'static [&'static str] {
        match self {
            Self::Append | Self::InsertOrIgnore => &["INSERT"],
            Self::Upsert => &["INSERT", "UPDATE"],
            Self::Delete => &["DELETE"],
        }
    }
}

/// A target table and the columns that records fill, in order. Names are case-sensitive. Other columns get their
/// defaults.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Table {
    pub(super) schema: Option<String>,
    pub(super) name: String,
    /// Empty until a record's fields name them.
    pub(super) columns: Vec<String>,
    pub(super) mode: Mode,
    pub(super) key: Vec<String>,
    pub(super) version: Option<String>,
    /// The columns whose stored values an upsert leaves as they are.
    pub(super) kept: Vec<String>,
}

impl Table {
    /// A table on the connection's search path, unless a [schema](Self::in_schema) is set.
    ///
    /// # Errors
    /// A name is invalid or repeated, or there are not 1 to [`MAX_COLUMNS`] columns.
    pub fn new<C: Into<String>>(
        name: impl Into<String>,
        columns: impl IntoIterator<Item = C>,
    ) -> Result<Self, PostgresError> {
        let table = Self::named(None, &name.into());
        let columns: Vec<_> = columns.into_iter().map(Into::into).collect();
        table.check_names(&columns, "columns of a table")?;
        table.check()?;
        Ok(Self { columns, ..table })
    }

    pub(super) fn named(schema: Option<&str>, name: &str) -> Self {
        let schema = schema.map(str::to_owned);
        let name = name.to_owned();
        Self { schema, name, columns: Vec::new(), mode: Mode::Append, key: Vec::new(), version: None, kept: Vec::new() }
    }

    /// Like [`PostgresSinkBuilder::upsert`](crate::PostgresSinkBuilder::upsert), for this table only.
    #[must_use]
    pub fn upsert(self, key: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self { mode: Mode::Upsert, key: key.into_iter().map(Into::into).collect(), ..self }
    }

    /// Like [`PostgresSinkBuilder::insert_or_ignore`](crate::PostgresSinkBuilder::insert_or_ignore), for this table
    /// only.
    #[must_use]
    pub fn insert_or_ignore(self, key: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self { mode: Mode::InsertOrIgnore, ..self.upsert(key) }
    }

    /// Like [`PostgresSinkBuilder::version_column`](crate::PostgresSinkBuilder::version_column), for this table only.
    #[must_use]
    pub fn version_column(self, column: impl Into<String>) -> Self {
        Self { version: Some(column.into()), ..self }
    }

    pub(super) fn delete_columns(&self) -> Vec<String> {
        self.key.iter().chain(&self.version).cloned().collect()
    }

    pub(super) fn delete_indexes(&self) -> Vec<usize> {
        self.key_indexes().into_iter().chain(self.version_index()).collect()
    }

    pub(super) fn version_index(&self) -> Option<usize> {
        self.columns.iter().position(|column| Some(column) == self.version.as_ref())
    }

    pub(super) fn is_keyed(&self) -> bool {
        self.mode != Mode::Append
    }

    pub(super) fn changes_rows(&self) -> bool {
        matches!(self.mode, Mode::Upsert | Mode::Delete)
    }

    pub(super) fn key_indexes(&self) -> Vec<usize> {
        self.key.iter().filter_map(|key| self.columns.iter().position(|column| column == key)).collect()
    }

    pub(super) fn check(&self) -> Result<(), PostgresError> {
        checked_name("table", &self.name)?;
        if let Some(schema) = &self.schema {
            checked_name("schema", schema)?;
        }
        // Without a list of columns, the records' fields name them later.
        let is_listed = |column: &String| self.columns.is_empty() || self.columns.contains(column);
        require(self.key.iter().all(is_listed), "each key column", "listed in Table::new")?;
        if let Some(version) = &self.version {
            let is_valid = self.mode == Mode::Upsert && !self.key.contains(version) && is_listed(version);
            require(is_valid, "version_column", "a column of the records outside the key, and combined with upsert")?;
        }
        if self.is_keyed() { self.check_names(&self.key, "columns of a key") } else { Ok(()) }
    }

    fn check_names(&self, columns: &[String], key: &'static str) -> Result<(), PostgresError> {
        columns.iter().try_for_each(|column| checked_name("column", column).map(drop))?;
        require((1..=MAX_COLUMNS).contains(&columns.len()), key, "1..=1600")?;
        let mut seen = BTreeSet::new();
        match columns.iter().find(|column| !seen.insert(*column)) {
            Some(column) => Err(PostgresError::Duplicate { table: self.name.clone(), column: column.clone() }),
            None => Ok(()),
        }
    }

    /// Sets the schema.
    ///
    /// # Errors
    /// The name is invalid.
    pub fn in_schema(mut self, schema: impl Into<String>) -> Result<Self, PostgresError> {
        self.schema = Some(checked_name("schema", schema)?);
        Ok(self)
    }

    /// The columns that a record fills.
    pub fn columns(&self) -> &[String] {
        &self.columns
    }

    pub(super) fn quoted(&self) -> String {
        qualified(self.schema.as_deref(), &self.name)
    }

    pub(super) fn unquoted(&self) -> String {
        self.schema.as_ref().map_or_else(|| self.name.clone(), |schema| format!("{schema}.{}", self.name))
    }

    pub(super) fn column_list(&self) -> String {
        let quoted: Vec<_> = self.columns.iter().map(|column| identifier(column)).collect();
        quoted.join(", ")
    }
}

/// A table for [`PostgresSink::routed`](crate::PostgresSink::routed), whose columns the records' fields name. The name
/// is `table` or `schema.table`.
impl From<&str> for Table {
    fn from(name: &str) -> Self {
        name.split_once('.').map_or_else(|| Self::named(None, name), |(schema, name)| Self::named(Some(schema), name))
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.quoted())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_quoted_as_they_are() {
        let table = Table::new("Order Lines", ["id", "per\"son"]).unwrap().in_schema("shop").unwrap();
        assert_eq!(table.quoted(), "\"shop\".\"Order Lines\"");
        assert_eq!(table.column_list(), "\"id\", \"per\"\"son\"");
    }

    #[test]
    fn a_column_that_is_named_twice_is_rejected() {
        let error = Table::new("t", ["a", "b", "a"]).unwrap_err().to_string();
        assert_eq!(error, "column \"a\" of table \"t\" is named twice; list it once");
        assert!(Table::new("t", ["a", "A"]).is_ok());
    }

    #[test]
    fn a_table_has_1_to_1600_columns() {
        let columns = |count: usize| Table::new("t", (0..count).map(|n| format!("c{n}")));
        assert!(columns(1).is_ok() && columns(1600).is_ok());
        for wrong in [0, 1601] {
            let error = columns(wrong).unwrap_err().to_string();
            assert_eq!(error, "columns of a table must be 1..=1600");
        }
    }
}
