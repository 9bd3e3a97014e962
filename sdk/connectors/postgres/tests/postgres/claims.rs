//! The claim store, and what a job leaves in a database that it only inspects.

use ratified::{Committed, Epoch, SinkCommitter, SinkWriter, TwoPhaseSink};
use ratified_postgres::{Database, PostgresSink, Staging, Table, control_tables};

use crate::site::{Number, Place, client, loss, number, open, stage, txn};

const SCHEMAS: &str = "SELECT count(*) FROM pg_namespace WHERE nspname = 'own'";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_created_by_a_read_or_in_a_database_without_the_target_table() {
    let place = Place::new();
    let table = Table::new("absent", ["n"]).unwrap();
    let database = Database::new(&place.server.url()).unwrap();
    let sink = PostgresSink::<Number>::builder(database, [table]).schema("own").build().unwrap();
    assert_eq!(sink.capabilities().destinations, [format!("table absent in {}/postgres", place.server.address())]);
    let committer = sink.committer().await.unwrap();
    let claims = committer.claims(&client()).remove(0);
    assert_eq!(committer.list_staged(&client()).await.unwrap(), []);
    assert_eq!(committer.list_visible(&client()).await.unwrap(), Some(vec![]));
    assert!(loss(committer.verify_committed(&txn(1), None).await).contains("is missing from"));
    committer.abort(&txn(1), None).await.unwrap();
    assert!(claims.store().list().await.unwrap().is_empty());
    assert_eq!(claims.store().get("key").await.unwrap(), None);
    claims.store().delete("key").await.unwrap();
    claims.store().forget_epoch().await.unwrap();
    claims.store().forget_commits().await.unwrap();
    let writes = [claims.store().put("key", b"").await, committer.fence(&client(), Epoch::FIRST).await];
    for error in writes.into_iter().chain([sink.writer().await.map(drop)]).map(Result::unwrap_err) {
        assert!(error.to_string().contains("table \"absent\" does not exist"), "{error}");
    }
    assert_eq!(place.server.sql(SCHEMAS), "0");

    place.server.sql("CREATE TABLE absent (n bigint)");
    claims.store().put("key", b"").await.unwrap();
    assert_eq!(claims.store().list().await.unwrap(), ["key"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_role_with_only_the_permissions_that_earlier_releases_checked_keeps_claims() {
    let place = Place::new();
    let name = &place.name;
    place.server.sql(&format!(
        "CREATE ROLE job LOGIN; {} GRANT USAGE ON SCHEMA own, {name} TO job; GRANT INSERT ON {name}.low, {name}.high \
         TO job;
         GRANT SELECT, INSERT, UPDATE, DELETE ON own.marker TO job; GRANT SELECT, INSERT, UPDATE ON own.owner TO job;
         GRANT SELECT, INSERT, DELETE ON own.staged TO job; REVOKE EXECUTE ON FUNCTION pg_control_system FROM PUBLIC",
        control_tables("own")
    ));
    let builder = || place.builder_at(&place.server.url().replace("tester@", "job@"), Staging::Prepared);
    let (committer, mut writer) = open(&builder().build().unwrap()).await;
    let claims = committer.claims(&client()).remove(0);
    let store = claims.store();
    let largest = (0..=u8::MAX).cycle().take(100 * 1024).collect::<Vec<_>>();
    for value in [&largest[..], b"", br#"{"a":"\\"}"#] {
        store.put("claim_1", value).await.unwrap();
        assert_eq!(store.get("claim_1").await.unwrap().as_deref(), Some(value));
    }
    store.put("done_2", b"").await.unwrap();
    store.delete("done_2").await.unwrap();
    assert_eq!(store.list().await.unwrap(), ["claim_1"]);
    assert_eq!(committer.list_staged(&client()).await.unwrap(), []);
    let other_sink = builder().name("other").build().unwrap().committer().await.unwrap();
    for foreign in [other_sink.claims(&client()), committer.claims(&"shop.sink.00".parse().unwrap())].concat() {
        assert!(foreign.store().list().await.unwrap().is_empty());
    }

    let handle = stage(&mut writer, &txn(1), &[1]).await;
    assert_eq!(committer.commit(&txn(1), &handle).await.unwrap(), Committed::Now);
    place.server.sql(&format!("DROP TABLE {name}.low"));
    assert!(loss(committer.verify_committed(&txn(1), Some(&handle)).await).contains("was dropped"));
    store.forget_commits().await.unwrap();
    store.forget_epoch().await.unwrap();
    store.delete("claim_1").await.unwrap();
    assert_eq!(place.server.sql("SELECT count(*) FROM own.marker; SELECT count(*) FROM own.staged"), "0\n0");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forgetting_an_epoch_ends_its_writer_and_admits_a_lower_one() {
    let place = Place::new();
    let (committer, mut writer) = open(&place.sink(Staging::Prepared)).await;
    let mut foreign = txn(1);
    foreign.epoch = Epoch::new(7);
    committer.fence(&client(), foreign.epoch).await.unwrap();
    let mut handle = writer.begin(&foreign).await.unwrap();
    writer.write(&foreign, &mut handle, vec![number(1)]).await.unwrap();
    committer.fence(&client(), Epoch::FIRST).await.unwrap_err();
    committer.claims(&client())[0].store().forget_epoch().await.unwrap();
    committer.fence(&client(), Epoch::FIRST).await.unwrap();
    writer.pre_commit(&foreign, &mut handle).await.unwrap_err();
    assert_eq!(place.prepared(), "");
}
