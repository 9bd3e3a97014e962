//! Setup errors, authentication and TLS.

use ratified::job::Source;
use ratified_postgres::{Database, cdc::CdcSource};
use ratified_servers::{Authority, Postgres};

use super::reader::*;

#[tokio::test]
async fn the_sql_in_each_setup_error_fixes_it() {
    let mut server = Postgres::start_with(&[("fsync", "off")]);
    server.sql(
        r#"ALTER SYSTEM SET max_replication_slots = 1; CREATE ROLE "App" LOGIN; CREATE SCHEMA "Shop";
        CREATE TABLE "Shop".t (id int PRIMARY KEY, v text); INSERT INTO "Shop".t VALUES (1);
        ALTER TABLE "Shop".t ENABLE ROW LEVEL SECURITY; CREATE PUBLICATION "it's, a \ ""P""" FOR ALL TABLES"#,
    );
    let database = Database::new(&server.url().replace("tester", "App")).unwrap();
    let app = || CdcSource::new(&database, r#"it's, a \ "P""#, "1").unwrap().whole_rows(true);
    let mut reader = Reader::default();
    for expected in ["wal_level", "REPLICATION", "IDENTITY FULL", "GRANT SELECT", "BYPASSRLS", "max_replication_slots"]
    {
        let error = reader.fails(app(), expected).await;
        assert_eq!(server.sql("SELECT count(*) FROM pg_replication_slots"), "0");
        server.sql(error.rsplit_once("run ").unwrap().1.trim_end_matches(" and restart the server"));
        if error.ends_with("restart the server") {
            server.crash();
        }
    }
    reader.fails(source(&server), "CREATE PUBLICATION \"p\"").await;
    reader.run(app()).await.unwrap();
    server.sql(r#"INSERT INTO "Shop".t VALUES (2)"#);
    reader.run(app()).await.unwrap();
    assert_eq!(reader.ids(), [1, 2]);
    reader.fails(source(&server), "belongs to slot 1").await;
    assert!(CdcSource::new(&database, "p", "My-Slot").is_err());
}

#[tokio::test]
async fn every_url_form_and_authentication_method_of_the_sink_works() {
    let mut server = server(&format!(
        "{TABLE} CREATE USER cert SUPERUSER; CREATE USER scram SUPERUSER PASSWORD 'p@ss'; CREATE USER plain SUPERUSER \
         PASSWORD 'p@ss'; SET password_encryption = md5; CREATE USER hashed SUPERUSER PASSWORD 'p@ss'"
    ));
    let dir = server.dir().to_owned();
    let authority = Authority::new("provider");
    authority.write(&dir.join("ca.pem"));
    authority.issue(&dir, "cert", &[]);
    server.give(&authority.issue(&dir, "db", &["localhost"]).key);
    for (key, value) in
        [("ssl", "on"), ("ssl_cert_file", "../db.pem"), ("ssl_key_file", "../db.key"), ("ssl_ca_file", "../ca.pem")]
    {
        server.set(key, value);
    }
    let rules = "local all all trust\nhost all tester all trust\nhostssl all cert all cert\nhost all scram all \
        scram-sha-256\nhostssl all plain all password\nhost all hashed all md5\n";
    std::fs::write(dir.join("data/pg_hba.conf"), rules).unwrap();
    std::fs::write(dir.join("passwords"), "localhost:*:postgres:scram:p@ss").unwrap();
    server.crash();
    let port = server.address().port();
    let dir = dir.display();
    let tcp = format!("host=localhost hostaddr=127.0.0.1 sslrootcert={dir}/ca.pem password=p@ss");
    let with = |parameters: &str| source_at(&format!("port={port} dbname=postgres {parameters}"));
    let mut reader = Reader::default();
    for parameters in [
        format!("{tcp} user=scram sslmode=verify-full channel_binding=require"),
        format!("{tcp} user=scram sslmode=disable"),
        format!("host=localhost hostaddr=127.0.0.1 user=scram sslmode=disable passfile={dir}/passwords"),
        format!("{tcp} user=plain"),
        format!("{tcp} user=hashed sslmode=require"),
        format!("{tcp} user=cert sslcert={dir}/cert.pem sslkey={dir}/cert.key"),
        format!("host={dir}/absent,{dir} user=tester"),
    ] {
        server.sql("INSERT INTO t SELECT count(*) FROM t");
        reader.run(with(&parameters)).await.unwrap_or_else(|error| panic!("{parameters}: {error}"));
    }
    assert_eq!(reader.ids(), [0, 1, 2, 3, 4, 5, 6]);
    reader.fails(with(&format!("{tcp}x user=scram")), "check the user and the password").await;
    let pooler = server.pooler("pool_mode = transaction");
    assert!(source_at(&pooler.url()).seek(None).await.unwrap_err().to_string().contains("direct URL"));
}
