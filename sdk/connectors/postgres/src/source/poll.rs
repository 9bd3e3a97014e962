//! One read of a `PostgresSource`: a transaction that validates the position and fetches the rows after it.
//!
//! Behind a pooler each transaction may run in another server session, so settings are local and statements unnamed.
//! The *watermark* is the position up to which no more rows can appear. A position's *window* counts the rows read
//! since a recent position, so that `audit` notices rows that appeared late. Its *origin* identifies its query and the
//! tables' files, and `bind` sets that to the present ones.

use std::collections::BTreeMap;

use futures_util::future::join;
use tokio_postgres::{Row, types::Type};

use super::{
    PostgresPosition,
    error::ReadError,
    key::{self, Column, Key, Value},
    origin::Tables,
    query::{Query, Sql},
    watermark::{Options, ReadLimit, Watermark},
};
use crate::database::{Database, Failure, Session, detect_dead_client, identifier, literal};

const DOING: &str = "run the source query";
const MAX_CACHED_KEYS: usize = 16;
/// The driver prepares named statements to look up user-defined types, and never closes them.
const TYPE_LOOKUPS: &str = "SELECT string_agg('DEALLOCATE ' || name, '; ') FROM pg_prepared_statements \
     WHERE prepare_time >= now() AND name ~ '^s[0-9]+$'";

pub(super) struct Connection {
    session: Session,
    begin: String,
    /// The column types at the last read.
    types: Vec<Type>,
    state: State,
}

/// Valid while the column types stay the same.
#[derive(Default)]
struct State {
    /// The keys of recent positions, by their text.
    keys: BTreeMap<Vec<String>, Key>,
    watermark: Watermark,
    /// The digest of the tables' files at the last read.
    files: u64,
    /// The last read left rows unread. The search for late rows, `audit`, pauses until the source has caught up.
    has_backlog: bool,
}

pub(super) struct Polled {
    pub(super) rows: Vec<Row>,
    pub(super) position: PostgresPosition,
    pub(super) may_have_more_rows: bool,
}

/// Facts that hold for one transaction.
pub(super) struct Scope<'a> {
    pub(super) session: &'a Session,
    pub(super) query: &'a Query,
    pub(super) options: Options,
    pub(super) tables: Tables,
    pub(super) columns: Vec<Column>,
    /// The number of the query's columns. In a batch, the flag for a repeated position and the row's hash follow them.
    pub(super) width: usize,
}

impl Connection {
    pub(super) async fn open(database: &Database) -> Result<Self, Failure> {
        let session = Session::connect(database, "ratified-source").await?;
        // The watermark needs a new snapshot for each statement.
        let mut begin = format!(
            "BEGIN ISOLATION LEVEL READ COMMITTED READ ONLY; SET LOCAL statement_timeout = {}; {}",
            session.timeout_ms(),
            detect_dead_client("SET LOCAL")
        );
        for (name, value) in &database.query_settings {
            begin += &format!("; SET LOCAL {name} = {}", literal(value));
        }
        Ok(Self { session, begin, types: Vec::new(), state: State::default() })
    }

    /// A `limit` of zero is a seek, which only validates the position.
    pub(super) async fn poll(
        &mut self,
        query: &Query,
        options: Options,
        mut position: PostgresPosition,
        limit: usize,
    ) -> Result<Polled, ReadError> {
        let columns = self.begin(query).await?;
        let tables = Tables::of(&self.session, query).await?;
        let scope = Scope { session: &self.session, query, options, tables, columns, width: self.types.len() };
        let state = &mut self.state;
        let is_seek = limit == 0;
        if is_seek {
            // A seek may move back, to rows below the watermark that must be read again.
            state.watermark.is_drained = false;
        }
        let after = state.validate(&scope, &mut position).await?;
        let bound = if is_seek { ReadLimit::NoRows } else { state.watermark.bound(&scope, &after).await? };
        let mut rows = match &bound {
            ReadLimit::Unlimited => scope.batch(&after, &Key::new(), limit).await?,
            ReadLimit::Until(until) => scope.batch(&after, until, limit).await?,
            ReadLimit::Waiting | ReadLimit::NoRows => Vec::new(), // `Waiting`: earlier rows may still appear.
        };
        let has_backlog = rows.len() > limit || (is_seek && state.has_backlog);
        let is_catching_up = state.has_backlog && has_backlog;
        if !is_catching_up {
            let window_start = state.key(&scope, &position.window.start.values).await?;
            scope.audit(&position, &window_start, &after).await?;
        }
        state.has_backlog = has_backlog;
        if matches!(bound, ReadLimit::Until(_)) {
            state.watermark.is_drained = !has_backlog; // Whether all rows up to the watermark are read.
        }
        rows.truncate(limit);
        if let Some(last) = rows.last() {
            let key = scope.key_of(last)?;
            let values = key::format(scope.session, query, &key).await?;
            state.keys.insert(values.clone(), key);
            position.advance(values, last.try_get(scope.width + 1)?, rows.len());
            scope.bind_with_new_row(&mut position);
        }
        scope.end().await?;
        Ok(Polled { rows, position, may_have_more_rows: matches!(bound, ReadLimit::Waiting | ReadLimit::Until(_)) })
    }

