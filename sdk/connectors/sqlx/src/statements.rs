//! What differs between the databases. Most items are SQL, and "returns" then describes the result of that SQL.
//!
//! The sink sends its own statements as plain text. Several then share a round trip, and a pooler needs no support for
//! prepared statements.
#![allow(unreachable_pub, reason = "the items of a sealed trait must be public")]

use std::time::Duration;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use ratified_runtime::SinkError;
pub(crate) use ratified_runtime::spi::sql_tables::MARKERS;

use crate::ServerError;

pub(crate) const STATE: &str = "ratified_sqlx_state";
/// Precedes the client in the name of a dead-letter sink's marker.
pub(crate) const LETTERS: &str = "letters/";

/// The number of MySQL's warning about an incomplete rollback.
pub(crate) const NOT_UNDONE: &str = "1196";
/// The number of MySQL's error for a lock timeout, which leaves the transaction intact.
pub(crate) const LOCK_TIMEOUT: &str = "1205";

/// The isolation level of a handler's transaction. See [`SqlSink::isolation`](crate::SqlSink::isolation).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Isolation {
    /// Each statement sees the latest commits. This is PostgreSQL's default.
    ReadCommitted,
    /// Plain reads see the snapshot of the transaction's first read. This is MySQL's default, where it also locks gaps.
    RepeatableRead,
    /// The job retries a transaction that fails to serialize.
    Serializable,
}

impl Isolation {
    pub(crate) const fn clause(self) -> &'static str {
        match self {
            Self::ReadCommitted => "ISOLATION LEVEL READ COMMITTED",
            Self::RepeatableRead => "ISOLATION LEVEL REPEATABLE READ",
            Self::Serializable => "ISOLATION LEVEL SERIALIZABLE",
        }
    }
}

/// What a database error means for the job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Record,
    Temporary,
    /// A failover, or a write after the handler has ended its transaction.
    ReadOnly,
    Login,
    /// An earlier statement of the transaction has failed.
    Swallowed,
    /// The transaction that the sink began is gone.
    Ended,
    /// The savepoint of the handler's `begin` is gone. InnoDB rolls back the whole transaction of a deadlock's victim.
    SavepointLost,
    /// A statement has more parameters than the protocol allows.
    TooManyParameters,
    /// The transaction exceeds a limit of the server.
    TooLarge,
    /// A temporary table may be left from an earlier call in the transaction.
    TableExists,
    /// The records of the transaction have [shared state](crate::sharing).
    SharedState,
    /// The handler's COMMIT was turned into a rollback.
    CommitPrevented,
    /// The handler has dropped a COPY, and this is the response to that.
    CopyDropped,
    /// The connection is useless.
    Misuse,
    Permanent,
}

/// The columns of all rows of some statements, in order.
#[derive(Debug)]
pub(crate) struct Reply(pub(crate) Vec<String>);

impl Reply {
    pub(crate) fn has(&self, value: &str) -> bool {
        self.0.iter().any(|found| found == value)
    }

    pub(crate) fn rows<const COLUMNS: usize>(&self) -> Vec<[String; COLUMNS]> {
        self.0.as_chunks().0.to_vec()
    }
}

/// The facts about one transaction that its statements need.
#[derive(Debug, Clone)]
pub struct Scope {
    /// That of the control tables.
    pub schema: String,
    /// The qualified name of the marker table.
    pub markers: String,
    /// The literal name of the marker row which shows that a handler has committed without its position.
    pub escaped: String,
    /// Identifies the transactions of one client and sink.
    pub lock: i64,
    /// See [`Statements::session`].
    pub guards_session: bool,
    pub idle_timeout: Duration,
    pub isolation: Option<Isolation>,
}

/// What a process knows from its last commit. See [`Statements::begin_if`].
#[derive(Debug)]
pub struct Expected {
    /// A condition that holds unless the table was recreated.
    pub same_table: String,
    /// The names of the marker's rows and their values, as expressions. A row without a value may have any.
    pub rows: Vec<(String, Option<String>)>,
    /// The result of [`Statements::ROLE`].
    pub role: String,
}

impl Expected {
    /// A condition that holds for the marker's rows, if they are unchanged.
    pub(crate) fn is_marker_row(&self) -> String {
        let condition = |(name, value): &(String, Option<String>)| match value {
            Some(value) => format!("name = {name} AND value = {value}"),
            None => format!("name = {name}"),
        };
        self.rows.iter().map(condition).collect::<Vec<_>>().join(" OR ")
    }
}

