//! Errors that the catalog checks at open cannot predict. The tests show when each staging mode meets them, and that a
//! commit succeeds once the cause is fixed.

use std::sync::Arc;

use ratified::{Committed, SinkCommitter, SinkError, SinkWriter, TwoPhaseSink};
use ratified_postgres::{Database, PostgresSink, Staging};
use ratified_servers::Postgres;

use crate::site::{Number, Place, number, stage, txn};

/// A condition that prevents inserting the row 11 into the table `t`.
struct Obstacle {
    /// SQL that creates the table `t` with a column `n`, and any other objects that the case needs.
    before: &'static str,
    /// SQL to run after the row is staged. Empty if the obstacle exists from the start.
    after: &'static str,
    /// Part of the error with which the commit fails under `Staging::Ledger`.
    expected: &'static str,
    /// SQL that removes the obstacle.
    fix: &'static str,
}

const OBSTACLES: [Obstacle; 10] = [
    Obstacle {
        before: "CREATE TABLE t (n bigint) PARTITION BY RANGE (n); CREATE TABLE p PARTITION OF t FOR VALUES FROM (0) \
            TO (10)",
        after: "",
        expected: "ERROR: no partition of relation \"t\" found for row (SQLSTATE 23514)",
        fix: "CREATE TABLE q PARTITION OF t FOR VALUES FROM (10) TO (20); GRANT ALL ON q TO job",
    },
    Obstacle {
        before: "CREATE TABLE t (n bigint); CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE \
            EXCEPTION ''not %'', NEW.n; END'; CREATE TRIGGER no BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION f()",
        after: "",
        expected: "ERROR: not 11 (SQLSTATE P0001)",
        fix: "DROP TRIGGER no ON t",
    },
    Obstacle {
        before: "CREATE TABLE parent (n bigint PRIMARY KEY); CREATE TABLE t (n bigint REFERENCES parent)",
        after: "",
        expected: "(SQLSTATE 23503); detail: Key (n)=(11) is not present in table \"parent\".",
        fix: "INSERT INTO parent VALUES (11)",
    },
    Obstacle {
        before: "CREATE TABLE t (n bigint, most bigint DEFAULT 10, CHECK (n < most))",
        after: "",
        expected: "violates check constraint \"t_check\" (SQLSTATE 23514)",
        fix: "ALTER TABLE t ALTER most SET DEFAULT 20",
    },
    Obstacle {
        before: "CREATE TABLE gate (shut bool); INSERT INTO gate VALUES (false); GRANT SELECT ON gate TO job; CREATE \
            FUNCTION is_open() RETURNS bool LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT NOT shut FROM SCHEMA.gate); \
            END'; CREATE TABLE t (n bigint CHECK (is_open()))",
        after: "UPDATE gate SET shut = true",
        expected: "violates check constraint \"t_check\" (SQLSTATE 23514)",
        fix: "UPDATE gate SET shut = false",
    },
    Obstacle {
        before: "CREATE TABLE t (n bigint)",
        after: "REVOKE INSERT ON t FROM job",
        expected: "ERROR: permission denied for table t (SQLSTATE 42501)",
        fix: "GRANT INSERT ON t TO job",
    },
    Obstacle {
        before: "CREATE TABLE t (n bigint)",
        after: "ALTER TABLE t RENAME n TO m",
        expected: "ERROR: column \"n\" of relation \"t\" does not exist (SQLSTATE 42703)",
        fix: "ALTER TABLE t RENAME m TO n",
    },
    Obstacle {
        before: "CREATE TABLE t (n bigint)",
        after: "ALTER TABLE t ADD must bigint NOT NULL",
        expected: "ERROR: null value in column \"must\" of relation \"t\" violates not-null constraint \
                   (SQLSTATE 23502)",
        fix: "ALTER TABLE t ALTER must SET DEFAULT 0",
    },
    Obstacle {
        before: "CREATE TABLE t (n bigint)",
        after: "ALTER TABLE t RENAME TO u",
        expected: ".t\" does not exist (SQLSTATE 42P01)",
        fix: "ALTER TABLE u RENAME TO t",
    },
    Obstacle {
        before: "CREATE TABLE t (n bigint); ALTER TABLE t ENABLE ROW LEVEL SECURITY; \
                 CREATE POLICY few ON t USING (true) WITH CHECK (n < 10)",
        after: "",
        expected: "ERROR: new row violates row-level security policy for table \"t\" (SQLSTATE 42501)",
        fix: "DROP POLICY few ON t; CREATE POLICY all_rows ON t USING (true)",
    },
];

fn server_of_job() -> Arc<Postgres> {
    let server = Postgres::start();
    server.sql("CREATE ROLE job LOGIN; GRANT CREATE ON DATABASE postgres TO job");
    Arc::new(server)
}

