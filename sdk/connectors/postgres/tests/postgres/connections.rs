//! TLS parameters, permanent connection errors and poolers.

use std::{
    fs,
    process::Command,
    sync::{Arc, Mutex},
};

use ratified::{Cause, SinkError, TwoPhaseSink, job::Source, protocol::Verdict};
use ratified_postgres::{
    Database, DecisionRow, PostgresSource, Staging,
    tokio_postgres::{self, Client, NoTls},
};
use ratified_protocol::Check;
use ratified_servers::{Authority, Postgres};

use crate::{
    site::{Place, txn},
    source::read_all,
};

pub(crate) async fn client(url: &str) -> Client {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await.unwrap();
    tokio::spawn(connection);
    client
}

/// Expects success, or a permanent error with this text.
async fn assert_connects(url: &str, rejection: Option<&str>) {
    match (DecisionRow::new(Database::new(url).unwrap(), "app").unwrap().make().await, rejection) {
        (Ok(()), None) => {}
        (Err(SinkError::Rejected(cause)), Some(text)) if cause.to_string().contains(text) => {}
        (result, _) => panic!("{url}: expected {rejection:?}, got {result:?}"),
    }
}

fn require(server: &mut Postgres, method: &str) {
    fs::write(server.dir().join("data/pg_hba.conf"), format!("local all all trust\n{method}\n")).unwrap();
    server.crash();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tls_modes_verify_the_server_and_present_a_client_certificate() {
    let mut server = Postgres::start();
    let dir = server.dir().to_owned();
    let authority = Authority::new("provider");
    authority.write(&dir.join("ca.pem"));
    Authority::new("other").write(&dir.join("other.pem"));
    authority.issue(&dir, "tester", &[]);
    server.give(&authority.issue(&dir, "db", &["localhost"]).key);
    for (key, value) in
        [("ssl", "on"), ("ssl_cert_file", "../db.pem"), ("ssl_key_file", "../db.key"), ("ssl_ca_file", "../ca.pem")]
    {
        server.set(key, value);
    }
    require(&mut server, "hostssl all all 127.0.0.1/32 cert");
    let port = server.address().port();
    let path = dir.display();
    let url = |host: &str, mode: &str, roots: &str| {
        let roots = if roots.is_empty() { String::new() } else { format!("&sslrootcert={path}/{roots}") };
        let identity = format!("sslcert={path}/tester.pem&sslkey={path}/tester.key");
        format!("postgres://tester@{host}:{port}/postgres?hostaddr=127.0.0.1&sslmode={mode}{roots}&{identity}")
    };
    assert_connects(&url("localhost", "verify-full", "ca.pem"), None).await;
    assert_connects(&url("127.0.0.1", "verify-full", "ca.pem"), Some("connect by a name in the certificate")).await;
    assert_connects(&url("localhost", "verify-full", "absent.pem"), Some("cannot read sslrootcert")).await;
    for mode in ["verify-ca", "require", "prefer"] {
        assert_connects(&url("127.0.0.1", mode, "ca.pem"), None).await;
        for roots in ["other.pem", ""] {
            assert_connects(&url("localhost", mode, roots), Some("set sslrootcert")).await;
        }
    }

    let self_signed =
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=db -keyout db.key -out db.pem";
    assert!(Command::new("openssl").args(self_signed.split(' ')).current_dir(&dir).output().unwrap().status.success());
    server.crash();
    assert_connects(&url("localhost", "verify-ca", "db.pem"), None).await;
    assert_connects(&url("localhost", "verify-ca", "ca.pem"), Some("set sslrootcert")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_authority_rejects_a_server_without_tls_unless_a_mode_allows_it() {
    let server = Postgres::start();
    let roots = server.dir().join("ca.pem");
    Authority::new("provider").write(&roots);
    let url = format!("postgres://tester@{}/postgres?sslrootcert={}", server.address(), roots.display());
    assert_connects(&url, Some("set sslmode=disable")).await;
    assert_connects(&format!("{url}&sslmode=disable"), None).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn setup_errors_are_permanent_with_and_without_a_pooler() {
    let mut server = Postgres::start();
    server.sql("ALTER ROLE tester PASSWORD 'secret'");
    require(&mut server, "host all all 127.0.0.1/32 scram-sha-256");
    let pooler = server.pooler("");
    for url in [server.url().replace('@', ":secret@"), pooler.url()] {
        assert_connects(&url, None).await;
        for (right, wrong, expected) in [
            (":secret", ":wrong", "PGPASSWORD"),
            (":secret", "", "PGPASSWORD"),
            ("tester", "unknown", "check the user"),
            ("/postgres?", "/absent?", "absent"),
            ("disable", "require", "enable TLS"),
            ("disable", "disable&channel_binding=require", "channel_binding"),
        ] {
            assert_connects(&url.replace(right, wrong), Some(expected)).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rotated_password_is_fetched_again_and_a_rejection_during_the_rotation_is_temporary() {
    let mut server = Postgres::start();
    let file = server.dir().join("passwords");
    let url = format!("{}&passfile={}", server.url(), file.display());
    assert_connects(&url, None).await;
    server.sql("ALTER ROLE tester PASSWORD 'first'");
    require(&mut server, "host all all 127.0.0.1/32 scram-sha-256");
    assert_connects(&url, Some("cannot read the password file")).await;
    for (content, expected) in [("*:*:*:other:first", "line of"), ("*:*:*:tester:wrong", "check the user")] {
        fs::write(&file, content).unwrap();
        assert_connects(&url, Some(expected)).await;
    }
    assert_connects(&url.replace('@', ":first@"), None).await;

    let secret = Arc::new(Mutex::new(Ok(String::new())));
    let shared = secret.clone();
    let fetch = move || std::future::ready(shared.lock().unwrap().clone());
    let from_file = Database::new(&url).unwrap();
    let from_callback = Database::new(&url).unwrap().password_from(fetch);
    let log_in = async |database: &Database| DecisionRow::new(database.clone(), "app").unwrap().make().await;
    for (old, new) in [("first", "second"), ("second", "third")] {
        fs::write(&file, format!("127.0.0.1:*:postgres:tester:{old}\n")).unwrap();
        *secret.lock().unwrap() = Ok(old.to_owned());
        log_in(&from_file).await.unwrap();
        log_in(&from_callback).await.unwrap();
        from_file.run(&format!("ALTER ROLE tester PASSWORD '{new}'")).await.unwrap();
        for database in [&from_file, &from_callback] {
            let error = log_in(database).await.unwrap_err();
            assert!(matches!(error, SinkError::Retry { .. }) && !error.to_string().contains(old), "{error}");
        }
    }
    *secret.lock().unwrap() = Err(Cause::temporary("the vault is busy"));
    assert!(matches!(log_in(&from_callback).await, Err(SinkError::Retry { .. })));
    *secret.lock().unwrap() = Err(Cause::new("no such secret"));
    assert!(matches!(log_in(&from_callback).await, Err(SinkError::Rejected(_))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_pool_is_left_unchanged() {
    let place = Place::new();
    place.server.sql(
        "CREATE SCHEMA ext; CREATE TYPE ext.mood AS ENUM ('ok'); \
         CREATE TABLE t AS SELECT 'ok'::ext.mood AS mood, generate_series(1, 3000) AS id, repeat('x', 200) AS note",
    );
    let pooler = place.server.pooler("pool_mode = transaction\ndefault_pool_size = 1");
    let database = Database::new(&pooler.url()).unwrap();
    let neighbour = client(&pooler.url()).await;
    let state = async || {
        let query = "SELECT pg_backend_pid()::text UNION SELECT name FROM pg_prepared_statements WHERE name LIKE 's%' \
            UNION SELECT name || setting FROM pg_settings WHERE source = 'session' AND name <> 'application_name' \
            ORDER BY 1";
        neighbour.query_typed(query, &[]).await.unwrap().iter().map(|row| row.get(0)).collect::<Vec<String>>()
    };
    let before = state().await;

    let source =
        PostgresSource::new(database.clone(), "TABLE t", "mood", |row| row.try_get("note").map_err(Cause::new));
    let mut source = source.unwrap().then_by("id").unwrap();
    source.seek(None).await.unwrap();
    assert_eq!(read_all(&mut source, 2000).await.unwrap().len(), 3000);
    let decisions = DecisionRow::new(database.clone(), "app").unwrap();
    decisions.make().await.unwrap();
    assert_eq!(decisions.answer(&Check::new(txn(1).client, txn(1).txn_id, 1)).await.unwrap(), Verdict::Abort);
    let error = place.builder_on(database, Staging::Prepared).build().unwrap().committer().await.unwrap_err();
    assert!(matches!(&error, SinkError::Rejected(why) if why.to_string().contains("pool_mode = session")), "{error}");
    assert_eq!(state().await, before);

    let sessions = place.server.pooler("pool_mode = session");
    place.builder_at(&sessions.url(), Staging::Prepared).build().unwrap().committer().await.unwrap();
}
