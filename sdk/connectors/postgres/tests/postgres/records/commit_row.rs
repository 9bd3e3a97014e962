//! After its first commit, a job updates one narrow row instead of writing markers and records.

use ratified::{JobSink, RuntimeError, SinkCommitter as _, prelude::JobSinkExt as _};
use serde_json::{Value, json};

use super::*;

type Instance = JobSink<PostgresSink<Value>>;

const ROW: &str = "sink = 'claims:main:job' AND client = 'row'";

async fn shop() -> Shop {
    let mut shop = Shop::start().await;
    shop.create("CREATE TABLE t (id bigint)");
    shop
}

fn sink(url: &str) -> PostgresSink<Value> {
    PostgresSink::table(&Database::new(url).unwrap(), "t").name("main").build().unwrap()
}

async fn open(url: &str) -> Instance {
    JobSink::named("job", sink(url)).state_in_destination().open().await.unwrap()
}

async fn commit(job: &mut Instance, ids: impl IntoIterator<Item = i64>) -> Result<(), RuntimeError> {
    for id in ids {
        job.write(json!({ "id": id })).await?;
        job.commit_position(&id).await?;
    }
    job.flush_commits().await
}

fn number(shop: &Shop, query: &str) -> i64 {
    shop.server.sql(query).parse().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn later_commits_log_little_with_and_without_a_disk_and_a_successor_continues() {
    for has_disk in [false, true] {
        let shop = shop().await;
        let open = async || {
            let named = JobSink::named("job", sink(&shop.server.url()));
            let named =
                if has_disk { named.state_dir(shop.dir.path().join("state")) } else { named.state_in_destination() };
            named.open().await.unwrap()
        };
        let log_bytes = || number(&shop, "SELECT pg_current_wal_insert_lsn() - '0/0'");
        let mut job = open().await;
        commit(&mut job, 0..3).await.unwrap();
        let before = log_bytes();
        commit(&mut job, 3..53).await.unwrap();
        let per_commit = (log_bytes() - before) / 50;
        assert!(per_commit < 300, "{per_commit}");
        // The first record names no predecessor, so the second commit may renew the base.
        assert!(number(&shop, "SELECT count(*) FROM ratified.marker") <= 2);
        job.close().await.unwrap();

        let mut job = open().await;
        assert_eq!(job.committed_position::<i64>().unwrap(), Some(52));
        commit(&mut job, 53..55).await.unwrap();
        assert_eq!(shop.server.sql("SELECT count(*), count(DISTINCT id) FROM t"), "55|55");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_position_that_has_changed_much_gets_a_new_base() {
    let shop = shop().await;
    let mut job = open(&shop.server.url()).await;
    let positions = ["a", "b", &"c".repeat(5000), "d", "e"];
    for position in positions {
        job.write(json!({"id": 1})).await.unwrap();
        job.commit_position(&position.to_owned()).await.unwrap();
    }
    let kinds = "SELECT string_agg(split_part(client, '_', 1), ' ' ORDER BY client) FROM ratified.staged \
         WHERE sink LIKE 'claims:%'";
    assert_eq!(shop.server.sql(kinds), "claim commit done head row");
    let position = open(&shop.server.url()).await.committed_position::<String>().unwrap();
    assert_eq!((position.as_deref(), number(&shop, "SELECT count(*) FROM t")), (Some("e"), 5));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_row_that_changes_before_or_during_a_transaction_keeps_it_from_committing() {
    for is_open in [false, true] {
        let shop = shop().await;
        let mut job = open(&shop.server.url()).await;
        commit(&mut job, 0..2).await.unwrap();
        let earlier = shop.server.sql(&format!("SELECT parts FROM ratified.staged WHERE {ROW}"));
        commit(&mut job, 2..3).await.unwrap();
        if is_open {
            // These fill a batch, which begins the transaction.
            for _ in 0..20_000 {
                job.write(json!({"id": 3})).await.unwrap();
            }
        }
        shop.server
            .sql(&format!("UPDATE ratified.staged SET parts = '{earlier}' WHERE {ROW}; DELETE FROM t WHERE id = 2"));
        let error = commit(&mut job, 3..4).await.unwrap_err();
        assert!(is_open || error.to_string().contains("restored"), "{error}");
        assert_eq!(number(&shop, "SELECT max(id) FROM t"), 1);
        assert_eq!(open(&shop.server.url()).await.committed_position::<i64>().unwrap(), Some(1));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_takeover_folds_the_row_and_marks_the_earlier_commits_as_pruned() {
    let shop = shop().await;
    let mut old = open(&shop.server.url()).await;
    commit(&mut old, 0..4).await.unwrap();
    let last = shop.server.sql(&format!("SELECT substr(parts, 17, 32)::uuid FROM ratified.staged WHERE {ROW}"));
    let _new = open(&shop.server.url()).await;
    let proofs = format!(
        "SELECT (SELECT count(*) FROM ratified.staged WHERE {ROW}), count(*), \
         (SELECT txn_id FROM ratified.staged WHERE sink LIKE 'pruned:%') FROM ratified.marker WHERE txn_id = '{last}'"
    );
    assert_eq!(shop.server.sql(&proofs), format!("0|1|{last}"));
    let error = commit(&mut old, 4..5).await.unwrap_err();
    assert!(matches!(error, RuntimeError::Fenced { .. }), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reader_finds_the_records_that_it_has_listed_although_the_job_has_committed_since() {
    let shop = shop().await;
    let mut job = open(&shop.server.url()).await;
    commit(&mut job, 0..2).await.unwrap();
    let committer = sink(&shop.server.url()).committer().await.unwrap();
    let claims = committer.claims(&"job".parse().unwrap()).remove(0);
    let keys = claims.store().list().await.unwrap();
    let key = keys.iter().find(|key| key.starts_with("commit_")).unwrap();
    let value = claims.store().get(key).await.unwrap();
    commit(&mut job, 2..4).await.unwrap();
    assert!(value.is_some() && claims.store().get(key).await.unwrap() == value);
    assert!(!claims.store().list().await.unwrap().contains(key));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_role_that_may_not_update_notes_writes_full_commits() {
    let shop = shop().await;
    shop.server.sql(&format!(
        "CREATE ROLE job LOGIN; {} GRANT USAGE ON SCHEMA ratified, public TO job; \
         GRANT ALL ON t, ratified.marker, ratified.owner TO job; GRANT SELECT, INSERT, DELETE ON ratified.staged TO job",
        ratified_postgres::control_tables("ratified")
    ));
    let url = shop.server.url().replace("tester@", "job@");
    commit(&mut open(&url).await, 0..3).await.unwrap();
    assert_eq!(number(&shop, "SELECT count(*) FROM ratified.marker"), 3);
    assert_eq!(open(&url).await.committed_position::<i64>().unwrap(), Some(2));
}
