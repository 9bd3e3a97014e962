//! A PostgreSQL cluster with replication slots. A change capture position names the cluster and an offset in its WAL,
//! so the fixture holds the data directory instead of a dump.

use std::{
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt as _,
    path::Path,
};

use ratified_servers::Postgres;
use ratified_tests::process::copy_dir;

use crate::job::Job;

/// Each job needs a slot. The last three settings keep the WAL small and compressible.
pub(crate) fn start() -> Postgres {
    let settings = [
        ("wal_level", "logical"),
        ("max_replication_slots", "20"),
        ("fsync", "off"),
        ("full_page_writes", "off"),
        ("wal_recycle", "off"),
    ];
    Postgres::start_with(&settings)
}

/// Creates the mirrors' database, and removes the templates and the WAL of `initdb`.
pub(crate) fn set_up(server: &Postgres) {
    server.sql(
        "ALTER DATABASE template0 IS_TEMPLATE false;
         DROP DATABASE template0;
         ALTER DATABASE template1 IS_TEMPLATE false;
         ALTER DATABASE template1 RENAME TO mirror;
         SELECT pg_switch_wal();
         CHECKPOINT;",
    );
}

/// Creates a job's table in both databases, and its publication.
pub(crate) fn create_table(server: &Postgres, job: &Job) {
    let table = job.identifier();
    let document = if job.kind() == "documents-state" { ", document jsonb" } else { "" };
    let create = format!("CREATE TABLE {table} (id bigserial PRIMARY KEY, line text NOT NULL{document});");
    server.sql(&format!("{create} CREATE PUBLICATION {table} FOR TABLE {table};\n\\connect mirror\n{create}"));
}

/// Inserts the rows in transactions of `batch` rows.
pub(crate) fn insert(server: &Postgres, job: &Job, rows: &[String], batch: usize) {
    let copy = |rows: &[String]| format!("COPY {} (line) FROM stdin;\n{}\n\\.\n", job.identifier(), rows.join("\n"));
    server.sql(&rows.chunks(batch).map(copy).collect::<String>());
}

/// Inserts the second and third batch around a change that makes the mirror alter its table and copy it again.
pub(crate) fn start_migration(server: &Postgres, job: &Job, rows: &[String], batch: usize) {
    insert(server, job, &rows[batch..2 * batch], batch);
    server.sql(&format!("ALTER TABLE {} ADD COLUMN token float8 DEFAULT random()", job.identifier()));
    insert(server, job, &rows[2 * batch..3 * batch], batch);
}

/// Renames the column that the interrupted migration adds, and inserts the remaining rows.
pub(crate) fn continue_migration(server: &Postgres, job: &Job, rows: &[String], batch: usize) {
    server.sql(&format!("ALTER TABLE {} RENAME COLUMN token TO nonce", job.identifier()));
    insert(server, job, &rows[3 * batch..], batch);
}

/// Drops a job's slot, once the server has noticed that the job has ended.
pub(crate) fn drop_slot(server: &Postgres, job: &Job) {
    let slot = job.identifier();
    server.sql(&format!(
        "DO $$ BEGIN
           WHILE (SELECT active FROM pg_replication_slots WHERE slot_name = '{slot}') LOOP PERFORM pg_sleep(0.01); END \
             LOOP;
           PERFORM pg_drop_replication_slot('{slot}');
         END $$"
    ));
}

/// Compares the names and values of all columns.
pub(crate) fn assert_mirrored(server: &Postgres, job: &Job) {
    let select = format!("SELECT to_jsonb(t) FROM {} t ORDER BY id", job.identifier());
    assert_eq!(in_mirror(server, &select), server.sql(&select), "{}", job.name);
}

pub(crate) fn in_mirror(server: &Postgres, sql: &str) -> String {
    server.sql(&format!("\\connect mirror\n{sql}"))
}

pub(crate) fn save(server: &mut Postgres, path: &Path) {
    server.shut_down();
    copy_dir(&server.dir().join("data"), path);
    fs::remove_file(path.join("postmaster.opts")).unwrap();
}

pub(crate) fn load(server: &mut Postgres, path: &Path) {
    let data = server.dir().join("data");
    let [saved, installed] = [path, &data].map(|dir| fs::read_to_string(dir.join("PG_VERSION")).unwrap());
    let saved = saved.trim();
    let installed = installed.trim();
    assert!(
        saved == installed,
        "the fixture needs PostgreSQL {saved}, but {installed} is installed; set PGBIN, or TEST_WITHOUT=postgres{saved}"
    );
    server.kill();
    fs::remove_dir_all(&data).unwrap();
    copy_dir(path, &data);
    give_all(server, &data);
    server.start_again();
}

fn give_all(server: &Postgres, path: &Path) {
    server.give(path);
    if path.is_dir() {
        fs::set_permissions(path, Permissions::from_mode(0o700)).unwrap();
        fs::read_dir(path).unwrap().for_each(|entry| give_all(server, &entry.unwrap().path()));
    }
}
