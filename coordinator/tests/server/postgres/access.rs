//! Connecting to PostgreSQL: privileges, schemas, TLS, and passwords, which must never appear in any output.

use std::fs;

use ratified_servers::postgres::{JOB_ROLE, SUPERUSER};
use serde_json::json;

use super::{FILLED, Process, config, fill, path_str, ratifyd, run, start_postgres, states, url};
use crate::{
    backup::{call, txn},
    support::T2,
};

#[tokio::test(flavor = "multi_thread")]
async fn coordinators_share_a_database_and_a_missing_privilege_names_its_remedy() {
    let postgres = start_postgres();
    let url = url(postgres.address());
    let first = Process::serve(&url);
    fill(&first.http).await;
    for (schema, expected) in [("Other \"one\"", "CREATE SCHEMA"), ("public", "GRANT USAGE, CREATE")] {
        let mut command = ratifyd(&url, &["serve"]);
        command.env("RATIFIED_POSTGRES_SCHEMA", schema);
        let error = run(&mut command, 1);
        let (_, remedy) = error.split_once("have an administrator run: ").expect(&error);
        assert!(remedy.starts_with(expected), "{error}");
        postgres.sql(remedy);
        assert_eq!(states(&Process::start(&mut command).http).await, ["unknown"; 3]);
    }
    assert_eq!(states(&first.http).await, FILLED);
}

#[tokio::test(flavor = "multi_thread")]
async fn tls_is_verified_and_a_rotated_password_is_read_and_never_shown() {
    let mut postgres = start_postgres();
    postgres.sql(&format!("ALTER ROLE {JOB_ROLE} PASSWORD 'first-secret'"));
    let rules =
        format!("local all {SUPERUSER} trust\nhost all {SUPERUSER} all trust\nhostssl all all all scram-sha-256\n");
    fs::write(postgres.dir().join("data/pg_hba.conf"), rules).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let roots = dir.path().join("ca.pem");
    fs::write(&roots, postgres.enable_tls()).unwrap();
    let url = format!("postgresql://{JOB_ROLE}:url-secret@{}/postgres?sslmode=verify-full", postgres.address());
    let mut output = run(&mut ratifyd(&url, &["serve"]), 1);
    assert!(output.contains("set sslrootcert"), "{output}");
    let url = format!("{url}&sslrootcert={}", roots.display());
    output += &run(&mut ratifyd(&url, &["serve"]), 1);
    assert!(output.contains("check the user and the password"), "{output}");

    let password = dir.path().join("password");
    fs::write(&password, "first-secret\n").unwrap();
    let process = Process::start(ratifyd(&url, &["serve"]).env("RATIFIED_POSTGRES_PASSWORD_FILE", &password));
    fill(&process.http).await;
    postgres.sql(&format!(
        "ALTER ROLE {JOB_ROLE} PASSWORD 'second-secret';
         SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'ratifyd'"
    ));
    process.until_logged("authentication failed");
    for path in ["/v1/config", "/v1/overview", "/readyz"] {
        output += &process.http.get(path).await.body.to_string();
    }
    fs::write(&password, "second-secret").unwrap();
    call(&process.http, "POST", &txn(T2, "/commit"), json!({"epoch": 1}), 200).await;
    output += &process.launcher.log();
    assert!(output.contains("postgres_url") && !output.contains("-secret"), "{output}");
}

#[test]
fn configuration_output_and_errors_hide_the_password() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("ratifyd.toml");
    for url in ["postgresql://me:secret@127.0.0.1/db", "postgresql://127.0.0.1/db?password=secret", "password = secret"]
    {
        let mut output = format!("{:?}", config(url));
        output += &run(&mut ratifyd(url, &["check-config"]), 0);
        output += &run(&mut ratifyd(&format!("{url}?&x y"), &["check-config"]), 1);
        for mistake in
            [format!("postgres_url = {url}"), format!("postgres_url = [{url:?}]"), format!("store = {url:?}")]
        {
            fs::write(&file, mistake).unwrap();
            output += &run(&mut ratifyd(url, &["check-config", "--config", path_str(&file)]), 1);
        }
        assert!(!output.contains("secret"), "{output}");
    }
    assert!(run(&mut ratifyd("", &["check-config"]), 1).contains("postgres_url: required"));
    let ignored = run(&mut ratifyd("host=127.0.0.1", &["check-config", "--set", "store=embedded"]), 0);
    assert!(ignored.contains("ignoring postgres_url because store is \"embedded\""), "{ignored}");
}
