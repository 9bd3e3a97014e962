//! The statements built around the user's query.

use std::time::SystemTime;

use tokio_postgres::types::{ToSql, Type};

use super::{
    key::{Key, Value},
    position::{PostgresPosition, digest},
    text,
};
use crate::database::identifier;

/// The alias of the user's query. A column of this name would hide the whole-row reference.
const ROWS: &str = "ratified_rows";

/// Counting stops here, so that it stays short on a large table.
pub(super) const MAX_COUNTED: u64 = 1_000_000;

#[derive(Clone)]
pub(super) struct Query {
    given: String,
    normalized: String,
    from: String,
    /// The position columns, unquoted.
    pub(super) columns: Vec<String>,
}

#[derive(Default)]
pub(super) struct Sql<'a> {
    pub(super) text: String,
    pub(super) values: Vec<(&'a (dyn ToSql + Sync), Type)>,
}

impl<'a> Sql<'a> {
    pub(super) fn bind(&mut self, value: &'a Value) -> String {
        self.values.push((value, value.kind.clone()));
        format!("${}", self.values.len())
    }

    fn with(self, text: String) -> Self {
        Self { text, ..self }
    }
}

impl Query {
    pub(super) fn new(given: String) -> Self {
        let from = format!("({}) AS {ROWS}", text::trimmed(&given));
        Self { normalized: text::normalized(&given), given, from, columns: Vec::new() }
    }

    pub(super) fn names(&self) -> String {
        self.leading_names(usize::MAX)
    }

    fn leading_names(&self, count: usize) -> String {
        self.list(count, ", ", str::to_owned)
    }

    fn list(&self, count: usize, separator: &str, item: impl Fn(&str) -> String) -> String {
        self.columns.iter().take(count).map(|name| item(&identifier(name))).collect::<Vec<_>>().join(separator)
    }

    /// Digests of the exact and of the normalized text, with the position columns that have a value in `position`.
    pub(super) fn digests(&self, position: &PostgresPosition) -> (u64, u64) {
        (self.digest(&self.given, position), self.digest(&self.normalized, position))
    }

    fn digest(&self, text: &str, position: &PostgresPosition) -> u64 {
        digest(&[text, &self.leading_names(position.values().len().max(1))])
    }

    /// A digest that stays the same if only the other selected columns change.
    pub(super) fn rows_digest(&self, position: &PostgresPosition) -> Option<u64> {
        let columns = self.columns.get(..position.values().len().max(1))?;
        Some(self.digest(&text::row_selection(&self.given, columns)?, position))
    }

    /// Whether this query wrote the position. Its `evidence` also accepts a change of layout or of the other columns.
    pub(super) fn is_query_of(&self, position: &PostgresPosition) -> bool {
        let (exact, normalized) = self.digests(position);
        [exact, self.digest(text::trimmed(&self.given), position)].contains(&position.origin.query)
            || position.evidence.as_ref().is_some_and(|evidence| {
                evidence.query == normalized || (evidence.rows.is_some() && evidence.rows == self.rows_digest(position))
            })
    }

