//! The commands that resolve a stop which PostgreSQL has caused.

use std::{fs, sync::Arc};

use ratified::{
    job::{Command, CommandOptions, JobBuilder, JsonLinesSource},
    prelude::FileSink,
    spi::Point,
};
use serde_json::{Value, json};

use super::*;

type JsonJob = JobBuilder<JsonLinesSource<Value>, PostgresSink<Value>>;

fn job(shop: &Shop, name: &str, sink: impl Fn(PostgresSinkBuilder<Value>) -> PostgresSinkBuilder<Value>) -> JsonJob {
    let path = |suffix| shop.dir.path().join(format!("{name}.{suffix}"));
    let steps = Job::named(name).source(JsonLinesSource::<Value>::new(path("jsonl")));
    let job =
        steps.sink(sink(PostgresSink::table(&shop.database(), name))).dead_letters(FileSink::json(path("rejects")));
    job.coordinator(shop.coordinator.base_url()).stop_on_signals(false).with_commands()
}

fn deliver(shop: &Shop, name: &str, rows: impl IntoIterator<Item = Value>) {
    fs::write(
        shop.dir.path().join(format!("{name}.jsonl")),
        String::from_iter(rows.into_iter().map(|row| format!("{row}\n"))),
    )
    .unwrap();
}

#[tokio::test]
async fn skip_passes_a_row_that_looks_like_a_fault_of_the_table() {
    let shop = Shop::start().await;
    shop.server.sql(
        "CREATE TABLE days (id int, day date) PARTITION BY RANGE (day); CREATE TABLE fields (id int, day date); \
         CREATE TABLE y2024 PARTITION OF days FOR VALUES FROM ('2024-01-01') TO ('2025-01-01')",
    );
    for (name, odd) in [("days", json!({"id": 20, "day": "1970-01-01"})), ("fields", json!({"id": 20, "debug": true}))]
    {
        deliver(
            &shop,
            name,
            (1..=30).map(|id| if id == 20 { odd.clone() } else { json!({"id": id, "day": "2024-03-04"}) }),
        );
        let job = || job(&shop, name, |sink| sink);
        assert_fails(
            job().run().await,
            &format!("{name}.jsonl line 20); fix the cause\n  If only this input is at fault, use `skip`"),
        );
        job().execute(Command::Skip, CommandOptions::default()).await.unwrap();
        job().run().await.unwrap();
        assert_eq!(shop.server.sql(&format!("SELECT count(*), count(*) FILTER (WHERE id = 20) FROM {name}")), "29|0");
    }
}

#[tokio::test]
async fn a_redrive_into_an_upserted_table_needs_consent() {
    let shop = Shop::start().await;
    shop.server.sql("CREATE TABLE prices (id int PRIMARY KEY, cents int CONSTRAINT cap CHECK (cents < 5000))");
    deliver(&shop, "prices", [json!({"id": 1, "cents": 9000}), json!({"id": 1, "cents": 100})]);
    let job = || job(&shop, "prices", |sink| sink.upsert(["id"]));
    job().run().await.unwrap();
    shop.server.sql("ALTER TABLE prices DROP CONSTRAINT cap");
    let redrive = Command::Redrive(shop.dir.path().join("prices.rejects"));
    assert_fails(job().execute(redrive.clone(), CommandOptions::default()).await, "--overwrite");
    assert_eq!(shop.server.sql("TABLE prices"), "1|100");
    job().execute(redrive, CommandOptions::default().overwrite(true)).await.unwrap();
    assert_eq!(shop.server.sql("TABLE prices"), "1|9000");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_rows_of_a_commit_stay_when_its_dead_letters_are_lost() {
    let shop = Shop::start().await;
    shop.server.sql("CREATE TABLE ids (id int)");
    deliver(&shop, "ids", [json!({"id": 1}), json!({"id": "x"}), json!({"id": 2})]);
    let rejects = shop.dir.path().join("ids.rejects");
    let is_lost = Arc::new(std::sync::Once::new());
    let lose = move |point| {
        if point == Point::LocallyCommitted {
            is_lost.call_once(|| fs::remove_dir_all(&rejects).unwrap());
        }
    };
    let job = || job(&shop, "ids", |sink| sink);
    for stopped in [job().sink_options(|options| options.on_point(lose)).run().await, job().run().await] {
        let error = stopped.unwrap_err().to_string();
        assert_eq!(Vec::from_iter(error.split('`').skip(1).step_by(2)), ["accept"], "{error}");
    }
    job().execute(Command::Accept, CommandOptions::default()).await.unwrap();
    job().run().await.unwrap();
    assert_eq!(shop.server.sql("SELECT array_agg(id ORDER BY id) FROM ids"), "{1,2}");
}

#[tokio::test]
async fn a_reload_is_the_first_remedy_only_if_the_job_wrote_every_row() {
    let shop = Shop::start().await;
    shop.server.sql("CREATE TABLE own (id int); CREATE TABLE older AS SELECT 0 AS id");
    for (name, remedy) in [("own", "seek --to start"), ("older", "accept")] {
        deliver(&shop, name, [json!({"id": 1})]);
        job(&shop, name, |sink| sink).require_position(false).run().await.unwrap();
        shop.server.sql(&format!("CREATE TABLE t AS TABLE {name}; DROP TABLE {name}; ALTER TABLE t RENAME TO {name}"));
        let error = job(&shop, name, |sink| sink).run().await.unwrap_err().to_string();
        assert_eq!(error.split('`').nth(1), Some(remedy), "{error}");
    }
}