pub trait Statements: 'static {
    const CONTROL_TABLES: &'static str;
    /// Serializes the creation of the control tables.
    const BEFORE_CREATE: &'static str;
    const QUOTE: char;
    /// Returns the schema, name and id of the connection's default marker table, if both control tables exist.
    const FIND_CONTROL: &'static str;
    /// Returns the same for the marker tables of all schemas.
    const ALL_CONTROL: &'static str;
    /// Returns values that identify the server and the database.
    const SERVER_ID: &'static str;
    /// Returns the statement that restores the session's present role.
    const ROLE: &'static str;
    /// Returns a row if, by default, a read after a lock can be older than that lock.
    const STALE_READS: Option<&'static str>;
    /// After [`NOT_UNDONE`]: a query that returns a row if the session has created temporary tables, and one for the
    /// permanent tables that may be the cause instead.
    const NOT_UNDONE_CAUSES: Option<[&'static str; 2]>;
    /// The column `value` of a control table as text, and as Base64.
    const TEXT_VALUE: &'static str;
    const BASE64_VALUE: &'static str;
    /// Whether [`guard`](Self::guard) itself leaves the `escaped` row behind if the handler commits.
    const RECORDS_ESCAPES: bool;

    /// Follows a rollback, and returns the value [`NOT_UNDONE`] if the transaction has written a table without
    /// transactions.
    const AFTER_ROLLBACK: &'static str;

    /// Makes a COMMIT fail until `FLUSH`, if the server can. It is empty, or ends with a semicolon.
    fn commit_guard() -> String {
        String::new()
    }

    /// Precedes a rollback, to find a conflict whose error the handler has not kept. It returns [`LOCK_TIMEOUT`], or
    /// fails in an aborted transaction if a conflict is suspected. It is empty, or ends with a semicolon.
    fn probe(suspects_conflict: bool) -> &'static str;

    /// Returns a row if a session setting must, and can, keep statements outside the transaction from committing.
    fn session(login_setting: Option<&str>) -> String;
    /// The requests that prepare a text of any size, and an expression for it.
    fn long_text(value: &str) -> (Vec<String>, String);
    /// An expression for any bytes.
    fn bytes(value: &[u8]) -> String;
    fn text_of(bytes: &str) -> String;
    fn insert_if_absent(table: &str, values: &str) -> String;
    /// Runs `change`, and returns the number of affected rows.
    fn counted(change: &str) -> String;
    /// Runs `change`, and fails unless it affects one row.
    fn required(change: &str) -> String;
    /// Replaces a row's value, and fails like `required` unless it was `previous`. `None` if an UPDATE does that
    /// without making the transaction depend on other rows.
    fn replace_unread(table: &str, name: &str, previous: &[u8], value: &[u8]) -> Option<String>;
    /// Sets the value of a row, whether it exists or not. Both are expressions.
    fn upsert(table: &str, name: &str, value: &str) -> String;
    /// An expression for the column `value` with these bytes at its start.
    fn overwrite_start(bytes: &[u8]) -> String;

    /// Returns the table's quoted name, and then its storage engine if that has no transactions.
    fn find_table(name: &str) -> String;
    /// Returns the schema, name and id of the table, and then those of the tables with its name in other schemas.
    /// A view is no namesake of a table, because it may stand for that table during a migration.
    fn namesakes(name: &str) -> String;
    /// Returns a row if the table has a column `job` that takes a text of this length.
    fn job_column(name: &str, length: usize) -> String;
    /// Returns the columns of a dead-letter table that would cut or change a letter.
    fn unfit_letter_columns(name: &str) -> Option<String>;
    /// Returns a row if the table may have rows that this role cannot see.
    fn hidden_rows(name: &str) -> Option<String>;
    /// An expression for a table's id as text. The id changes when the table is recreated.
    fn table_id(name: &str) -> String;
    /// Whether that id survives a migration. Otherwise a new id only counts if the table is empty.
    const HAS_STABLE_IDS: bool;

    /// A query for the server's product and version.
    const VERSION: &'static str;
    /// Words in that result which show an imitation of this database, each with the error.
    const UNSUPPORTED: &'static [(&'static str, &'static str)];
    /// A statement without a result that fails with a [conflict](Self::is_conflict) on a standby.
    const REQUIRE_PRIMARY: &'static str;

    /// Begins a durable transaction for the control tables.
    fn begin_control() -> String;
    /// Begins the handler's transaction.
    fn begin(scope: &Scope) -> String;
    /// Returns the value `escaped` if that row exists, or `locked` if another transaction is in the way.
    fn guard(scope: &Scope) -> String;
    /// Like `begin`, but fails unless everything is as expected.
    fn begin_if(scope: &Scope, expected: &Expected) -> String;
    /// Whether `begin_if` also checks the role, and includes what `guard` does.
    const BEGIN_IF_SETS_GUARD: bool;
    /// Runs deferred checks, still under the handler's role. It may return [`NOT_UNDONE`].
    const FLUSH: &'static str;
    /// Returns the rows of a [survey](crate::survey): settings with their values, and an empty name if the database has
    /// a constraint that `FLUSH` would check. `None` if a flush has a result to read in any case.
    fn survey() -> Option<String>;
    /// Returns other values after a call of the handler than before it, if the transaction has written rows.
    const OWN_WRITES: &'static str;
    /// Returns a row if another session of this program has just written.
    const POOL_WRITES: Option<&'static str>;
    /// Runs a [required](Self::required) change, commits and restores the session.
    fn commit(scope: &Scope, change: &str) -> String;
    /// Whether `commit` has failed because of that row count.
    fn is_conflict(error: &ServerError) -> bool;

    /// Returns the statements that end the sessions which hold this lock.
    fn evictions(lock: i64, schema: &str) -> String;
    /// Returns the queries for the keys and values of the records that another kind of sink has for a client.
    fn other_records(client: &str) -> Option<String>;

    fn classify(error: &ServerError) -> Kind;
    /// If the error may be about a column that the handler omits: a query for the fields of `inserts::Required`,
    /// followed by the session's statements.
    fn required_column(error: &ServerError) -> Option<String>;
}

