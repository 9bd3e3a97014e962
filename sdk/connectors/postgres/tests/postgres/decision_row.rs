//! [`DecisionRow`], which resolves the check-back of a half message (a message that stays invisible until the sender's
//! local transaction commits). The tests race a check against the local transaction in every order.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use ratified::{
    CoordinatorApi,
    half::{HalfId, HalfMessages, HalfState},
    protocol::{EndReason, Verdict},
    sinks::file::{FileSink, read_target},
};
use ratified_coordinator::{Config, Coordinator};
use ratified_postgres::{
    Database, DecisionRow,
    tokio_postgres::{Client, NoTls, error::SqlState},
};
use ratified_protocol::Check;
use ratified_servers::Postgres;

use crate::site::txn;

struct Shop {
    server: Arc<Postgres>,
    decisions: DecisionRow,
}

impl Shop {
    async fn open() -> Self {
        let server = Arc::new(Postgres::start());
        let decisions = DecisionRow::new(Database::new(&server.url()).unwrap(), "payments").unwrap();
        decisions.make().await.unwrap();
        decisions.make().await.unwrap();
        server.sql("CREATE TABLE charged (n bigint)");
        Self { server, decisions }
    }

    /// A connection of the service itself.
    async fn client(&self) -> Client {
        let (client, connection) = self
            .server
            .url()
            .parse::<ratified_postgres::tokio_postgres::Config>()
            .unwrap()
            .connect(NoTls)
            .await
            .unwrap();
        tokio::spawn(connection);
        client
    }

    /// Runs a check in the background.
    fn spawn_check(&self, n: u32) -> tokio::task::JoinHandle<Verdict> {
        let decisions = self.decisions.clone();
        tokio::spawn(async move { decisions.answer(&check(n)).await.unwrap() })
    }

    /// Waits until the check is blocked by the local transaction.
    async fn until_waiting(&self) {
        let server = self.server.clone();
        let waits = move || server.sql("SELECT count(*) FROM pg_locks WHERE NOT granted") == "1";
        tokio::task::spawn_blocking(move || while !waits() {}).await.unwrap();
    }
}

fn id(n: u32) -> HalfId {
    HalfId::new("payments~a".parse().unwrap(), txn(n).txn_id)
}

