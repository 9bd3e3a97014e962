//! The unique index that identifies a row by its key.

use ratified_runtime::SinkError;

use super::checks::unsafe_table;
use crate::{
    database::{Failure, Session, identifier, row_struct},
    sink::{
        columns::{Column, list},
        table::Table,
    },
};

row_struct! {
    /// A unique or exclusion index.
    #[derive(Debug)]
    pub(in crate::sink) struct Index {
        name: String,
        pub(in crate::sink) is_immediate: bool,
        columns: Vec<String>,
        /// The equality operator of each column. An extension's operator may be outside the search path.
        operators: Vec<String>,
        /// Why the index cannot identify rows.
        defect: Option<String>,
    }
}

impl Index {
    pub(in crate::sink) async fn read_all(session: &Session, table: &Table) -> Result<Vec<Self>, SinkError> {
        let doing = format!("read the indexes of table {table}");
        let rows = session.query(&doing, include_str!("indexes.sql"), &[&table.quoted()]).await;
        let indexes: Result<_, _> = rows.map_err(Failure::into_determinate)?.iter().map(Self::from_row).collect();
        Ok(indexes.map_err(|error| Failure::new(&doing, error))?)
    }

    /// The index on exactly the table's key.
    pub(in crate::sink) fn of_key<'a>(indexes: &'a [Self], table: &Table) -> Result<&'a Self, SinkError> {
        let key = &table.key;
        let is_on_key =
            |index: &&Self| index.columns.len() == key.len() && key.iter().all(|name| index.columns.contains(name));
        // ON CONFLICT fails if any index on its columns is deferrable.
        if let Some(Self { name, .. }) = indexes.iter().filter(is_on_key).find(|index| !index.is_immediate) {
            let why = format!("its key constraint {name:?} is deferrable; recreate it as NOT DEFERRABLE");
            return Err(unsafe_table(table, &why));
        }
        if let Some(index) = indexes.iter().filter(is_on_key).find(|index| index.defect.is_none()) {
            return Ok(index);
        }
        let key = list(key.iter().map(|name| identifier(name)));
        let mut why = format!("it has no unique index on exactly ({key})");
        for Self { name, defect, .. } in indexes {
            why += &format!("; index {name:?} {}", defect.as_deref().unwrap_or("has other columns"));
        }
        Err(unsafe_table(table, &format!("{why}. Run CREATE UNIQUE INDEX ON {table} ({key})")))
    }

    /// Whether it has this name, identifies rows, and covers only columns among these.
    pub(in crate::sink) fn is_plain(&self, name: &str, columns: &[String]) -> bool {
        self.name == name && self.defect.is_none() && self.columns.iter().all(|column| columns.contains(column))
    }

    pub(in crate::sink) fn has_column(&self, name: &String) -> bool {
        self.columns.contains(name)
    }

    /// The condition that the key of table `t` equals the first columns of the [batch](super::batch) `u`.
    pub(in crate::sink) fn matches(&self, key: &[&Column]) -> String {
        let equals = |(at, column): (usize, &&Column)| {
            let operator = self.columns.iter().zip(&self.operators).find(|(name, _)| **name == column.name);
            let operator = operator.map_or("=", |(_, operator)| operator);
            format!("t.{}::{} {operator} u.c{at}", column.quoted(), column.base_type)
        };
        key.iter().enumerate().map(equals).collect::<Vec<_>>().join(" AND ")
    }
}