pub(crate) fn qualified<DB: Statements>(schema: &str, table: &str) -> String {
    let quote = DB::QUOTE;
    [schema, table].map(|name| format!("{quote}{}{quote}", name.replace(quote, &format!("{quote}{quote}")))).join(".")
}

pub(crate) fn to_base64(value: &[u8]) -> String {
    STANDARD.encode(value)
}

/// An expression for any text, whatever the server's rules for escapes.
pub(crate) fn text<DB: Statements>(value: &str) -> String {
    let is_plain = value.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._:@~-/".contains(&byte));
    if is_plain { format!("'{value}'") } else { DB::text_of(&DB::bytes(value.as_bytes())) }
}

/// Both servers break their Base64 into lines.
pub(crate) fn from_base64(text: &str) -> Result<Vec<u8>, SinkError> {
    STANDARD.decode(text.replace('\n', "")).map_err(SinkError::unusable)
}

/// Splits the sink's own SQL, which has no backslash escapes. Each query stands alone, and adjacent other statements
/// stay together.
pub(crate) fn split(sql: &str) -> Vec<(String, bool)> {
    let mut quote = None;
    let is_end = |next: char| {
        match quote {
            Some(open) if open == next => quote = None,
            None if "'\"`".contains(next) => quote = Some(next),
            _ => {}
        }
        next == ';' && quote.is_none()
    };
    let mut requests: Vec<(String, bool)> = Vec::new();
    for statement in sql.split(is_end).map(str::trim).filter(|statement| !statement.is_empty()) {
        let is_query = ["SELECT", "SHOW", "WITH"].iter().any(|word| statement.starts_with(word))
            && !statement.starts_with("SELECT FROM");
        match requests.last_mut() {
            Some((earlier, false)) if !is_query => *earlier += &format!("; {statement}"),
            _ => requests.push((statement.to_owned(), is_query)),
        }
    }
    requests
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_queries_and_unquoted_semicolons_split_a_request() {
        let requests = super::split(r#"BEGIN; SELECT FROM f(); SELECT 'a;''b' FROM "x;'y"; DO 0;COMMIT;"#);
        let expected =
            [("BEGIN; SELECT FROM f()", false), (r#"SELECT 'a;''b' FROM "x;'y""#, true), ("DO 0; COMMIT", false)];
        assert_eq!(requests, expected.map(|(sql, is_query)| (sql.to_owned(), is_query)));
    }
}
