//! Saves a MariaDB database as SQL. Debian's core packages have no dump program.

use ratified_servers::MariaDb;

pub(crate) const DATABASE: &str = "compat";

pub(crate) fn start() -> MariaDb {
    let server = MariaDb::start();
    server.try_sql(&format!("CREATE DATABASE {DATABASE}")).unwrap();
    server
}

pub(crate) fn sql(server: &MariaDb, statements: &str) -> String {
    server.try_sql(&format!("USE {DATABASE}; {statements}")).unwrap()
}

pub(crate) fn create_output_table(server: &MariaDb) {
    sql(server, "CREATE TABLE output (id serial PRIMARY KEY, job text NOT NULL, line text NOT NULL)");
}

pub(crate) fn create_letter_table(server: &MariaDb, name: &str) {
    let columns = "id serial PRIMARY KEY, `position` longtext, content longtext, reason longtext";
    sql(server, &format!("CREATE TABLE {name} ({columns})"));
}

/// Returns one statement per line. The values are hexadecimal, so that none needs escaping.
pub(crate) fn dump(server: &MariaDb) -> String {
    let mut statements = Vec::new();
    for table in sql(server, "SHOW TABLES").lines() {
        let definition = sql(server, &format!("SHOW CREATE TABLE {table}"));
        statements.push(definition.split_once('|').unwrap().1.replace("\\n", ""));
        let columns = sql(server, &format!("SHOW COLUMNS FROM {table}"));
        let names = columns.lines().map(|column| column.split_once('|').unwrap().0);
        let values: Vec<_> = names.map(literal_of).collect();
        let rows = sql(server, &format!("SELECT CONCAT_WS(', ', {}) FROM {table}", values.join(", ")));
        statements.extend(rows.lines().map(|row| format!("INSERT INTO {table} VALUES ({row})")));
    }
    statements.join("\n")
}

/// An expression that returns the column's value as SQL.
fn literal_of(column: &str) -> String {
    format!("IFNULL(CONCAT('UNHEX(''', HEX(CAST(`{column}` AS BINARY)), ''')'), 'NULL')")
}

pub(crate) fn load(server: &MariaDb, dump: &str) {
    // The client gets its statements in one argument, which Linux limits to 128 KiB.
    const MAX_BYTES: usize = 100_000;
    let mut statements = String::new();
    for statement in dump.lines() {
        if statements.len() + statement.len() > MAX_BYTES {
            sql(server, &statements);
            statements.clear();
        }
        statements.push_str(statement);
        statements.push(';');
    }
    sql(server, &statements);
}
