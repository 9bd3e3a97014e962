//! Upserts, deletes and inserts that ignore existing keys. A statement takes a batch as one array per column.

mod audit;
mod checks;
pub(super) mod deleted;
mod deleted_tables;
pub(super) mod dropped;
mod index;
pub(super) mod locks;
pub(super) mod remembering;
mod sql;
mod turns;

use std::{
    collections::HashSet,
    hash::{DefaultHasher, Hasher as _},
};

use bytes::Bytes;
use ratified_runtime::SinkError;

pub(super) use self::{
    audit::Audit,
    checks::check_hazards,
    index::Index,
    sql::{batch, insert, values},
    turns::Contention,
};
use self::{
    checks::{check_column, unsafe_table},
    deleted::Deleted,
    sql::{insert_values, key_first, typed_batch},
};
use super::{
    binary::{Array, Wire},
    catalog::Behaviour,
    columns::{Column, list},
    config::Settings,
    table::{Mode, Table},
    text,
};
use crate::database::Session;

/// The row that an upsert proposes. The server checks its constraints before it looks for the key, so a kept column
/// needs its stored value.
fn proposed(table: &Table, name: &str, filled: &[&Column], same_key: &str) -> String {
    list(filled.iter().enumerate().map(|(at, column)| {
        if !table.kept.contains(&column.name) {
            return format!("c{at}");
        }
        let stored = format!("SELECT t.{} FROM {name} t WHERE {same_key}", column.quoted());
        format!("(SELECT ({stored}) FROM (SELECT {}) u)", key_first(table))
    }))
}

/// A query for the rows that an upsert will insert.
fn unmatched(table: &Table, parts: &audit::Parts<'_>) -> String {
    let audit::Parts { name, rows, same_key, is_deleted, .. } = parts;
    format!(
        "SELECT FROM (SELECT {} FROM {rows}) u WHERE NOT EXISTS (SELECT FROM {name} t WHERE {same_key}) AND NOT \
         {is_deleted}",
        key_first(table)
    )
}

/// How many rows one statement may take, if the result must equal that of one statement per row.
#[derive(Debug, Clone)]
enum Batching {
    /// A constraint is checked at the end of each statement, and would see later rows.
    OneRow,
    AllRows,
    /// ON CONFLICT cannot update a row twice.
    DistinctKeys {
        /// The key columns whose texts show that two keys differ.
        compared: Vec<usize>,
        /// Validates the superseded rows, then writes each key's last row. Absent if anything depends on the others.
        last_wins: Option<[String; 2]>,
    },
}

/// The statements of one keyed target.
#[derive(Debug, Clone)]
pub(super) struct Keyed {
    statement: String,
    /// The same for parameters in their columns' binary formats.
    typed: Option<(String, Vec<Wire>)>,
    batching: Batching,
    pub(super) audit: Option<Audit>,
    /// Precedes the statements of a table with versions, with the same rows.
    pub(super) guard: Option<String>,
    /// Follows the guard of an upsert, and returns the rows that a remembered delete supersedes.
    pub(super) dropped: Option<String>,
    /// Precedes an upsert with placeholders, and returns its rows that have no stored values to keep.
    pub(super) unmatched: Option<String>,
    /// The table of deleted keys, if it does not exist and this role may not create it.
    pub(super) awaited: Option<String>,
}

