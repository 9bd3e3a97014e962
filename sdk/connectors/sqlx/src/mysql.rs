//! The statements of MySQL and MariaDB. Only MariaDB runs the text in `/*M! */`, and only MySQL that in `/*!50700 */`
//! or a later version's comment. The trait `Statements` documents each item. The marker row `escaped` shows that a
//! handler has committed without its position.

mod errors;

use crate::{
    ServerError,
    dialect::MySql,
    identity::Name,
    statements::{Expected, Kind, Scope, Statements, text, to_base64},
};

const TEXT_PART_BYTES: usize = 1 << 20;
const TIDB: &str = "the server is TiDB, which cannot name the session that holds a lock, so an earlier writer cannot \
    be ended; use MySQL or MariaDB";
const VITESS: &str = "the server is Vitess, whose transactions and locks do not span shards, so the position may not \
    commit with the rows; use MySQL or MariaDB";
const SUBQUERY_HAS_SEVERAL_ROWS: u16 = 1242;

fn quoted(name: &str) -> String {
    format!("CONCAT('`', REPLACE({name}, '`', '``'), '`')")
}

/// A condition for a view of `information_schema`.
fn is_table(name: &str) -> String {
    let Name { schema, table } = Name::parse(name, MySql::QUOTE);
    let schema = schema.map_or_else(|| "DATABASE()".to_owned(), |schema| text::<MySql>(&schema));
    format!("TABLE_SCHEMA = {schema} AND TABLE_NAME = {}", text::<MySql>(&table))
}

/// Fails with `SUBQUERY_HAS_SEVERAL_ROWS`, which `is_conflict` recognizes, unless the condition holds.
fn fail_unless(condition: &str) -> String {
    format!("SELECT (SELECT 'checked' UNION ALL SELECT 'failed' FROM DUAL WHERE NOT ({condition}))")
}

/// Lock names are shared by all databases of a server.
fn lock_name(lock: i64, schema: &str) -> String {
    format!("CONCAT('ratified.{lock}.', CRC32({}))", text::<MySql>(schema))
}