    /// Starts a transaction that reads no records. The caller must [end](Scope::end) it.
    pub(super) async fn inspect<'a>(&'a mut self, query: &'a Query, options: Options) -> Result<Scope<'a>, ReadError> {
        let columns = self.begin(query).await?;
        let tables = Tables::of(&self.session, query).await?;
        Ok(Scope { session: &self.session, query, options, tables, columns, width: self.types.len() })
    }

    /// Starts the transaction and finds the position columns. This also loads unknown types into the driver, which
    /// cannot look them up while a large result is arriving.
    async fn begin(&mut self, query: &Query) -> Result<Vec<Column>, ReadError> {
        let session = &self.session;
        let describe = query.describe();
        let (begun, row) = join(session.run(DOING, &self.begin), session.query_typed_one(DOING, &describe, &[])).await;
        let row = begun.and(row)?;
        let columns = query.columns.iter().map(|name| Column::find(&row, name)).collect::<Result<Vec<_>, _>>()?;
        for schema in columns.iter().map(|column| column.kind.schema()).filter(|schema| *schema != "pg_catalog") {
            // An extension's comparison operators are in its type's schema.
            let path = format!(
                "concat_ws(', ', nullif(current_setting('search_path'), ''), {})",
                literal(&identifier(schema))
            );
            session.run(DOING, &format!("SELECT set_config('search_path', {path}, true)")).await?;
        }
        let types: Vec<_> = row.columns().iter().map(|column| column.type_().clone()).collect();
        if types != self.types {
            if let Some(deallocate) = session.first_value(DOING, TYPE_LOOKUPS).await? {
                session.run(DOING, &deallocate).await?;
            }
            let kinds: Vec<_> = columns.iter().map(|column| column.kind.to_string()).collect();
            let doing = format!("order the source query by {} of type {}", query.names(), kinds.join(", "));
            let no_rows = query.batch(&Key::new(), &Key::new(), 0).text;
            session.query_typed(&doing, &no_rows, &[]).await?;
            self.types = types;
            self.state = State::default();
        }
        Ok(columns)
    }
}

impl State {
    /// Checks that the position belongs to this query and these tables, and returns its key.
    async fn validate(&mut self, scope: &Scope<'_>, position: &mut PostgresPosition) -> Result<Key, ReadError> {
        scope.check_query(position)?;
        scope.check_settings(position).await?;
        let key = self.key(scope, &position.values()).await?;
        let files = scope.tables.files;
        if self.files != files {
            self.files = files;
            self.watermark = Watermark::default();
            self.has_backlog = false;
        }
        if !scope.has_origin(position) {
            scope.bind(position);
        } else if position.origin.files != files {
            scope.check_new_files(position, &key).await?; // Fails if a table was truncated or replaced.
        }
        if !position.has_window() {
            position.restart_window(); // The position is of an older release, or was edited.
        }
        Ok(key)
    }

    async fn key(&mut self, scope: &Scope<'_>, values: &[String]) -> Result<Key, ReadError> {
        if self.keys.len() > MAX_CACHED_KEYS {
            self.keys.retain(|cached, _| cached == values);
        }
        if let Some(key) = self.keys.get(values) {
            return Ok(key.clone());
        }
        let key = key::parse(scope.session, &scope.columns, values).await?;
        self.keys.insert(values.to_vec(), key.clone());
        Ok(key)
    }
}

impl Scope<'_> {
    pub(super) async fn end(self) -> Result<(), Failure> {
        self.session.run(DOING, "COMMIT").await
    }

    pub(super) async fn rows(&self, doing: &str, sql: &Sql<'_>) -> Result<Vec<Row>, Failure> {
        self.session.query_typed(doing, &sql.text, &sql.values).await
    }

    pub(super) async fn row(&self, doing: &str, sql: &Sql<'_>) -> Result<Row, Failure> {
        self.session.query_typed_one(doing, &sql.text, &sql.values).await
    }

    /// Fetches one row more than `limit`, to see whether it repeats the last position.
    async fn batch(&self, after: &Key, until: &Key, limit: usize) -> Result<Vec<Row>, ReadError> {
        let rows = self.rows(DOING, &self.query.batch(after, until, limit.saturating_add(1))).await?;
        for row in &rows {
            let key = self.key_of(row)?;
            if row.try_get(self.width)? {
                return Err(self.repeated_position(&key::format(self.session, self.query, &key).await?));
            }
        }
        Ok(rows)
    }

    fn key_of(&self, row: &Row) -> Result<Key, ReadError> {
        let value =
            |column: &Column| row.try_get::<_, Option<Value>>(column.index)?.ok_or_else(|| self.null_position());
        self.columns.iter().map(value).collect()
    }
}