impl Keyed {
    /// `name` is the table's qualified name.
    pub(super) async fn plan(
        session: &Session,
        settings: &Settings,
        table: &Table,
        name: &str,
        behaviour: &Behaviour,
    ) -> Result<Self, SinkError> {
        let all = Column::read_all(session, table).await?;
        let indexes = Index::read_all(session, table).await?;
        let find = |name: &String| {
            let column = all.iter().find(|column| column.name == *name);
            column.ok_or_else(|| unsafe_table(table, &format!("it has no column {name:?}; correct the key")))
        };
        let key = table.key.iter().map(find).collect::<Result<Vec<_>, _>>()?;
        let filled = table.columns.iter().map(find).collect::<Result<Vec<_>, _>>()?;
        let index = Index::of_key(&indexes, table)?;
        let version = table.version.as_ref().map(find).transpose()?;
        key.iter().chain(&filled).chain(&version).try_for_each(|column| check_column(table, column))?;
        let types = || filled.iter().map(|column| column.cast_type.as_str());
        let rows = batch(types());
        let same_key = index.matches(&key);
        let has_versions = table.version_index().is_some();
        // Records may add their targets inside a transaction, whose rollback would drop a table that it has created.
        let deleted = match version
            .filter(|_| settings.remembers_deletes == Some(true) && (has_versions || table.columns.is_empty()))
        {
            Some(version) => Some(Deleted::ensure(session, settings, (table, name), &key, version).await?),
            None => None,
        };
        let awaited = deleted.as_ref().and_then(|deleted| deleted.as_ref().err().cloned());
        let deleted = deleted.and_then(Result::ok).filter(|_| has_versions);
        let is_deleted = deleted.as_ref().map(|deleted| deleted.supersedes(&same_key));
        let mut keyed = if table.mode == Mode::Delete {
            let is_older = version.map(|column| format!(" AND t.{} <= u.c{}", column.quoted(), key.len()));
            let statement =
                format!("DELETE FROM {name} t USING {rows} WHERE {same_key}{}", is_older.unwrap_or_default());
            Self::new(statement, Batching::AllRows)
        } else {
            let observes_each_row = indexes.len() > 1 || behaviour.has_triggers || behaviour.has_foreign_keys;
            let can_skip = !observes_each_row && !key.iter().any(|column| column.has_loose_collation);
            let current = is_deleted.as_ref().map_or_else(
                || rows.clone(),
                |is_deleted| {
                    let key_first = key_first(table);
                    format!("(SELECT * FROM {rows} WHERE (SELECT NOT {is_deleted} FROM (SELECT {key_first}) u)) u")
                },
            );
            Self::insert(table, name, &filled, (&current, &same_key), can_skip)
        };
        let wires: Option<Vec<_>> = filled.iter().map(|column| Wire::of_name(&column.base_type)).collect();
        keyed.typed = wires.map(|wires| (keyed.statement.replacen(&rows, &typed_batch(types(), &wires), 1), wires));
        let statement = &keyed.statement;
        let is_deleted = is_deleted.as_deref().unwrap_or("false");
        let parts =
            audit::Parts { name, statement, rows: &rows, same_key: &same_key, filled: &filled, version, is_deleted };
        keyed.audit = Audit::plan(table, behaviour, &parts);
        keyed.dropped = deleted
            .as_ref()
            .filter(|_| table.mode == Mode::Upsert)
            .map(|deleted| deleted.dropped(table, &rows, &same_key));
        keyed.guard = deleted.map(|deleted| deleted.guard(table, &rows));
        keyed.unmatched = (!table.kept.is_empty()).then(|| unmatched(table, &parts));
        keyed.awaited = awaited;
        if behaviour.refers_to_itself() || indexes.iter().any(|index| !index.is_immediate) {
            keyed.batching = Batching::OneRow;
        }
        Ok(keyed)
    }

    fn new(statement: String, batching: Batching) -> Self {
        Self {
            statement,
            typed: None,
            batching,
            audit: None,
            guard: None,
            dropped: None,
            unmatched: None,
            awaited: None,
        }
    }

