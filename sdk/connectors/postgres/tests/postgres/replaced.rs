//! Tables that are recreated and servers that fail over, as a committer sees them.

use std::sync::Arc;

use ratified::{CommitOrder, Committed, SinkCommitter, SinkError, TwoPhaseSink, TxnContext};
use ratified_postgres::{
    Database, PostgresSink, Staging,
    spi::{PostgresCommitter, PostgresHandle},
};
use ratified_servers::Postgres;

use crate::site::{Number, Place, STAGINGS, client, loss, open, stage, txn};

/// Commits with a new committer and writer, as after a restart.
async fn commit(sink: &PostgresSink<Number>, n: u32, numbers: &[u64]) -> PostgresHandle {
    let (committer, mut writer) = open(sink).await;
    let handle = stage(&mut writer, &txn(n), numbers).await;
    assert_eq!(committer.commit(&txn(n), &handle).await.unwrap(), Committed::Now);
    handle
}

async fn verify(sink: &PostgresSink<Number>, n: u32, handle: &PostgresHandle) -> Result<(), SinkError> {
    sink.committer().await.unwrap().verify_committed(&txn(n), Some(handle)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_table_with_rows_that_is_recreated_or_swapped_is_a_loss_however_long_ago_it_was_written() {
    let server = Place::new().server;
    let changes = [
        ("DROP TABLE low; CREATE TABLE low (LIKE high INCLUDING ALL)", "low was dropped or recreated"),
        ("ALTER TABLE low RENAME TO old; CREATE TABLE low (LIKE high INCLUDING ALL)", "low was renamed to"),
    ];
    for (staging, (change, expected)) in STAGINGS.into_iter().flat_map(|staging| changes.map(|one| (staging, one))) {
        let place = Place::in_server(server.clone());
        let sink = place.sink(staging);
        let run = |sql| server.sql(&format!("SET search_path = {}; {sql}", place.name));
        let first = commit(&sink, 1, &[1]).await;
        let second = commit(&sink, 2, &[]).await;
        run("CREATE TABLE new (LIKE high INCLUDING ALL); DROP TABLE high; ALTER TABLE new RENAME TO high");
        run("DELETE FROM low; VACUUM FULL low; TRUNCATE low; ALTER TABLE low ADD more int");
        verify(&sink, 2, &second).await.unwrap();

        run(change);
        for (n, handle) in [(2, &second), (1, &first)] {
            let error = loss(verify(&sink, n, handle).await);
            assert!(error.contains(expected) && !error.contains("high"), "{error}");
        }
        let database = Database::new(&server.url()).unwrap();
        let moved = PostgresSink::builder(database, [place.table("high")]).name(&place.name).schema("own");
        verify(&moved.build().unwrap(), 2, &second).await.unwrap();
        sink.committer().await.unwrap().verify_committed(&txn(2), None).await.unwrap();
        let third = commit(&sink, 3, &[3]).await;
        verify(&sink, 3, &third).await.unwrap();
    }
    assert_eq!(
        server.sql("SELECT count(*) FROM own.staged WHERE sink LIKE 'tables:%'"),
        "4",
        "outdated records are pruned"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_dump_resumes_and_is_guarded_again_after_its_next_commit() {
    let place = Place::new();
    let sink = place.sink(Staging::Prepared);
    let first = commit(&sink, 1, &[1]).await;
    let dump = place.server.dump();
    place.server.sql(&format!("DROP SCHEMA own, {} CASCADE;\n{dump}", place.name));
    verify(&sink, 1, &first).await.unwrap();
    let second = commit(&sink, 2, &[]).await;
    assert_eq!(place.visible(), [1]);
    place.server.sql(&format!("DROP TABLE {}.low", place.name));
    loss(verify(&sink, 2, &second).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_dump_is_guarded_again_once_a_job_has_opened_it() {
    let place = Place::new();
    let sink = place.sink(Staging::Prepared);
    let first = commit(&sink, 1, &[1]).await;
    let dump = place.server.dump();
    place.server.sql(&format!("DROP SCHEMA own, {} CASCADE;\n{dump}", place.name));
    sink.committer().await.unwrap().fence(&txn(1).client, txn(1).epoch).await.unwrap();
    verify(&sink, 1, &first).await.unwrap();
    place.server.sql(&format!("DROP TABLE {}.low", place.name));
    loss(verify(&sink, 1, &first).await);
}

/// Retries as the runtime does.
async fn settle(
    committer: &PostgresCommitter,
    txn: &TxnContext,
    handle: &PostgresHandle,
) -> Result<Committed, SinkError> {
    loop {
        match committer.commit(txn, handle).await {
            Err(SinkError::Retry { .. }) => tokio::task::yield_now().await,
            settled => return settled,
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_committer_that_reconnects_to_a_lagging_standby_publishes_nothing() {
    let primary = Arc::new(Postgres::start_with(&[("fsync", "off")]));
    let standby = primary.standby();
    let url = primary.url_with(&standby);
    let half = |n| txn(n).with_commit_order(CommitOrder::Concurrent);
    // The commits that the standby has and lacks, and whether the committer only verifies the latter.
    let cases = [
        (Staging::Prepared, 1, Some(2), false),
        (Staging::Ledger, 1, Some(2), true),
        (Staging::Ledger, 5, Some(2), false),
        (Staging::Prepared, 1, None, false),
    ];
    let mut opened = Vec::new();
    for (staging, kept, ..) in cases {
        let place = Place::in_server(primary.clone());
        let sink = place.builder_at(&url, staging).build().unwrap();
        let (committer, mut writer) = open(&sink).await;
        for n in [0, kept] {
            let handle = stage(&mut writer, &half(n), &[n.into()]).await;
            assert_eq!(committer.commit(&half(n), &handle).await.unwrap(), Committed::Now);
        }
        opened.push((place.name, sink, committer));
    }
    standby.fall_behind(&primary);
    for ((_, sink, committer), (_, _, lost, only_verifies)) in opened.iter().zip(cases) {
        let Some(n) = lost else { continue };
        if only_verifies {
            committer.verify_committed(&txn(n), Some(&commit(sink, n, &[2]).await)).await.unwrap();
        } else {
            let handle = stage(&mut sink.writer().await.unwrap(), &half(n), &[2]).await;
            assert_eq!(committer.commit(&half(n), &handle).await.unwrap(), Committed::Now);
        }
    }
    Arc::into_inner(primary).unwrap().fail_over_to(&standby);

    for ((name, sink, committer), (_, kept, lost, _)) in opened.iter().zip(cases) {
        let handle = stage(&mut sink.writer().await.unwrap(), &txn(9), &[9]).await;
        let rows = || standby.sql(&format!("SELECT string_agg(n::text, ' ' ORDER BY n) FROM {name}.low"));
        if let Some(lost) = lost {
            for _ in 0..2 {
                let error = loss(settle(committer, &txn(9), &handle).await);
                assert!(
                    error.starts_with(&format!("commit {} of shop.sink.0 is missing", txn(lost).txn_id)),
                    "{error}"
                );
            }
            assert_eq!(rows(), format!("0 {kept}"));
            committer.claims(&client())[0].store().forget_epoch().await.unwrap();
        }
        assert_eq!(settle(committer, &txn(9), &handle).await.unwrap(), Committed::Now);
        assert_eq!(rows(), format!("0 {kept} 9"));
    }
}