fn check(n: u32) -> Check {
    Check::new(id(n).client, id(n).txn_id, 1)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_check_and_a_local_transaction_agree_in_every_order() {
    let shop = Shop::open().await;
    let mut client = shop.client().await;

    // The local transaction commits before the check.
    let local = client.transaction().await.unwrap();
    local.execute("INSERT INTO charged VALUES (1)", &[]).await.unwrap();
    shop.decisions.commit_in(&local, &id(1)).await.unwrap();
    local.commit().await.unwrap();
    assert_eq!(shop.decisions.answer(&check(1)).await.unwrap(), Verdict::Commit);

    // The check comes first. The local transaction then cannot commit.
    assert_eq!(shop.decisions.answer(&check(2)).await.unwrap(), Verdict::Abort);
    let local = client.transaction().await.unwrap();
    local.execute("INSERT INTO charged VALUES (2)", &[]).await.unwrap();
    let error = shop.decisions.commit_in(&local, &id(2)).await.unwrap_err();
    assert_eq!(error.code(), Some(&SqlState::UNIQUE_VIOLATION));
    drop(local);

    // The check arrives during the local transaction, which commits.
    let local = client.transaction().await.unwrap();
    local.execute("INSERT INTO charged VALUES (3)", &[]).await.unwrap();
    shop.decisions.commit_in(&local, &id(3)).await.unwrap();
    let pending_check = shop.spawn_check(3);
    shop.until_waiting().await;
    local.commit().await.unwrap();
    assert_eq!(pending_check.await.unwrap(), Verdict::Commit);

    // The check arrives during the local transaction, which rolls back.
    let local = client.transaction().await.unwrap();
    local.execute("INSERT INTO charged VALUES (4)", &[]).await.unwrap();
    shop.decisions.commit_in(&local, &id(4)).await.unwrap();
    let pending_check = shop.spawn_check(4);
    shop.until_waiting().await;
    local.rollback().await.unwrap();
    assert_eq!(pending_check.await.unwrap(), Verdict::Abort);

    assert_eq!(shop.server.sql("SELECT n FROM charged ORDER BY n"), "1\n3");
    for (n, verdict) in [(1, Verdict::Commit), (2, Verdict::Abort), (3, Verdict::Commit), (4, Verdict::Abort)] {
        assert_eq!(shop.decisions.answer(&check(n)).await.unwrap(), verdict, "asked again");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_check_that_times_out_returns_unknown_and_the_local_transaction_can_still_commit() {
    let shop = Shop::open().await;
    let mut client = shop.client().await;
    let local = client.transaction().await.unwrap();
    shop.decisions.commit_in(&local, &id(1)).await.unwrap();
    let database = Database::new(&shop.server.url()).unwrap();
    let hasty = DecisionRow::new(database, "payments").unwrap().lock_timeout(Duration::from_millis(1));
    assert_eq!(hasty.answer(&check(1)).await.unwrap(), Verdict::Unknown);
    let newest = "SELECT max(backend_start) FROM pg_stat_activity WHERE application_name = 'ratified-half'";
    let session = shop.server.sql(newest);
    assert_ne!(session, "", "it is kept for the next check");
    assert_eq!(hasty.answer(&check(1)).await.unwrap(), Verdict::Unknown);
    assert_eq!(shop.server.sql(newest), session);
    local.commit().await.unwrap();
    assert_eq!(shop.decisions.answer(&check(1)).await.unwrap(), Verdict::Commit);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_instances_messages_are_decided_by_the_database_and_rows_are_compared_with_messages() {
    let shop = Shop::open().await;
    let dir = tempfile::tempdir().unwrap();
    let coordinator = Coordinator::start(Config::local(dir.path().join("data"))).await.unwrap();
    let out = dir.path().join("out");
    // A check before the local transaction begins would correctly return ABORT, so return UNKNOWN until then.
    let has_begun = Arc::new(AtomicBool::new(false));
    let messages = async |instance: &str| {
        let sink = FileSink::json_lines(&out, "payments".parse().unwrap()).build().unwrap();
        let api = CoordinatorApi::new(&coordinator.base_url()).unwrap();
        let decisions = shop.decisions.clone();
        let has_begun = has_begun.clone();
        let builder =
            HalfMessages::builder("payments".parse().unwrap(), instance, sink, api).serve_checks(move |check| {
                let decisions = decisions.clone();
                let has_begun = has_begun.load(Ordering::SeqCst);
                async move { if has_begun { decisions.answer(&check).await } else { Ok(Verdict::Unknown) } }
            });
        let often = Duration::from_millis(20);
        builder.checks(Duration::from_millis(1), often).takeover(often).open().await.unwrap()
    };
    let mut client = shop.client().await;
    let dead = messages("a").await;
    let charged = dead.send(vec!["charged"]).await.unwrap();
    let lost = dead.send(vec!["lost"]).await.unwrap();
    let local = client.transaction().await.unwrap();
    shop.decisions.commit_in(&local, charged.id()).await.unwrap();
    local.commit().await.unwrap();
    has_begun.store(true, Ordering::SeqCst);
    let charged = charged.id().clone();
    let lost = lost.id().clone();
    drop(dead);

    let other = messages("b").await;
    let by_check = HalfState::Rollback(Some(EndReason::CheckBack.into()));
    for (id, expected) in [(&charged, HalfState::Committed), (&lost, by_check)] {
        let mut state = other.state_of(id).await.unwrap();
        while state == HalfState::Unknown {
            state = other.state_of(id).await.unwrap();
        }
        assert_eq!(state, expected);
    }
    while read_target(&out, &"payments".parse().unwrap()).unwrap_or_default() != b"\"charged\"\n" {
        tokio::task::yield_now().await;
    }

    // A local transaction whose message no longer exists.
    let stray = HalfId::new("payments~a".parse().unwrap(), txn(9).txn_id);
    shop.decisions.commit_in(&client, &stray).await.unwrap();
    let tended = shop.decisions.tend(&other).await.unwrap();
    assert_eq!((tended.settled, tended.removed, tended.differing), (2, 0, vec![stray.clone()]));
    shop.server.sql("UPDATE payments.half_decision SET written_at = now() - interval '8 days'");
    let tended = shop.decisions.tend(&other).await.unwrap();
    assert_eq!((tended.settled, tended.removed, tended.differing), (0, 2, vec![]));
    let left = shop.server.sql("SELECT txn_id, outcome, message FROM payments.half_decision");
    assert_eq!(left, format!("{}|COMMIT|DIFFERS", stray.txn_id), "it stays");
    drop(other);
    coordinator.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn added_columns_are_tolerated_and_a_newer_format_is_rejected() {
    let shop = Shop::open().await;
    shop.server
        .sql("ALTER TABLE payments.half_decision ADD extra text; COMMENT ON TABLE payments.half_decision IS 'ours'");
    assert_eq!(shop.decisions.answer(&check(1)).await.unwrap(), Verdict::Abort);
    shop.server.sql("COMMENT ON TABLE payments.half_decision IS 'ratified-format=2'");
    let error = shop.decisions.answer(&check(2)).await.unwrap_err().to_string();
    assert!(error.contains("has format version 2"), "{error}");
    assert_eq!(shop.server.sql("SELECT count(*) FROM payments.half_decision"), "1");
}