    fn insert(table: &Table, name: &str, filled: &[&Column], (rows, same_key): (&str, &str), can_skip: bool) -> Self {
        let (key, mut others): (Vec<&Column>, Vec<_>) =
            filled.iter().partition(|column| table.key.contains(&column.name));
        others.retain(|column| !table.kept.contains(&column.name));
        let proposed = proposed(table, name, filled, same_key);
        let key = list(key.iter().map(|column| column.quoted()));
        let insert = |from: &str, action: &str| {
            format!("{} ON CONFLICT ({key}) DO {action}", insert_values(table, name, &proposed, from))
        };
        if table.mode == Mode::InsertOrIgnore || others.is_empty() {
            return Self::new(insert(rows, "NOTHING"), Batching::AllRows);
        }
        let mut update =
            format!("UPDATE SET {}", list(others.iter().map(|other| format!("{0} = excluded.{0}", other.quoted()))));
        let mut compared = table.key_indexes();
        let mut last = format!("max(n) OVER (PARTITION BY {})", values(compared.clone()));
        if let Some((at, column)) = table.version_index().and_then(|at| Some((at, filled.get(at)?))) {
            update += &format!(" WHERE t.{0} <= excluded.{0}", column.quoted());
            last =
                format!("first_value(n) OVER (PARTITION BY {} ORDER BY c{at} DESC, n DESC)", values(compared.clone()));
        }
        let ranked = format!("(SELECT *, {last} AS last FROM {rows}) r");
        // DO NOTHING still checks types, NOT NULL and CHECK, so an invalid row is rejected whatever follows it.
        let last_wins = can_skip.then(|| {
            [
                insert(&format!("{ranked} WHERE n <> last"), "NOTHING"),
                insert(&format!("{ranked} WHERE n = last"), &update),
            ]
        });
        compared.retain(|at| filled.get(*at).is_some_and(|column| column.has_plain_spelling));
        Self::new(insert(rows, &update), Batching::DistinctKeys { compared, last_wins })
    }

    /// One of the [`statements`](Self::statements) with its parameters, in binary formats if its rows allow that.
    pub(super) fn bind<'a>(&'a self, statement: &'a str, rows: &[u8]) -> (&'a str, Vec<Array>) {
        let typed = self.typed.as_ref().filter(|_| statement == self.statement);
        let bound = typed
            .and_then(|(typed, wires)| Some((typed.as_str(), Array::of_rows(rows, wires.iter().copied().map(Some))?)));
        bound.unwrap_or_else(|| (statement, Array::of_texts(rows)))
    }

    /// The statements that apply these rows, each with its part of them.
    pub(super) fn statements(&self, rows: Bytes) -> Vec<(&str, Bytes)> {
        let pieces = match &self.batching {
            Batching::AllRows => vec![rows],
            Batching::OneRow => split_at_repeats(&rows, &[]),
            Batching::DistinctKeys { compared, last_wins } => {
                let pieces = split_at_repeats(&rows, compared);
                if let Some(statements) = last_wins.as_ref().filter(|_| pieces.len() > 1) {
                    return statements.iter().map(|statement| (statement.as_str(), rows.clone())).collect();
                }
                pieces
            }
        };
        pieces.into_iter().map(|rows| (self.statement.as_str(), rows)).collect()
    }
}

/// Starts a new piece at each row whose `compared` values may equal those of an earlier row of the piece.
fn split_at_repeats(rows: &Bytes, compared: &[usize]) -> Vec<Bytes> {
    let mut pieces = Vec::new();
    let mut seen = HashSet::new();
    let mut start = 0;
    let mut end = 0;
    for line in text::lines(rows) {
        let mut hasher = DefaultHasher::new();
        let mut value = Vec::new();
        for cell in compared.iter().filter_map(|at| text::cells(line).nth(*at)) {
            text::unescape(cell, &mut value);
            let significant = value.drain(..).filter(|byte| byte.is_ascii_alphanumeric() || !byte.is_ascii());
            significant.skip_while(|byte| *byte == b'0').for_each(|byte| hasher.write_u8(byte.to_ascii_lowercase()));
            hasher.write_u8(0);
        }
        if !seen.insert(hasher.finish()) {
            pieces.push(rows.slice(start..end));
            seen = HashSet::from([hasher.finish()]);
            start = end;
        }
        end += line.len() + 1;
    }
    pieces.push(rows.slice(start..));
    pieces
}