fn place_of(server: &Arc<Postgres>, before: &str) -> Place {
    let place = Place::in_server(server.clone());
    let name = &place.name;
    let before = before.replace("SCHEMA.", &format!("{name}."));
    place.server.sql(&format!(
        "SET search_path = {name}; {before}; \
         GRANT USAGE ON SCHEMA {name} TO job; GRANT SELECT, INSERT ON t TO job"
    ));
    place
}

fn sink(place: &Place, staging: Staging) -> PostgresSink<Number> {
    let database = Database::new(&place.server.url().replace("tester@", "job@")).unwrap();
    let builder = PostgresSink::builder(database, [place.table("t")]).name(&place.name).schema("own");
    builder.staging(staging).build().unwrap()
}

fn rejection(error: SinkError) -> String {
    match error {
        SinkError::Rejected(why) => why.to_string(),
        error => panic!("not rejected: {error}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_ledger_commit_that_fails_after_the_decision_loses_nothing_and_succeeds_after_the_fix() {
    let server = server_of_job();
    for Obstacle { before, after, expected, fix } in OBSTACLES {
        let place = place_of(&server, before);
        let run = |statements: &str| drop(place.server.sql(&format!("SET search_path = {}; {statements}", place.name)));
        let count = || place.server.sql(&format!("SELECT count(*) FROM {}.t WHERE n = 11", place.name));
        let sink = sink(&place, Staging::Ledger);
        let committer = sink.committer().await.unwrap();
        let mut writer = sink.writer().await.unwrap();
        let handle = stage(&mut writer, &txn(1), &[11]).await;
        run(after);
        for _ in 0..2 {
            let message = rejection(committer.commit(&txn(1), &handle).await.unwrap_err());
            assert!(message.contains(&format!("move staged rows to \"{}\".\"t\": ", place.name)), "{message}");
            assert!(message.contains(expected), "{message}, not {expected}");
        }
        run(fix);
        assert_eq!(committer.commit(&txn(1), &handle).await.unwrap(), Committed::Now, "{fix}");
        assert_eq!(committer.commit(&txn(1), &handle).await.unwrap(), Committed::Already, "{fix}");
        assert_eq!(count(), "1", "{fix}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_prepared_transaction_cannot_fail_after_the_decision() {
    let server = server_of_job();
    for Obstacle { before, after, expected, .. } in OBSTACLES {
        let place = place_of(&server, before);
        let sink = sink(&place, Staging::Prepared);
        let committer = sink.committer().await.unwrap();
        let mut writer = match sink.writer().await {
            Ok(writer) => writer,
            Err(error) => {
                assert!(before.contains("ROW LEVEL SECURITY"), "{error}");
                continue;
            }
        };
        let mut handle = writer.begin(&txn(1)).await.unwrap();
        writer.write(&txn(1), &mut handle, vec![number(11)]).await.unwrap();
        let prepared = writer.pre_commit(&txn(1), &mut handle).await;
        if after.is_empty() {
            let message = rejection(prepared.unwrap_err());
            assert!(message.contains(expected), "{message}, not {expected}");
            continue;
        }
        prepared.unwrap();
        // An ALTER TABLE waits for the prepared transaction's lock, and times out here.
        let changed = format!("SET lock_timeout = 100; SET search_path = {}; {after}", place.name);
        assert_eq!(place.server.try_sql(&changed).is_err(), after.starts_with("ALTER TABLE"), "{after}");
        assert_eq!(committer.commit(&txn(1), &handle).await.unwrap(), Committed::Now, "{after}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_trigger_that_notifies_fails_pre_commit_with_prepared_transactions() {
    let place = place_of(
        &server_of_job(),
        "CREATE TABLE t (n bigint); CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS \
         'BEGIN NOTIFY rows; RETURN NEW; END'; CREATE TRIGGER tell AFTER INSERT ON t FOR EACH ROW EXECUTE FUNCTION f()",
    );
    let mut writer = sink(&place, Staging::Prepared).writer().await.unwrap();
    let mut handle = writer.begin(&txn(1)).await.unwrap();
    writer.write(&txn(1), &mut handle, vec![number(11)]).await.unwrap();
    let message = rejection(writer.pre_commit(&txn(1), &mut handle).await.unwrap_err());
    assert!(
        message.contains("cannot PREPARE a transaction that has executed LISTEN, UNLISTEN, or NOTIFY"),
        "{message}"
    );
    let sink = sink(&place, Staging::Ledger);
    let handle = stage(&mut sink.writer().await.unwrap(), &txn(2), &[11]).await;
    assert_eq!(sink.committer().await.unwrap().commit(&txn(2), &handle).await.unwrap(), Committed::Now);
}
