//! Hosted databases: a gateway's own errors, CockroachDB, and an imitation of TimescaleDB.

use ratified_servers::gateway::{Gateway, Refusal};
use serde_json::{Value, json};

use super::*;

fn through(gateway: &Gateway, shop: &Shop) -> PostgresSinkBuilder<Value> {
    PostgresSink::table(&Database::new(&shop.server.url_at(gateway.address())).unwrap(), "t")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_waits_for_its_gateway_but_not_for_a_wrong_setup() {
    let mut shop = Shop::start().await;
    shop.create("CREATE TABLE t (id int)");
    let gateway = Gateway::start(shop.server.address());
    let (mut sender, source) = ratified::job::channel::<Value, u64>(10);
    let job = Job::named("hosted").source(source.keep_copies()).sink(through(&gateway, &shop));
    let running = job.state_in_destination().stop_on_signals(false).run();
    let outage = async {
        sender.send(1, json!({"id": 1})).await.unwrap();
        sender.until_durable(&1).await.unwrap();
        gateway.refuse(Some(Refusal::Postgres("XX000", "(EDBHANDLEREXITED) DbHandler exited")));
        sender.send(2, json!({"id": 2})).await.unwrap();
        while gateway.refused() < 4 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        gateway.refuse(None);
        drop(sender);
        Ok(())
    };
    tokio::try_join!(running, outage).unwrap();
    assert_eq!(shop.rows(), "(1) (2)");

    shop.create("CREATE TABLE t (id int)");
    let records = [json!({"id": 1})];
    gateway.refuse(Some(Refusal::Postgres("XX000", "(ENOTFOUND) tenant/user job.shop not found")));
    assert_fails(shop.load(through(&gateway, &shop), &records, 1).await, "check the user and the password");
    gateway.refuse(None);
    gateway.report_parameter("crdb_version");
    assert_fails(shop.load(through(&gateway, &shop), &records, 1).await, "the server is CockroachDB");
    assert_eq!(shop.rows(), "");
}

const CHUNK: &str = "CREATE SCHEMA IF NOT EXISTS _timescaledb_internal; \
    CREATE TABLE _timescaledb_internal._hyper_1_1_chunk (CONSTRAINT \"1_1_t_pkey\" PRIMARY KEY (id)) INHERITS (t)";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upsert_starts_again_once_its_hypertable_has_a_chunk() {
    let mut shop = Shop::start().await;
    shop.create("CREATE TABLE t (id int PRIMARY KEY, n int)");
    let records = [json!({"id": 1, "n": 1}), json!({"id": 1, "n": 2})];
    assert_eq!(shop.load(shop.table().upsert(["id"]), &records[..1], 1).await, Ok(0));
    shop.server.sql(CHUNK);
    assert_eq!(shop.load(shop.table().upsert(["id"]), &records, 1).await, Ok(0));
    assert_eq!(shop.rows(), "(1,2)");

    shop.server.sql("CREATE TABLE archive () INHERITS (t)");
    assert_fails(shop.load(shop.table().upsert(["id"]), &records, 1).await, "table archive inherits from it");
}

/// A CHECK raises the extension's error, because a trigger would change whom the sink blames.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_duplicate_in_a_new_chunk_is_a_dead_letter() {
    let mut shop = Shop::start().await;
    shop.create(
        "CREATE FUNCTION in_chunk(id int) RETURNS bool LANGUAGE plpgsql AS $$ BEGIN IF id = 2 THEN INSERT INTO \
         _timescaledb_internal._hyper_1_1_chunk VALUES (0), (0); END IF; RETURN true; END $$; CREATE TABLE t (id int \
         PRIMARY KEY CHECK (in_chunk(id))); CREATE SCHEMA _timescaledb_internal; CREATE TABLE \
         _timescaledb_internal._hyper_1_1_chunk (id int CONSTRAINT \"1_1_t_pkey\" PRIMARY KEY)",
    );
    let records = [1, 2, 3].map(|id| json!({"id": id}));
    assert_eq!(shop.load(shop.table(), &records, 1).await, Ok(1));
    assert_eq!(shop.rows(), "(1) (3)");
}
