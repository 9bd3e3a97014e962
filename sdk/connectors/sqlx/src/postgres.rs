//! PostgreSQL's statements and error codes.
//!
//! The handler's transaction reads no row of a control table. At SERIALIZABLE, a read takes a predicate lock on a page
//! or table, and unrelated jobs would abort each other. So the checks commit first, in the same request.

use ratified_postgres_connect::{COCKROACH_DB, SetupError, is_gateway_error};
use ratified_runtime::spi::sql_tables::staged_queries;

use crate::{
    ServerError,
    dialect::Postgres,
    sharing,
    statements::{Expected, Isolation, Kind, MARKERS, Scope, Statements, qualified, text, to_base64},
};

const NO_COMMIT: &str = "a handler of SqlSink must not commit";
const DURABLY: &str = "SELECT FROM (SELECT set_config('synchronous_commit', 'on', true) \
    WHERE current_setting('synchronous_commit') = 'off') AS changed";

/// A COMMIT evaluates the cursor, which fails, and so becomes a rollback.
fn guard_cursor() -> String {
    format!(
        "DECLARE ratified_guard CURSOR WITH HOLD FOR SELECT current_setting('{NO_COMMIT}' || left(random()::text, 0))"
    )
}

/// The timeouts free a dead host's locks. An eviction finds the session by its advisory lock and its lock on markers.
fn protections(Scope { markers, lock, idle_timeout, .. }: &Scope) -> String {
    format!(
        "SET LOCAL idle_in_transaction_session_timeout = {timeout}; SET LOCAL tcp_user_timeout = {timeout}; SET LOCAL \
         tcp_keepalives_idle = 20; SET LOCAL tcp_keepalives_interval = 10; {DURABLY}; SELECT FROM \
         pg_advisory_xact_lock_shared({lock}); SELECT FROM {markers} WHERE false; {guard}",
        guard = guard_cursor(),
        timeout = i32::try_from(idle_timeout.as_millis()).unwrap_or(i32::MAX)
    )
}

/// Commits the checks, and begins the handler's transaction. That stays writable, because a chained transaction
/// inherits its mode. Any read-only default is committed by then, so a write after the handler's own ROLLBACK fails.
fn chain(scope: &Scope) -> String {
    let setting = if scope.guards_session { "SET default_transaction_read_only = on;" } else { "" };
    format!("{setting} COMMIT AND CHAIN; {}", protections(scope))
}

impl Statements for Postgres {
    /// The options leave space for a row's next version on its page, and keep a marker of about 3 kB out of TOAST. The
    /// WAL then gets only the part that differs.
    const CONTROL_TABLES: &'static str = "\
CREATE TABLE IF NOT EXISTS ratified_sqlx_markers (name text PRIMARY KEY, value bytea NOT NULL) WITH (fillfactor = 50, \
  toast_tuple_target = 4000);
CREATE TABLE IF NOT EXISTS ratified_sqlx_state (name text, part int, value bytea NOT NULL, PRIMARY KEY (name, part));
";
    const BEFORE_CREATE: &'static str = "SELECT FROM pg_advisory_xact_lock(hashtext('ratified_sqlx_markers'), 0);";
    const QUOTE: char = '"';
    const FIND_CONTROL: &'static str = "SELECT nspname::text, relname::text, c.oid::text \
        FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace \
        WHERE c.oid = to_regclass('ratified_sqlx_markers') AND to_regclass('ratified_sqlx_state') IS NOT NULL";
    const ALL_CONTROL: &'static str = "SELECT nspname::text, relname::text, c.oid::text FROM pg_class c JOIN \
        pg_namespace n ON n.oid = relnamespace WHERE relname = 'ratified_sqlx_markers' AND relkind = 'r' AND \
        has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(c.oid, 'SELECT') AND EXISTS (SELECT FROM pg_class \
        WHERE relnamespace = n.oid AND relname = 'ratified_sqlx_state')";
    const SERVER_ID: &'static str =
        "SELECT current_database()::text, extract(epoch FROM pg_postmaster_start_time())::text";
    const VERSION: &'static str = "SELECT version()";
    const UNSUPPORTED: &'static [(&'static str, &'static str)] = &[("CockroachDB", COCKROACH_DB)];
    const REQUIRE_PRIMARY: &'static str = "SELECT FROM generate_series(1, 1 / (NOT pg_is_in_recovery())::int)";
    const ROLE: &'static str =
        "SELECT format('SET SESSION AUTHORIZATION %I; SET role = %L', session_user, current_setting('role'))";
    /// At REPEATABLE READ, locking a changed row fails, and the job retries.
    const STALE_READS: Option<&'static str> = None;
    const NOT_UNDONE_CAUSES: Option<[&'static str; 2]> = None;
    const TEXT_VALUE: &'static str = "convert_from(value, 'UTF8')";
    const BASE64_VALUE: &'static str = "encode(value, 'base64')";
    const FLUSH: &'static str = "SET CONSTRAINTS ALL IMMEDIATE; CLOSE ratified_guard";
    /// A transaction gets its id at its first write.
    const OWN_WRITES: &'static str = "SELECT clock_timestamp()::text WHERE txid_current_if_assigned() IS NOT NULL";
    /// An idle session shows its last statement.
    const POOL_WRITES: Option<&'static str> = Some(
        "SELECT 'written' FROM pg_stat_activity own JOIN pg_stat_activity other USING (usesysid, datid, \
         application_name) WHERE own.pid = pg_backend_pid() AND other.client_addr IS NOT DISTINCT FROM own.client_addr \
         AND other.state = 'idle' AND other.query_start >= own.xact_start AND other.query ~* \
         '^[[:space:]]*(insert|update|delete|merge|call|commit$)' LIMIT 1",
    );
    const RECORDS_ESCAPES: bool = false;
    const BEGIN_IF_SETS_GUARD: bool = true;
    const AFTER_ROLLBACK: &'static str = "";

