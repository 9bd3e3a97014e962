//! Upserts, deletes and inserts that ignore existing keys. A statement takes a batch as one array per column. `Targets`
//! plans a `Keyed` once for each target: the SQL that writes its rows, and the SQL that runs around that.
//!
//! In the SQL, `t` is the table, and `u` is the batch with the columns `c0`, `c1` and so on and the row number `n`.
//! With a *version* column, an older row never replaces a newer one. `Deleted` remembers the versions of deleted keys,
//! and the *guard* locks the batch's keys there. A *placeholder* keeps a column's stored value (`table.kept`).

mod audit;
mod checks;
pub(super) mod deleted;
mod deleted_tables;
mod dropped;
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
    dropped::Dropped,
    index::Index,
    sql::{batch, insert, values},
    turns::Contention,
};
use self::{
    checks::{check_column, unsafe_table},
    deleted::{Deleted, Ensured},
    sql::{SharedSql, key_first, typed_batch},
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

/// How many rows one statement may take, if the result must equal that of one statement per row.
#[derive(Debug, Clone, Default)]
enum Batching {
    /// A constraint is checked at the end of each statement, and would see later rows.
    OneRow,
    #[default]
    AllRows,
    /// ON CONFLICT cannot update a row twice.
    DistinctKeys {
        /// The key columns whose texts show that two keys differ.
        compared: Vec<usize>,
        /// Validates the superseded rows, then writes each key's last row. Absent if superseded rows have effects.
        last_wins: Option<[String; 2]>,
    },
}

impl Batching {
    /// Gives up the batching whose result the table's constraints, triggers or collations could change.
    fn restrict(&mut self, key: &[&Column], indexes: &[Index], behaviour: &Behaviour) {
        let observes_each_row = indexes.len() > 1 || behaviour.has_triggers || behaviour.has_foreign_keys;
        if behaviour.refers_to_itself() || indexes.iter().any(|index| !index.is_immediate) {
            *self = Self::OneRow;
        } else if let Self::DistinctKeys { last_wins, .. } = self
            && (observes_each_row || key.iter().any(|column| column.has_loose_collation))
        {
            *last_wins = None;
        }
    }
}

#[derive(Debug, Clone, Default)]
pub(super) struct Keyed {
    statement: String,
    /// The same statement for parameters in their columns' binary formats.
    typed: Option<(String, Vec<Wire>)>,
    batching: Batching,
    pub(super) audit: Option<Audit>, // Detects rows that a BEFORE trigger has skipped, if the table has one.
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
    /// Checks the table's columns and key index, and builds its statements. `name` is the table's qualified name.
    pub(super) async fn plan(
        session: &Session,
        settings: &Settings,
        table: &Table,
        name: &str,
        behaviour: &Behaviour,
    ) -> Result<Self, SinkError> {
        let columns = Column::read_all(session, table).await?;
        let indexes = Index::read_all(session, table).await?;
        let find = |name: &String| {
            let column = columns.iter().find(|column| column.name == *name);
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
        let mut deleted = None;
        let mut awaited = None;
        // Records may add their targets inside a transaction, whose rollback would drop a table that it has created.
        // So the table of deleted keys is created before records have named any columns.
        if let Some(version) = version
            && settings.remembers_deletes == Some(true)
            && (has_versions || table.columns.is_empty())
        {
            match Deleted::ensure(session, settings, table, name, &key, version).await? {
                Ensured::Exists(keys) => deleted = has_versions.then_some(keys),
                Ensured::Awaited(name) => awaited = Some(name),
            }
        }
        let is_deleted = &deleted.as_ref().map_or("false".to_owned(), |deleted| deleted.supersedes(&same_key));
        let parts = SharedSql { table, name, rows: &rows, same_key: &same_key, filled: &filled, version, is_deleted };
        let mut keyed = if table.mode == Mode::Delete {
            let statement =
                format!("DELETE FROM {name} t USING {rows} WHERE {same_key}{}", parts.and_stored_version("<="));
            Self { statement, ..Self::default() }
        } else if deleted.is_some() {
            let key_first = key_first(table);
            let undeleted =
                format!("(SELECT * FROM {rows} WHERE (SELECT NOT {is_deleted} FROM (SELECT {key_first}) u)) u");
            Self::insert(&parts, &undeleted)
        } else {
            Self::insert(&parts, &rows)
        };
        keyed.batching.restrict(&key, &indexes, behaviour);
        keyed.awaited = awaited;
        if let Some(wires) = filled.iter().map(|column| Wire::of_name(&column.base_type)).collect::<Option<Vec<_>>>() {
            keyed.typed = Some((keyed.statement.replacen(&rows, &typed_batch(types(), &wires), 1), wires));
        }
        if behaviour.may_skip {
            keyed.audit = Some(Audit::plan(&parts, &keyed.statement, behaviour));
        }
        if let Some(deleted) = deleted {
            keyed.guard = Some(deleted.guard(table, &rows));
            keyed.dropped = (table.mode == Mode::Upsert).then(|| deleted.dropped(table, &rows, &same_key));
        }
        if !table.kept.is_empty() {
            keyed.unmatched = Some(format!("{} AND NOT {is_deleted}", parts.select("NOT EXISTS", "")));
        }
        Ok(keyed)
    }

    /// Plans an upsert, or an insert that ignores existing keys.
    fn insert(parts: &SharedSql<'_>, rows: &str) -> Self {
        let SharedSql { table, name, filled, .. } = parts;
        let (key, mut updated): (Vec<&Column>, Vec<_>) =
            filled.iter().partition(|column| table.key.contains(&column.name));
        updated.retain(|column| !table.kept.contains(&column.name));
        let proposed = parts.proposed();
        let key = list(key.iter().map(|column| column.quoted()));
        let insert = |from: &str, action: &str| {
            format!("{} ON CONFLICT ({key}) DO {action}", sql::insert(table, name, &proposed, from))
        };
        if table.mode == Mode::InsertOrIgnore || updated.is_empty() {
            return Self { statement: insert(rows, "NOTHING"), ..Self::default() };
        }
        let assignments = list(updated.iter().map(|column| format!("{0} = excluded.{0}", column.quoted())));
        let mut update = format!("UPDATE SET {assignments}");
        let sent_key = values(table.key_indexes());
        // The number of the row that wins among those of its key.
        let mut last = format!("max(n) OVER (PARTITION BY {sent_key})");
        if let (Some(at), Some(version)) = (table.version_index(), parts.version) {
            update += &format!(" WHERE t.{0} <= excluded.{0}", version.quoted());
            last = format!("first_value(n) OVER (PARTITION BY {sent_key} ORDER BY c{at} DESC, n DESC)");
        }
        let ranked = format!("(SELECT *, {last} AS last FROM {rows}) r");
        // DO NOTHING still checks types, NOT NULL and CHECK, so an invalid row is rejected whatever follows it.
        let validate_others = insert(&format!("{ranked} WHERE n <> last"), "NOTHING");
        let write_last = insert(&format!("{ranked} WHERE n = last"), &update);
        let mut compared = table.key_indexes();
        compared.retain(|at| filled.get(*at).is_some_and(|column| column.has_plain_spelling));
        let batching = Batching::DistinctKeys { compared, last_wins: Some([validate_others, write_last]) };
        Self { statement: insert(rows, &update), batching, ..Self::default() }
    }

    /// One of the [`statements`](Self::statements) with its parameters, in binary formats if its rows allow that.
    pub(super) fn bind<'a>(&'a self, statement: &'a str, rows: &[u8]) -> (&'a str, Vec<Array>) {
        if let Some((typed, wires)) = &self.typed
            && statement == self.statement
            && let Some(arrays) = Array::of_rows(rows, wires.iter().copied().map(Some))
        {
            return (typed, arrays);
        }
        (statement, Array::of_texts(rows))
    }

    /// The statements that apply these rows, each with its part of them.
    pub(super) fn statements(&self, rows: Bytes) -> Vec<(&str, Bytes)> {
        let pieces = match &self.batching {
            Batching::AllRows => vec![rows],
            // With no column to compare, every row is a repeat.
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
            // Equal values may differ in case, punctuation and leading zeros.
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
