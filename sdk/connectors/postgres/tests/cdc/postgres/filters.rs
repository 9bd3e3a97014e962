//! A filter between the source and a mirror selects rows, and never hides a migration.

use std::{collections::HashSet, sync::Mutex};

use ratified::job::Job;
use ratified_postgres::cdc::{Change, Value};

use super::mirror::Mirror;

const SHOP: &str = "CREATE TABLE t (id int PRIMARY KEY, tenant text, n int); ALTER TABLE t REPLICA IDENTITY FULL;
    INSERT INTO t VALUES (1, 'a', 1), (2, 'b', 2); CREATE PUBLICATION p FOR ALL TABLES";
const EMPTIED: &str = "DELETE FROM t WHERE id = 1; ALTER TABLE t ALTER n TYPE int USING n * 100";

async fn run_filtered(mirror: &Mirror) -> Result<(), String> {
    let (source, sink) = mirror.connectors();
    let is_kept = |change: &Change| {
        change.after().or(change.before()).and_then(|row| row.get("tenant")) == Some(Value::Text("a".into()))
    };
    let job = Job::named("mirror").source(source).filter(is_kept).sink(sink);
    let job = job.coordinator(mirror.coordinator.base_url()).stop_on_signals(false);
    Box::pin(job.run()).await.map(drop).map_err(|error| error.to_string())
}

#[tokio::test]
async fn a_migration_is_applied_although_none_of_its_records_passes() {
    let mirror = Mirror { follows: (true, true), ..Mirror::new("").await };
    for sql in [
        SHOP,
        "ALTER TABLE t RENAME n TO m",
        "ALTER TABLE t RENAME m TO n",
        EMPTIED,
        "INSERT INTO t VALUES (3, 'a', 3)",
    ] {
        mirror.server.sql(sql);
        run_filtered(&mirror).await.unwrap();
        let rows = "SELECT to_json(t) FROM t";
        assert_eq!(mirror.target(rows), mirror.server.sql(&format!("{rows} WHERE tenant = 'a'")), "{sql}");
    }
}

#[tokio::test]
async fn a_migration_that_fails_after_its_position_is_committed_is_made_up_for() {
    let mut mirror = Mirror { follows: (true, true), ..Mirror::new("").await };
    mirror.server.sql(SHOP);
    run_filtered(&mirror).await.unwrap();
    mirror.follows = (false, false);
    mirror.server.sql(&format!("{EMPTIED}; ALTER TABLE t RENAME n TO m"));
    for _ in 0..2 {
        assert!(run_filtered(&mirror).await.unwrap_err().contains("was renamed"));
    }
    mirror.follows = (true, false);
    run_filtered(&mirror).await.unwrap();
    assert_eq!(mirror.target("SELECT count(m), count(*) FROM t"), "0|0");
}

#[tokio::test]
async fn a_copy_that_replaces_uncommitted_changes_is_not_blamed_on_the_filter() {
    let mirror = Mirror { follows: (true, true), ..Mirror::new("").await };
    mirror.server.sql(
        "CREATE TABLE t (id int PRIMARY KEY, tenant text) PARTITION BY RANGE (id); CREATE TABLE t0 PARTITION OF t FOR \
         VALUES FROM (0) TO (30000);
        INSERT INTO t VALUES (0, 'a'); CREATE PUBLICATION p FOR TABLE t WITH (publish_via_partition_root)",
    );
    run_filtered(&mirror).await.unwrap();
    // The source meets the unknown partition after it has returned rows. It then returns a copy instead, which begins
    // with another row.
    mirror.server.sql(
        "BEGIN; INSERT INTO t SELECT id, CASE id % 5 WHEN 0 THEN 'a' END FROM generate_series(1, 20000) AS id;
        CREATE TABLE t1 PARTITION OF t DEFAULT; INSERT INTO t VALUES (30000, 'a'); DROP TABLE t1; COMMIT",
    );
    run_filtered(&mirror).await.unwrap();
    let rows = "SELECT count(*), sum(id) FROM t";
    assert_eq!(mirror.target(rows), mirror.server.sql(&format!("{rows} WHERE tenant = 'a'")));
}

#[tokio::test]
async fn a_filter_that_remembers_its_inputs_is_detected_after_an_outage() {
    let mirror = Mirror::following(SHOP).await;
    // A sequence is not transactional, so only the first insert fails.
    mirror.target(
        "CREATE SEQUENCE calls; ALTER TABLE t ADD CHECK
        (CASE nextval('calls') WHEN 1 THEN pg_terminate_backend(pg_backend_pid()) ELSE true END) NOT VALID",
    );
    mirror.server.sql("INSERT INTO t VALUES (3, 'a', 3)");
    let seen = Mutex::new(HashSet::new());
    let is_new =
        move |change: &Change| seen.lock().unwrap().insert(format!("{:?}", change.after().map(|row| row.get("id"))));
    let (source, sink) = mirror.connectors();
    let job = Job::named("mirror").source(source).filter(is_new).sink(sink);
    let result = Box::pin(job.coordinator(mirror.coordinator.base_url()).stop_on_signals(false).run()).await;
    let error = result.unwrap_err().to_string();
    assert!(error.contains("it emitted 1 records for an input, then 0"), "{error}");
    mirror.assert_equal_after("SELECT").await;
}