    fn survey() -> Option<String> {
        Some(format!("SELECT '', '' FROM pg_constraint WHERE condeferrable LIMIT 1; {}", sharing::find_settings()))
    }

    /// A pooler would pass `chain`'s read-only default on to other clients. Only without a pooler do the driver's
    /// startup parameters reach the server.
    fn session(login_setting: Option<&str>) -> String {
        let name = text::<Self>(login_setting.unwrap_or_default());
        format!("SELECT name FROM pg_settings WHERE name = {name} AND source = 'client'")
    }

    fn probe(suspects_conflict: bool) -> &'static str {
        if suspects_conflict { "SELECT FROM pg_backend_pid();" } else { "" }
    }

    fn commit_guard() -> String {
        guard_cursor() + ";"
    }

    fn long_text(value: &str) -> (Vec<String>, String) {
        (Vec::new(), text::<Self>(value))
    }

    /// A marker is plain text, which is shorter than Base64 and needs no decoding.
    fn bytes(value: &[u8]) -> String {
        let is_plain = |text: &&str| text.bytes().all(|byte| byte.is_ascii_graphic() && !matches!(byte, b'\'' | b'\\'));
        match str::from_utf8(value).ok().filter(is_plain) {
            Some(text) => format!("'{text}'::bytea"),
            None => format!("decode('{}', 'base64')", to_base64(value)),
        }
    }

    fn text_of(bytes: &str) -> String {
        format!("convert_from({bytes}, 'UTF8')")
    }

    fn insert_if_absent(table: &str, values: &str) -> String {
        format!("INSERT INTO {table} VALUES ({values}) ON CONFLICT DO NOTHING")
    }

    fn counted(change: &str) -> String {
        format!("WITH changed AS ({change} RETURNING 1) SELECT count(*)::text FROM changed")
    }

    fn required(change: &str) -> String {
        format!("WITH changed AS ({change} RETURNING 1) SELECT (1 / count(*))::text FROM changed")
    }

    /// The search for a conflicting key takes no predicate lock. A missing row is inserted empty, and so fails.
    fn replace_unread(table: &str, name: &str, previous: &[u8], value: &[u8]) -> Option<String> {
        let [previous, value] = [previous, value].map(Self::bytes);
        Some(format!(
            "WITH changed AS (INSERT INTO {table} AS marker VALUES ({}, '') ON CONFLICT (name) DO UPDATE SET value = \
             {value} WHERE marker.value = {previous} RETURNING octet_length(value) AS size) SELECT (1 / \
             count(*))::text FROM changed WHERE size > 0",
            text::<Self>(name)
        ))
    }

    fn upsert(table: &str, name: &str, value: &str) -> String {
        format!("INSERT INTO {table} VALUES ({name}, {value}) ON CONFLICT (name) DO UPDATE SET value = excluded.value")
    }

    fn overwrite_start(bytes: &[u8]) -> String {
        format!("overlay(value PLACING {} FROM 1)", Self::bytes(bytes))
    }

    fn find_table(name: &str) -> String {
        format!("SELECT t::text FROM to_regclass({}) AS t WHERE t IS NOT NULL", text::<Self>(name))
    }

    fn namesakes(name: &str) -> String {
        format!(
            "SELECT nspname::text, c.relname::text, c.oid::text FROM pg_class own JOIN pg_class c USING (relname) \
             JOIN pg_namespace n ON n.oid = c.relnamespace WHERE own.oid = to_regclass({}) \
             AND (c.relkind = 'v') = (own.relkind = 'v') ORDER BY c.oid <> own.oid",
            text::<Self>(name)
        )
    }

    /// The modifier of a text type is its length plus four.
    fn job_column(name: &str, length: usize) -> String {
        format!(
            "SELECT 'job' FROM pg_attribute JOIN pg_type t ON t.oid = atttypid WHERE attrelid = to_regclass({}) AND \
             attname = 'job' AND typcategory = 'S' AND attgenerated = '' AND has_column_privilege(attrelid, attnum, \
             'INSERT') AND greatest(atttypmod, typtypmod) NOT BETWEEN 0 AND {length} + 3",
            text::<Self>(name)
        )
    }

    fn unfit_letter_columns(_: &str) -> Option<String> {
        None
    }

    fn hidden_rows(name: &str) -> Option<String> {
        Some(format!(
            "SELECT 'hidden' FROM to_regclass({}) t WHERE row_security_active(t) AND (pg_relation_size(t) > 0 \
             OR EXISTS (SELECT FROM pg_partition_tree(t) WHERE pg_relation_size(relid) > 0) \
             OR EXISTS (SELECT FROM pg_inherits WHERE inhparent = t AND pg_relation_size(inhrelid) > 0))",
            text::<Self>(name)
        ))
    }

    const HAS_STABLE_IDS: bool = true;

    fn table_id(name: &str) -> String {
        format!("{}::regclass::oid::text", text::<Self>(name))
    }

    fn begin_control() -> String {
        format!("BEGIN ISOLATION LEVEL READ COMMITTED; {DURABLY}")
    }

    fn begin(scope: &Scope) -> String {
        format!("BEGIN {}", scope.isolation.map_or("", Isolation::clause))
    }

    fn guard(scope: &Scope) -> String {
        format!("SELECT 'escaped' FROM {} WHERE name = {}; {}", scope.markers, scope.escaped, chain(scope))
    }

    /// One scan finds the marker's rows, and fails the check if it also finds the `escaped` row.
    fn begin_if(scope: &Scope, expected: &Expected) -> String {
        let Expected { same_table, rows, role } = expected;
        let names: Vec<_> = rows.iter().map(|(name, _)| name.as_str()).chain([scope.escaped.as_str()]).collect();
        let check = format!(
            "SELECT 1 / (count(*) = {} AND bool_and({}) AND {same_table} AND ({}) = {})::int FROM {} WHERE name IN ({})",
            rows.len(),
            expected.is_marker_row(),
            Self::ROLE,
            text::<Self>(role),
            scope.markers,
            names.join(", ")
        );
        format!("{}; {check}; {}", Self::begin(scope), chain(scope))
    }

    fn commit(scope: &Scope, change: &str) -> String {
        let restore = if scope.guards_session { "RESET default_transaction_read_only;" } else { "" };
        format!("{change}; {restore} COMMIT")
    }

    /// Every check fails by a division by zero.
    fn is_conflict(error: &ServerError) -> bool {
        error.sqlstate == "22012"
    }

    /// The jobs of other tenants take the same advisory lock, but their guard has locked another marker table.
    fn evictions(lock: i64, schema: &str) -> String {
        format!(
            "SELECT format('SELECT FROM pg_terminate_backend(%s)', pid) FROM pg_locks WHERE locktype = 'advisory' \
             AND database = (SELECT oid FROM pg_database WHERE datname = current_database()) \
             AND objsubid = 1 AND (classid::bigint << 32 | objid::bigint) = {lock} \
             AND pid IN (SELECT pid FROM pg_locks WHERE relation = to_regclass({}))",
            text::<Self>(&qualified::<Self>(schema, MARKERS))
        )
    }

    fn other_records(client: &str) -> Option<String> {
        Some(staged_queries(&text::<Self>(client)))
    }

    fn classify(error: &ServerError) -> Kind {
        let code = error.sqlstate.as_str();
        // The message may be translated, but some drivers report no routine.
        let is_from = |routine: &str, text: &str| {
            error.routine.as_ref().map_or(error.message.contains(text), |own| own == routine)
        };
        match (code, code.get(..2).unwrap_or_default()) {
            ("34000", _) if error.message.contains("ratified_guard") => Kind::Ended,
            ("42704", _) if error.message.contains(NO_COMMIT) => Kind::CommitPrevented,
            ("42704", _) if error.message.contains(sharing::HAS_STATE) => Kind::SharedState,
            ("57014", _) if error.message.contains("PgCopyIn dropped") => Kind::CopyDropped,
            ("25P02", _) => Kind::Swallowed,
            ("25P01" | "3B001", _) => Kind::Ended,
            ("25006", _) => Kind::ReadOnly,
            (_, "28") => Kind::Login,
            // PgBouncer reports its own errors with this code too, but without a routine.
            ("08P01", _) if error.routine.is_some() || error.message.contains("bind message") => Kind::Permanent,
            _ if code == "08P01" || is_gateway_error(code, error.routine.as_deref()) => {
                SetupError::find(&error.message).map_or(Kind::Temporary, |_| Kind::Login)
            }
            // A migration has changed the columns of a prepared statement.
            ("0A000", _) if is_from("RevalidateCachedQuery", "cached plan") => Kind::Temporary,
            ("25P03" | "25P04" | "55006" | "55P03", _) | (_, "08" | "40" | "53" | "57" | "58") => Kind::Temporary,
            ("42P07", _) => Kind::TableExists,
            // A missing partition has the code of a violated CHECK.
            ("23514", _)
                if is_from("ExecFindPartition", "no partition of")
                    || is_from("ExecPartitionCheckEmitError", "partition constraint") =>
            {
                Kind::Permanent
            }
            // An exhausted sequence and a parameter of the wrong type would reject every record.
            ("2200H" | "22P03", _) => Kind::Permanent,
            ("P0001" | "P0002" | "P0003" | "54000", _) | (_, "21" | "22" | "23" | "44") => Kind::Record,
            _ => Kind::Permanent,
        }
    }

    fn required_column(error: &ServerError) -> Option<String> {
        // The statements of a function are not among the session's.
        if error.sqlstate != "23502" || error.context.is_some() {
            return None;
        }
        let in_schema = error.schema.as_deref().map_or("pg_table_is_visible(oid)".to_owned(), |schema| {
            format!("relnamespace = (SELECT oid FROM pg_namespace WHERE nspname = {})", text::<Self>(schema))
        });
        Some(format!(
            "WITH failed AS (SELECT oid, coalesce(pg_partition_root(oid)::oid, oid) AS root FROM pg_class WHERE \
             {in_schema} AND relname = {}) SELECT unnest(ARRAY[relname::text, attname::text, (SELECT count(*)::text \
             FROM pg_attribute b WHERE b.attrelid = root AND b.attnum BETWEEN 1 AND a.attnum AND NOT b.attisdropped)] \
             || ARRAY(SELECT statement FROM pg_prepared_statements WHERE statement ILIKE '%insert%')) FROM failed JOIN \
             pg_class c ON c.oid = root JOIN pg_attribute a ON attrelid = root JOIN pg_type t ON t.oid = atttypid \
             WHERE attname = {} AND NOT atthasdef AND attidentity = '' AND typdefault IS NULL AND NOT EXISTS (SELECT \
             FROM pg_trigger WHERE tgrelid = failed.oid AND tgtype & 7 = 7)",
            text::<Self>(error.table.as_ref()?),
            text::<Self>(error.column.as_ref()?)
        ))
    }
}

#[cfg(test)]
mod tests {
    use ratified_servers::gateway::POSTGRES_RESPONSES;

    use super::*;

    #[test]
    fn a_gateway_reports_an_outage_unless_the_setup_is_wrong() {
        for (provider, code, message, is_outage) in POSTGRES_RESPONSES {
            let expected = if *is_outage { Kind::Temporary } else { Kind::Login };
            assert_eq!(Postgres::classify(&ServerError::new(*code, *message)), expected, "{provider}: {message}");
        }
        let internal = ServerError { routine: Some("heap_fetch".into()), ..ServerError::new("XX000", "a bad page") };
        assert_eq!(Postgres::classify(&internal), Kind::Permanent);
    }

    #[test]
    fn only_bytes_that_need_no_escape_are_plain_text() {
        assert_eq!(Postgres::bytes(br#"{"a":"b+/="}"#), r#"'{"a":"b+/="}'::bytea"#);
        for value in [&b"a'b"[..], b"a\\b", b"a\0", b"a\n", "é".as_bytes(), b"\xff"] {
            assert_eq!(Postgres::bytes(value), format!("decode('{}', 'base64')", to_base64(value)));
        }
    }
}
