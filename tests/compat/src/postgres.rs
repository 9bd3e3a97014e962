//! Saves a PostgreSQL database as SQL, including its prepared transactions.

use std::{collections::BTreeSet, process::Command};

use ratified_servers::Postgres;

use crate::process::run;

const DATABASE_OID: &str = "(SELECT oid FROM pg_database WHERE datname = current_database())";

/// The coordinator's settings for a store in this server.
pub(crate) fn store_settings(server: &Postgres) -> Vec<String> {
    vec!["store=postgres".to_owned(), format!("postgres_url={}", server.url())]
}

pub(crate) fn create_tables(server: &Postgres, rows: &[String]) {
    server.sql(&format!(
        "CREATE TABLE input (id bigserial PRIMARY KEY, line text NOT NULL);
         CREATE TABLE output (id bigserial PRIMARY KEY, job text NOT NULL, line text NOT NULL);
         CREATE TABLE versioned (line text PRIMARY KEY, version int NOT NULL);
         COPY input (line) FROM stdin;\n{}\n\\.\n",
        rows.join("\n")
    ));
}

/// Creates a table and a view that are also named `output`. A query of `public.output` returns their rows.
pub(crate) fn create_namesakes(server: &Postgres) {
    server.sql(
        "CREATE SCHEMA tenant;
         CREATE TABLE tenant.output () INHERITS (public.output);
         CREATE SCHEMA moved;
         CREATE VIEW moved.output AS SELECT * FROM public.output",
    );
}

pub(crate) fn create_letter_table(server: &Postgres, name: &str) {
    server.sql(&format!("CREATE TABLE {name} (id bigserial, position text, content text, reason text)"));
}

/// Returns a psql script that recreates the database. `pg_dump` cannot see prepared transactions, so each one is
/// committed to learn its rows, and the script prepares those rows again.
pub(crate) fn dump(server: &Postgres) -> String {
    let mut before = pg_dump(server);
    let mut script = before.clone();
    let oid = server.sql(DATABASE_OID);
    for gid in server.sql("SELECT gid FROM pg_prepared_xacts ORDER BY gid").lines() {
        server.sql(&format!("COMMIT PREPARED '{gid}'"));
        let after = pg_dump(server);
        let known: BTreeSet<_> = before.iter().collect();
        assert!(known.is_subset(&after.iter().collect()), "{gid} did more than insert rows");
        // The id contains the database's OID, which depends on the PostgreSQL version.
        script.push(format!("SELECT replace('{gid}', ':{oid}:', ':' || {DATABASE_OID} || ':') AS gid \\gset\nBEGIN;"));
        script.extend(after.iter().filter(|line| !known.contains(line)).cloned());
        script.push("PREPARE TRANSACTION :'gid';".to_owned());
        before = after;
    }
    script.join("\n")
}

/// Dumps the database without the lines that depend on the PostgreSQL version.
fn pg_dump(server: &Postgres) -> Vec<String> {
    let dump = run(Command::new("pg_dump").args(["--inserts", "--no-owner", "--dbname", &server.url()]));
    let is_portable =
        |line: &&str| !line.is_empty() && !["--", "SET ", "\\"].iter().any(|start| line.starts_with(start));
    dump.lines().filter(is_portable).map(str::to_owned).collect()
}
