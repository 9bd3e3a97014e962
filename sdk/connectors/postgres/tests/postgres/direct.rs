//! Settling a direct commit. The testkit has the checks that apply to every sink.

use std::{sync::Arc, time::Duration};

use futures_util::future::join;
use ratified::{Committed, SinkCommitter, SinkError, SinkWriter, TwoPhaseSink, protocol::Outcome};
use ratified_postgres::{
    Database, PostgresSink, PostgresSinkBuilder, Staging,
    spi::{PostgresCommitter, PostgresHandle, PostgresWriter},
};
use ratified_servers::{Cutter, Postgres, postgres::JOB_ROLE};

use crate::{
    connections::client,
    site::{Number, Place, stage, txn, until},
};

const DEFAULT_SERVER: [(&str, &str); 2] = [("fsync", "off"), ("max_prepared_transactions", "0")];

fn place() -> Place {
    let place = Place::in_server(Arc::new(Postgres::start_with(&DEFAULT_SERVER)));
    place.server.sql(&format!(
        "CREATE ROLE {JOB_ROLE} LOGIN; CREATE SCHEMA own AUTHORIZATION {JOB_ROLE}; \
         GRANT USAGE ON SCHEMA {0} TO {JOB_ROLE}; GRANT INSERT ON ALL TABLES IN SCHEMA {0} TO {JOB_ROLE}",
        place.name
    ));
    place
}

fn builder(place: &Place, url: &str) -> PostgresSinkBuilder<Number> {
    PostgresSink::builder(Database::new(url).unwrap(), [place.table("low")]).schema("own")
}

async fn open(sink: PostgresSinkBuilder<Number>) -> (PostgresCommitter, PostgresWriter<Number>) {
    let sink = sink.build().unwrap();
    (sink.committer().await.unwrap(), sink.direct_writer().await.unwrap().unwrap().writer)
}

async fn commit(writer: &mut PostgresWriter<Number>, n: u32) -> PostgresHandle {
    let handle = stage(writer, &txn(n), &[n.into()]).await;
    writer.decide(&txn(n), &handle).await.unwrap();
    handle
}