impl Statements for MySql {
    const CONTROL_TABLES: &'static str = "\
CREATE TABLE IF NOT EXISTS ratified_sqlx_markers (name VARBINARY(700) PRIMARY KEY, value MEDIUMBLOB NOT NULL) ENGINE = \
  InnoDB;
CREATE TABLE IF NOT EXISTS ratified_sqlx_state (name VARBINARY(700), part INT, value MEDIUMBLOB NOT NULL, PRIMARY KEY \
  (name, part)) ENGINE = InnoDB;
";
    const BEFORE_CREATE: &'static str = "";
    const QUOTE: char = '`';
    const FIND_CONTROL: &'static str = "SELECT DATABASE(), 'ratified_sqlx_markers', '' FROM DUAL WHERE 2 = \
        (SELECT COUNT(*) FROM information_schema.TABLES WHERE TABLE_SCHEMA = DATABASE() \
         AND TABLE_NAME IN ('ratified_sqlx_markers', 'ratified_sqlx_state'))";
    const ALL_CONTROL: &'static str = "SELECT MIN(TABLE_SCHEMA), 'ratified_sqlx_markers', '' FROM \
        information_schema.TABLES WHERE TABLE_NAME IN ('ratified_sqlx_markers', 'ratified_sqlx_state') GROUP BY \
        HEX(TABLE_SCHEMA) HAVING COUNT(*) = 2";
    const SERVER_ID: &'static str = "SELECT CONCAT_WS(' ', @@hostname, @@port, @@datadir /*!50700 , @@server_uuid */)";
    const VERSION: &'static str = "SELECT @@version, @@version_comment";
    const UNSUPPORTED: &'static [(&'static str, &'static str)] =
        &[("TiDB", TIDB), ("Vitess", VITESS), ("PlanetScale", VITESS)];
    /// A replica of Aurora sets only the second variable. Since MariaDB 12, the first is a word.
    const REQUIRE_PRIMARY: &'static str = "SELECT 1 FROM DUAL WHERE 0 = (SELECT 1 UNION ALL SELECT 2 FROM DUAL \
        WHERE CONCAT(@@read_only) NOT IN ('0', 'OFF') OR CONCAT(@@innodb_read_only) NOT IN ('0', 'OFF'))";
    const ROLE: &'static str = "SELECT CONCAT('SET ROLE ', COALESCE(/*!80000 CURRENT_ROLE(), */ \
        /*M! CONCAT('`', REPLACE(CURRENT_ROLE(), '`', '``'), '`'), */ 'NONE'))";
    const STALE_READS: Option<&'static str> = Some(
        "SHOW SESSION VARIABLES WHERE Variable_name IN ('transaction_isolation', 'tx_isolation') AND Value = \
         'REPEATABLE-READ'",
    );
    /// MariaDB warns of any temporary table, and MySQL of one without transactions. MariaDB opens each table that it
    /// lists, and only its update times are current.
    const NOT_UNDONE_CAUSES: Option<[&'static str; 2]> = Some([
        "SHOW SESSION STATUS WHERE Variable_name IN ('Com_create_temporary_table' /*!50700 , 'Com_create_table' */) \
         AND Value <> '0'",
        "SELECT TABLE_NAME FROM information_schema.TABLES WHERE TABLE_TYPE = 'BASE TABLE' AND TABLE_SCHEMA NOT IN \
         ('mysql', 'performance_schema', 'sys') AND ENGINE NOT IN ('InnoDB', 'ROCKSDB') /*M! AND TABLE_SCHEMA = \
         DATABASE() AND (ENGINE <> 'MyISAM' OR UPDATE_TIME > NOW() - INTERVAL 5 MINUTE) */ LIMIT 10",
    ]);
    const TEXT_VALUE: &'static str = "value";
    const BASE64_VALUE: &'static str = "TO_BASE64(value)";
    const FLUSH: &'static str = "SAVEPOINT ratified_probe; ROLLBACK TO SAVEPOINT ratified_probe; SHOW WARNINGS";
    const OWN_WRITES: &'static str = "SHOW SESSION STATUS WHERE Variable_name IN ('Com_insert', 'Com_insert_select', \
        'Com_update', 'Com_update_multi', 'Com_delete', 'Com_delete_multi', 'Com_replace', 'Com_replace_select')";
    const POOL_WRITES: Option<&'static str> = None;
    const RECORDS_ESCAPES: bool = true;
    const BEGIN_IF_SETS_GUARD: bool = false;
    const AFTER_ROLLBACK: &'static str = "; SHOW WARNINGS";

    fn survey() -> Option<String> {
        None
    }

    fn probe(_: bool) -> &'static str {
        "SHOW ERRORS;"
    }

    fn session(_: Option<&str>) -> String {
        "SELECT 'on' FROM DUAL WHERE @@autocommit".to_owned()
    }

    /// In Base64, a text that fits `max_allowed_packet` could exceed it.
    fn long_text(value: &str) -> (Vec<String>, String) {
        if value.len() <= TEXT_PART_BYTES {
            return (Vec::new(), text::<Self>(value));
        }
        let append = |part| format!("SET @ratified_text = CONCAT(@ratified_text, {})", Self::bytes(part));
        let mut requests = vec!["SET @ratified_text = _binary ''".to_owned()];
        requests.extend(value.as_bytes().chunks(TEXT_PART_BYTES).map(append));
        // A larger text would become NULL without an error.
        requests.push(fail_unless("@ratified_text IS NOT NULL"));
        (requests, "@ratified_text".to_owned())
    }

    fn bytes(value: &[u8]) -> String {
        format!("FROM_BASE64('{}')", to_base64(value))
    }

    fn text_of(bytes: &str) -> String {
        bytes.to_owned()
    }

    fn insert_if_absent(table: &str, values: &str) -> String {
        format!("INSERT IGNORE INTO {table} VALUES ({values})")
    }

    fn counted(change: &str) -> String {
        format!("{change}; SELECT CAST(ROW_COUNT() AS CHAR)")
    }

    fn required(change: &str) -> String {
        format!("{change}; {}", fail_unless("ROW_COUNT() = 1"))
    }

    fn replace_unread(_: &str, _: &str, _: &[u8], _: &[u8]) -> Option<String> {
        None
    }

    fn upsert(table: &str, name: &str, value: &str) -> String {
        format!("INSERT INTO {table} VALUES ({name}, {value}) ON DUPLICATE KEY UPDATE value = {value}")
    }

    fn overwrite_start(bytes: &[u8]) -> String {
        format!("CONCAT({}, SUBSTRING(value, {}))", Self::bytes(bytes), bytes.len() + 1)
    }

    fn find_table(name: &str) -> String {
        let from = format!("FROM information_schema.TABLES WHERE {}", is_table(name));
        format!(
            "SELECT CONCAT({}, '.', {}) {from}; SELECT ENGINE {from} AND ENGINE <> 'InnoDB'",
            quoted("TABLE_SCHEMA"),
            quoted("TABLE_NAME")
        )
    }

    fn namesakes(name: &str) -> String {
        let tables = "SELECT TABLE_SCHEMA, TABLE_NAME, '' FROM information_schema.TABLES WHERE";
        let own = format!("{tables} {}", is_table(name));
        format!(
            "{own}; {tables} TABLE_NAME = {} AND EXISTS ({own}) \
             AND (TABLE_TYPE = 'VIEW') = EXISTS ({own} AND TABLE_TYPE = 'VIEW')",
            text::<Self>(&Name::parse(name, Self::QUOTE).table)
        )
    }

    fn job_column(name: &str, length: usize) -> String {
        format!(
            "SELECT 'job' FROM information_schema.COLUMNS WHERE {} AND COLUMN_NAME = 'job' AND DATA_TYPE NOT IN \
             ('enum', 'set') AND CHARACTER_MAXIMUM_LENGTH >= {length} AND COALESCE(GENERATION_EXPRESSION, '') = ''",
            is_table(name)
        )
    }

    /// `text` holds only 64 kB.
    fn unfit_letter_columns(name: &str) -> Option<String> {
        Some(format!(
            "SELECT COLUMN_NAME FROM information_schema.COLUMNS WHERE {} AND COLUMN_NAME IN ('position', 'content', \
             'reason') AND (CHARACTER_SET_NAME <> 'utf8mb4' OR COLUMN_NAME <> 'position' AND CHARACTER_OCTET_LENGTH < \
             16000000)",
            is_table(name)
        ))
    }

    fn hidden_rows(_: &str) -> Option<String> {
        None
    }

    /// ALTER TABLE and OPTIMIZE TABLE change every id that a table has.
    const HAS_STABLE_IDS: bool = false;

    /// TRUNCATE keeps this time, and a view may have none.
    fn table_id(name: &str) -> String {
        format!(
            "CONCAT(COALESCE((SELECT MAX(UNIX_TIMESTAMP(CREATE_TIME)) FROM information_schema.TABLES WHERE {}), 0))",
            is_table(name)
        )
    }

    fn begin_control() -> String {
        "START TRANSACTION".to_owned()
    }

    /// A deadlock rolls the transaction back. Without autocommit, later statements then start one that is never
    /// committed.
    fn begin(scope: &Scope) -> String {
        let level = scope.isolation.map(|level| format!("SET TRANSACTION {};", level.clause())).unwrap_or_default();
        format!("SET autocommit = 0; {level} START TRANSACTION")
    }

    /// Nothing prevents a COMMIT, or the implicit one of DDL. But either also commits the `escaped` row, which only the
    /// sink's own commit deletes first. The timeout frees the locks of a dead host.
    fn guard(Scope { schema, markers, escaped, lock, idle_timeout, .. }: &Scope) -> String {
        let name = lock_name(*lock, schema);
        format!(
            "SET @ratified_timeout = @@SESSION.wait_timeout, SESSION wait_timeout = {}; \
             SELECT IF(GET_LOCK({name}, 5), 'free', 'locked'); \
             INSERT IGNORE INTO {markers} SELECT {escaped}, '' FROM DUAL WHERE IS_USED_LOCK({name}) = CONNECTION_ID(); \
             SELECT 'escaped' FROM DUAL WHERE ROW_COUNT() = 0",
            idle_timeout.as_secs()
        )
    }

    /// Inside the transaction, the check would fix its snapshot before the handler has taken any lock.
    fn begin_if(scope: &Scope, expected: &Expected) -> String {
        let condition = format!(
            "{} AND {} = (SELECT COUNT(*) FROM {} WHERE {})",
            expected.same_table,
            expected.rows.len(),
            scope.markers,
            expected.is_marker_row()
        );
        format!("{}; COMMIT; {}", fail_unless(&condition), Self::begin(scope))
    }

    /// `guards_session` means that the session had `autocommit` on, so it is the value to restore.
    fn commit(scope: &Scope, change: &str) -> String {
        let Scope { markers, escaped, .. } = scope;
        format!(
            "DELETE FROM {markers} WHERE name = {escaped}; {change}; COMMIT; SET autocommit = {}, SESSION wait_timeout \
             = @ratified_timeout; SET @ratified_timeout = NULL; DO RELEASE_LOCK({})",
            u8::from(scope.guards_session),
            lock_name(scope.lock, &scope.schema)
        )
    }

    fn is_conflict(error: &ServerError) -> bool {
        error.number == SUBQUERY_HAS_SEVERAL_ROWS
    }

    fn evictions(lock: i64, schema: &str) -> String {
        format!("SELECT COALESCE(CONCAT('KILL ', IS_USED_LOCK({})), 'DO 0')", lock_name(lock, schema))
    }

    fn other_records(_: &str) -> Option<String> {
        None
    }

    fn classify(error: &ServerError) -> Kind {
        errors::classify(error.number, &error.sqlstate, &error.message)
    }

    /// An omitted column has an error of its own.
    fn required_column(_: &ServerError) -> Option<String> {
        None
    }
}