    /// Compares the leading position columns with a key. An empty key sets no condition.
    fn compare<'a>(&self, sql: &mut Sql<'a>, operator: &str, key: &'a [Value]) -> String {
        if key.is_empty() {
            return "true".to_owned();
        }
        let values: Vec<_> = key.iter().map(|value| sql.bind(value)).collect();
        format!("({}) {operator} ({})", self.leading_names(key.len()), values.join(", "))
    }

    fn range<'a>(&self, sql: &mut Sql<'a>, after: &'a Key, until: &'a Key) -> String {
        format!("{} AND {}", self.compare(sql, ">", after), self.compare(sql, "<=", until))
    }

    fn has_null(&self, count: usize) -> String {
        self.list(count, " OR ", |name| format!("{name} IS NULL"))
    }

    /// One row of NULLs with the query's columns.
    pub(super) fn describe(&self) -> String {
        format!("SELECT q.* FROM (SELECT) AS one LEFT JOIN (SELECT * FROM {} LIMIT 0) AS q ON true", self.from)
    }

    pub(super) fn explain(&self) -> String {
        format!("EXPLAIN (VERBOSE, FORMAT JSON) SELECT * FROM {}", self.from)
    }

    /// Rows in `(after, until]`, each followed by whether it repeats a position, and by its hash.
    pub(super) fn batch<'a>(&self, after: &'a Key, until: &'a Key, limit: usize) -> Sql<'a> {
        let mut sql = Sql::default();
        let names = self.names();
        let from = &self.from;
        let range = self.range(&mut sql, after, until);
        // Only the server knows that 1.0 equals 1.00.
        let repeats = self.list(usize::MAX, " AND ", |name| format!("{name} = lag({name}) OVER (ORDER BY {names})"));
        let limit = i64::try_from(limit).unwrap_or(i64::MAX);
        sql.with(format!(
            "SELECT *, coalesce({repeats}, false) AS ratified_is_repeated, pg_catalog.hashtextextended({ROWS}::text, \
             0) AS ratified_hash FROM (SELECT * FROM {from} WHERE {range} ORDER BY {names} LIMIT {limit}) \
             AS {ROWS} ORDER BY {names}"
        ))
    }

    /// Selects the first position that meets a condition, in `ASC` or `DESC` order.
    fn first_where(&self, condition: &str, direction: &str) -> String {
        let names = self.names();
        let has_null = self.has_null(usize::MAX);
        let order = self.list(usize::MAX, ", ", |name| format!("{name} {direction}"));
        format!("SELECT {names} FROM {} WHERE {condition} AND NOT ({has_null}) ORDER BY {order} LIMIT 1", self.from)
    }

    pub(super) fn first<'a>(&self, after: &'a Key, direction: &str) -> Sql<'a> {
        let mut sql = Sql::default();
        let after = self.compare(&mut sql, ">", after);
        sql.with(self.first_where(&after, direction))
    }

    /// Whether a position is NULL, how many rows are at `key`, and how many are in `(start, key]`.
    pub(super) fn audit<'a>(&self, start: &'a Key, key: &'a Key) -> Sql<'a> {
        let mut sql = Sql::default();
        let from = &self.from;
        let mut nulls = format!("EXISTS (SELECT FROM {from} WHERE {})", self.has_null(1));
        if self.columns.len() > 1 {
            // The bound lets an index on the position columns serve this.
            let recent = self.compare(&mut sql, ">=", key.get(..1).unwrap_or_default());
            nulls += &format!(" OR EXISTS (SELECT FROM {from} WHERE {recent} AND ({}))", self.has_null(usize::MAX));
        }
        if key.is_empty() {
            return sql.with(format!("SELECT {nulls}, 0::bigint, 0::bigint"));
        }
        let at = self.compare(&mut sql, "=", key);
        let range = self.range(&mut sql, start, key);
        let count = format!("SELECT count(*) FROM {from} WHERE");
        sql.with(format!("SELECT {nulls}, ({count} {at}), ({count} {range})"))
    }

    /// Whether the leading `columns` of the row at `key` have this hash.
    pub(super) fn has_row<'a>(&self, key: &'a Key, columns: usize, hash: i64) -> Sql<'a> {
        let mut sql = Sql::default();
        let from = &self.from;
        let at = self.compare(&mut sql, "=", key);
        let names = (0..columns).map(|index| format!("ratified_{index}")).collect::<Vec<_>>().join(", ");
        sql.with(format!(
            "SELECT EXISTS (SELECT FROM (SELECT * FROM {from} WHERE {at}) AS q ({names}) \
             WHERE pg_catalog.hashtextextended(ROW({names})::text, 0) = {hash})"
        ))
    }

    pub(super) fn count<'a>(&self, after: &'a Key, until: &'a Key) -> Sql<'a> {
        let mut sql = Sql::default();
        let range = self.range(&mut sql, after, until);
        sql.with(format!("SELECT count(*) FROM (SELECT FROM {} WHERE {range} LIMIT {MAX_COUNTED}) AS q", self.from))
    }

    /// The hash of the row at `key`, as [`batch`](Self::batch) computes it.
    pub(super) fn hash_at<'a>(&self, key: &'a Key) -> Sql<'a> {
        let mut sql = Sql::default();
        let from = &self.from;
        let at = self.compare(&mut sql, "=", key);
        sql.with(format!("SELECT pg_catalog.hashtextextended({ROWS}::text, 0) FROM {from} WHERE {at} LIMIT 1"))
    }

    pub(super) fn last_position_before<'a>(&self, time: &'a SystemTime) -> Sql<'a> {
        let is_before = format!("{} < $1", self.leading_names(1));
        Sql { text: self.first_where(&is_before, "DESC"), values: vec![(time, Type::TIMESTAMPTZ)] }
    }

    /// The age in seconds of the first position after a key, whose first column is a time. Zero if there is none.
    pub(super) fn age_after<'a>(&self, after: &'a Key) -> Sql<'a> {
        let mut sql = self.first(after, "ASC");
        let first = self.leading_names(1);
        sql.text = format!(
            "SELECT greatest(0, (SELECT extract(epoch FROM now()) - extract(epoch FROM {first}::timestamptz) FROM ({}) \
             AS q))::float8",
            sql.text
        );
        sql
    }

    pub(super) fn has_rows_until<'a>(&self, key: &'a Key) -> Sql<'a> {
        let mut sql = Sql::default();
        let until = self.compare(&mut sql, "<=", key);
        sql.with(format!("SELECT EXISTS (SELECT FROM {} WHERE {until})", self.from))
    }
}
