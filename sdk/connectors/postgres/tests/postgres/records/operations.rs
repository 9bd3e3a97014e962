//! Changes to the database under a job: altered tables, restores, later conflicts and newer control tables.

use ratified::{CommitOrder, Committed, SinkCommitter, SinkWriter, sinks::composite::Composite};

use super::*;
use crate::site::{Place, STAGINGS, open, stage, txn};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_ledger_never_rounds_to_the_old_type_of_a_widened_column() {
    let mut shop = Shop::start().await;
    shop.reset("ALTER TABLE orders ALTER amount TYPE numeric(10, 2)");
    let sink = shop.sink(Staging::Ledger, 0).build().unwrap();
    let committer = sink.committer().await.unwrap();
    let mut writer = sink.writer().await.unwrap();
    let rows = || vec![Row { amount: 0.0049, ..order(1) }];
    let mut handle = writer.begin(&txn(1)).await.unwrap();
    shop.server.sql("ALTER TABLE orders ALTER amount TYPE numeric(12, 4)");
    writer.write(&txn(1), &mut handle, rows()).await.unwrap();
    let error = writer.pre_commit(&txn(1), &mut handle).await.unwrap_err();
    assert!(error.to_string().contains("column types changed"), "{error}");

    let mut handle = writer.begin(&txn(2)).await.unwrap();
    writer.write(&txn(2), &mut handle, rows()).await.unwrap();
    writer.pre_commit(&txn(2), &mut handle).await.unwrap();
    assert_eq!(committer.commit(&txn(2), &handle).await.unwrap(), Committed::Now);
    assert_eq!(shop.server.sql("SELECT amount FROM orders"), "0.0049");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_database_is_noticed_even_after_commits_of_only_a_position() {
    let mut shop = Shop::start().await;
    for (staging, empty_inputs) in STAGINGS.into_iter().zip([0, 2]) {
        shop.reset("");
        let copy = |row: &Row, rows: &mut Vec<Row>| rows.push(row.clone());
        let sink = Composite::builder().member("db", shop.sink(staging, 0).build().unwrap(), copy).build().unwrap();
        let inputs = [singly([1, 2].map(order)), vec![vec![]; empty_inputs], singly([order(3)])].concat();
        let run = |count: usize| shop.job_on(sink.clone(), &inputs[..count]).run();
        for count in 1..inputs.len() {
            run(count).await.unwrap();
        }
        let last = shop.server.sql("SELECT txn_id FROM ratified.marker ORDER BY 1 DESC LIMIT 1");
        shop.server
            .sql(&format!("DELETE FROM ratified.marker WHERE txn_id = '{last}'; DELETE FROM orders WHERE id = 2"));
        let error = run(inputs.len()).await.unwrap_err().to_string();
        assert!(error.contains(&format!("commit {last} of shop")), "{error}");
        assert_eq!(shop.ids(), "|1|");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_statement_in_the_error_resolves_a_conflict_after_the_decision() {
    let place = Place::new();
    let (committer, mut writer) = open(&place.sink(Staging::Ledger)).await;
    let handle = stage(&mut writer, &txn(1), &[1, 2, 2, 3]).await;
    place.server.sql(&format!("CREATE UNIQUE INDEX ON {}.low (n)", place.name));
    let error = committer.commit(&txn(1), &handle).await.unwrap_err().to_string();
    place.server.sql(&error.split_once("aside: ").unwrap().1.replace("<condition>", "ratified_seq = 2"));
    assert_eq!(committer.commit(&txn(1), &handle).await.unwrap(), Committed::Now);
    assert_eq!(place.visible(), [1, 2, 3]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn additions_to_the_control_tables_are_tolerated_and_a_newer_format_is_an_error() {
    let place = Place::new();
    let sink = place.sink(Staging::Ledger);
    open(&sink).await;
    for table in ["marker", "owner", "staged"] {
        place.server.sql(&format!("ALTER TABLE own.{table} ADD note text, ADD level int NOT NULL DEFAULT 0"));
    }
    let (committer, mut writer) = open(&sink).await;
    let handle = stage(&mut writer, &txn(1), &[1]).await;
    let edit = |change: &str| {
        place
            .server
            .sql(&format!("UPDATE own.staged SET parts = jsonb_build_array((parts::jsonb -> 0) {change}) WHERE id > 0"))
    };
    edit(r#"|| '{"version": 2, "added": true}'"#);
    let error = committer.commit(&txn(1), &handle).await.unwrap_err();
    assert!(error.to_string().contains("version 2"), "{error}");
    edit("- 'version' - 'seq'");
    assert_eq!(committer.commit(&txn(1), &handle).await.unwrap(), Committed::Now);
    assert_eq!(place.visible(), [1]);
    for (change, cause) in [
        ("ALTER TABLE own.owner ALTER level DROP DEFAULT", "level integer"),
        ("COMMENT ON TABLE own.marker IS 'ratified format 2'", "has format 2"),
    ] {
        place.server.sql(change);
        let error = sink.committer().await.unwrap_err();
        assert!(error.to_string().contains(cause), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_marker_of_a_half_message_outlives_a_thousand_later_commits_at_any_setting() {
    let place = Place::new();
    let sink = place.builder(Staging::Prepared).keep_markers(1, Duration::ZERO).build().unwrap();
    let half = |n| txn(n).with_commit_order(CommitOrder::Concurrent);
    // All of these have greater ids.
    let commit_others = |count: u32| {
        place.server.sql(&format!(
            "INSERT INTO own.marker (sink, client, txn_id, seen_at) SELECT '{}', '{}', ('f' || \
             substr(md5(random()::text), 2))::uuid, now() - n * interval '1 microsecond' FROM generate_series(1, \
             {count}) n",
            place.name,
            half(1).client
        ))
    };
    let mut handles = Vec::new();
    for (n, before) in [(1, 3000), (2, 1000)] {
        let (committer, mut writer) = open(&sink).await;
        handles.push(stage(&mut writer, &half(n), &[n.into()]).await);
        commit_others(before);
        assert_eq!(committer.commit(&half(n), handles.last().unwrap()).await.unwrap(), Committed::Now);
        assert_eq!(committer.commit(&half(1), &handles[0]).await.unwrap(), Committed::Already);
    }
    assert_eq!(place.server.sql("SELECT count(*) FROM own.marker"), "2000");
}
