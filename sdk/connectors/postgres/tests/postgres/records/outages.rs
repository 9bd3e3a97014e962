//! A supervised job whose source and sink databases go down.

use std::sync::{Arc, Mutex};

use ratified::job::Source as _;
use ratified_postgres::PostgresSource;
use serde_json::{Value, json};

use super::*;

fn source(database: Database, query: &str) -> PostgresSource<Value> {
    PostgresSource::new(database, query, "id", |row| Ok(json!({"id": row.get::<_, i32>("id")}))).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_copies_each_row_once_across_crashes_of_its_database() {
    let mut shop = Shop::start().await;
    shop.create("CREATE TABLE input AS SELECT generate_series(1, 400) AS id; CREATE TABLE t (id int)");
    let source = source(shop.database(), "TABLE input");
    let sink = shop.table();
    let server = Arc::new(Mutex::new(shop.server));
    let crashed = server.clone();
    let steps = Mutex::new(vec![PostgresStep::Prepare, PostgresStep::Commit, PostgresStep::Copy]);
    let sink = sink.on_step(move |step| {
        if steps.lock().unwrap().pop_if(|next| *next == step).is_some() {
            tokio::task::block_in_place(|| crashed.lock().unwrap().crash());
        }
    });
    let job = Job::named("copy").source(source).sink(sink).coordinator(shop.coordinator.base_url());
    let summary = job.stop_on_signals(false).batch_records(10).checkpoint_records(20).run().await.unwrap();
    assert!(summary.restarts > 0);
    assert_eq!(server.lock().unwrap().sql("SELECT count(*), count(DISTINCT id) FROM t"), "400|400");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_an_outage_is_a_temporary_error_of_the_source() {
    let mut shop = Shop::start().await;
    assert!(!source(shop.database(), "TABLE missing").seek(None).await.unwrap_err().is_temporary());
    let mut source = source(shop.database(), "SELECT generate_series(1, 3) AS id");
    source.seek(None).await.unwrap();
    source.read(1).await.unwrap();
    let position = source.position();
    shop.server.kill();
    assert!(source.read(1).await.unwrap_err().is_temporary());
    shop.server.start_again();
    source.seek(Some(&position)).await.unwrap();
    source.read(1).await.unwrap();
    assert_eq!(source.describe(&source.position()), "id = 2");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_internal_error_of_the_server_stops_the_job_and_blames_no_record() {
    let mut shop = Shop::start().await;
    let failing = trigger("t", "IF NEW.id = 2 THEN RAISE 'cache lookup failed' USING ERRCODE = 'XX000'; END IF");
    shop.create(&format!("CREATE TABLE t (id int); {failing}"));
    let job = Job::named("copy").source(MemorySource::new([1, 2, 3].map(|id| json!({"id": id})))).sink(shop.table());
    let job = job.dead_letters(ratified::sinks::file::FileSink::json(shop.dir.path().join("rejects")));
    let job = job.retry_policy(ratified::job::RetryPolicy::default().max_restarts_without_progress(0));
    let error =
        job.coordinator(shop.coordinator.base_url()).stop_on_signals(false).run().await.unwrap_err().to_string();
    assert!(error.starts_with("the sink failed") && error.contains("XX000"), "{error}");
    assert_eq!(shop.server.sql("SELECT count(*) FROM t"), "0");
}
