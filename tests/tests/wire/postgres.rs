//! Runs the other protocol tests again, with each coordinator's store in PostgreSQL.

use std::{env, process::Command};

use ratified_servers::{Postgres, postgres::JOB_ROLE};
use ratified_tests::process::POSTGRES_URL;

/// All coordinators share one database, as an ordinary role behind a transaction pooler.
#[test]
fn every_protocol_test_passes_on_postgresql() {
    let postgres = Postgres::start_with(&[("max_prepared_transactions", "0")]);
    postgres.sql(&format!("CREATE ROLE {JOB_ROLE} LOGIN; GRANT CREATE ON DATABASE postgres TO {JOB_ROLE}"));
    let pooler = postgres.pooler("pool_mode = transaction");
    let mut tests = Command::new(env::current_exe().unwrap());
    // This test blocks the startup in a sync of the local store, which a PostgreSQL store does not have.
    tests.args(["--skip", "requests_are_rejected_while_the_store_is_loaded"]);
    tests.args(["--skip", "postgres::", "--test-threads", "8"]).env(POSTGRES_URL, pooler.url_as(JOB_ROLE));
    assert!(tests.status().unwrap().success());
    assert_eq!(postgres.sql("SELECT count(*) > 100 FROM pg_tables WHERE tablename = 'ratifyd_log'"), "t");
}