#[track_caller]
fn assert_unknown(settled: Result<Option<Outcome>, SinkError>, why: &str) {
    assert!(matches!(&settled, Err(SinkError::Rejected(cause)) if cause.to_string().contains(why)), "{settled:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_ordinary_role_ends_a_frozen_owner_behind_a_pooler_and_a_dropped_one_holds_nothing() {
    let place = place();
    let pooler = place.server.pooler("pool_mode = transaction");
    let url = pooler.url_as(JOB_ROLE);
    let (committer, mut frozen) = open(builder(&place, &url)).await;
    let handle = stage(&mut frozen, &txn(1), &[1]).await;
    assert!(handle.is_direct());
    assert_eq!(committer.settle(&txn(1), &handle).await.unwrap(), Some(Outcome::Aborted));
    assert!(matches!(frozen.decide(&txn(1), &handle).await, Err(SinkError::Retry { .. })));

    let (_, mut killed) = open(builder(&place, &url)).await;
    commit(&mut killed, 2).await;
    stage(&mut killed, &txn(3), &[3]).await;
    let holds = format!(
        "SELECT EXISTS (SELECT FROM pg_locks WHERE relation = '{}.low'::regclass), EXISTS (SELECT FROM \
         pg_stat_activity WHERE usename = '{JOB_ROLE}' AND coalesce(backend_xid, backend_xmin) IS NOT NULL)",
        place.name
    );
    assert_eq!(place.server.sql(&holds), "t|t");
    drop(killed);
    until(&place.server, &holds, "f|f").await;
    assert_eq!((place.visible(), place.prepared()), (vec![2], String::new()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn settling_never_presumes_an_outcome() {
    let place = place();
    let url = place.server.url();
    let cutter = Cutter::start(place.server.address());
    let (committer, mut writer) = open(builder(&place, &url)).await;

    // The response to the commit is lost.
    let (_, mut unheard) = open(builder(&place, &place.server.url_at(cutter.address()))).await;
    let first = stage(&mut unheard, &txn(1), &[1]).await;
    cutter.lose_responses("'decide'");
    assert!(matches!(unheard.decide(&txn(1), &first).await, Err(SinkError::Retry { .. })));
    assert_eq!(committer.settle(&txn(1), &first).await.unwrap(), Some(Outcome::Committed));

    // A transaction that cannot be found by its name holds the marker.
    let holder = client(&url).await;
    let marker = format!("INSERT INTO own.marker VALUES ('main', '{}', '{}')", txn(2).client, txn(2).txn_id);
    holder.batch_execute(&format!("BEGIN; {marker}")).await.unwrap();
    let second = txn(2);
    let commits_late = async {
        until(&place.server, "SELECT count(*) FROM pg_locks WHERE NOT granted", "1").await;
        holder.batch_execute("COMMIT").await.unwrap();
    };
    assert_eq!(join(committer.settle(&second, &first), commits_late).await.0.unwrap(), Some(Outcome::Committed));

    let (elsewhere, _) = open(builder(&place, &url).schema("other")).await;
    assert_unknown(elsewhere.settle(&txn(1), &first).await, "another database or control schema");

    let aborted = stage(&mut writer, &txn(3), &[3]).await;
    let last = commit(&mut writer, 4).await;
    let (pruning, _) = open(builder(&place, &url).keep_markers(1, Duration::ZERO)).await;
    assert_eq!(pruning.commit(&txn(4), &last).await.unwrap(), Committed::Already);
    assert_eq!(place.server.sql("SELECT count(*) FROM own.marker"), "1");
    assert_unknown(committer.settle(&txn(1), &first).await, "were pruned");
    assert_eq!(committer.settle(&txn(3), &aborted).await.unwrap(), Some(Outcome::Aborted));
    assert_eq!(place.visible(), [1, 4]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_promoted_standby_settles_by_the_commits_that_it_has() {
    let place = place();
    let standby = place.server.standby();
    let (_, mut writer) = open(builder(&place, &place.server.url())).await;
    let replicated = commit(&mut writer, 1).await;
    standby.fall_behind(&place.server);
    let lost = commit(&mut writer, 2).await;
    standby.sql("SELECT pg_promote()");
    let (committer, _) = open(builder(&place, &standby.url())).await;
    assert_eq!(committer.settle(&txn(1), &replicated).await.unwrap(), Some(Outcome::Committed));
    assert_eq!(committer.settle(&txn(2), &lost).await.unwrap(), Some(Outcome::Aborted));
    assert!(committer.commit(&txn(2), &lost).await.unwrap_err().is_lost());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unsafe_defaults_are_overridden_behind_a_pooler_and_a_restart_is_noticed() {
    let mut place = place();
    place.server.sql(&format!(
        "ALTER TABLE {}.low ADD settings text DEFAULT concat_ws(' ', current_setting('synchronous_commit'), \
         current_setting('idle_in_transaction_session_timeout'), current_setting('transaction_isolation')); \
         ALTER ROLE {JOB_ROLE} SET synchronous_commit = off; \
         ALTER ROLE {JOB_ROLE} SET idle_in_transaction_session_timeout = 1; \
         ALTER ROLE {JOB_ROLE} SET default_transaction_isolation = serializable",
        place.name
    ));
    let pooler = place.server.pooler("pool_mode = transaction\nserver_login_retry = 0");
    let (committer, mut writer) = open(builder(&place, &pooler.url_as(JOB_ROLE))).await;
    commit(&mut writer, 1).await;
    assert_eq!(place.server.sql(&format!("SELECT settings FROM {}.low", place.name)), "on 0 read committed");

    Arc::get_mut(&mut place.server).unwrap().crash();
    let listed = committer.list_visible(&txn(1).client).await;
    assert!(matches!(listed, Err(SinkError::Retry { .. })), "{listed:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_chosen_staging_and_row_security_rule_out_a_direct_commit() {
    let place = place();
    let url = place.server.url().replace("tester@", &format!("{JOB_ROLE}@"));
    for staging in [Staging::Prepared, Staging::Ledger] {
        assert!(builder(&place, &url).staging(staging).build().unwrap().direct_writer().await.unwrap().is_none());
    }
    let message = builder(&place, &url).upsert(["n"]).build().unwrap().writer().await.unwrap_err().to_string();
    assert!(message.contains("ALTER SYSTEM") && message.contains("direct_commit(true)"), "{message}");
    place.server.sql(&format!("ALTER TABLE {}.low ENABLE ROW LEVEL SECURITY", place.name));
    assert!(builder(&place, &url).build().unwrap().direct_writer().await.unwrap().is_none());
}
