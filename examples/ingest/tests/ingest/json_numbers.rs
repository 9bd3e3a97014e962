//! Numbers in a `serde_json::Value`. `scripts/campaign numbers` runs this with serde_json's `arbitrary_precision` too.

use ratified::{
    object_store::arrow::schema::{DataType, Field, Schema},
    prelude::*,
};
use ratified_servers::Postgres;

use super::*;

#[derive(Clone, serde::Deserialize, serde::Serialize)]
struct Event {
    id: i64,
    #[serde(flatten)]
    measure: Measure,
    body: Value,
}

#[derive(Clone, serde::Deserialize, serde::Serialize)]
struct Measure {
    ratio: f64,
}

#[tokio::test(flavor = "multi_thread")]
async fn numbers_reach_tables_files_and_state_unchanged() {
    let events =
        [-1, 9_007_199_254_740_993_i64].map(|id| json!({"id": id, "ratio": 0.5, "body": {"z": 1.5, "a": [id]}}));
    let dir = input("in", "");
    let server = Postgres::start();
    server.sql("CREATE TABLE typed (id bigint, ratio float8, body jsonb); CREATE TABLE untyped (LIKE typed)");
    let database = Database::new(&server.url()).unwrap();
    let path = |name| dir.path().join(name);
    let values = || JsonLinesSource::<Value>::new(path("in"));
    for count in 1..=2 {
        fs::write(path("in"), String::from_iter(events[..count].iter().map(|event| format!("{event}\n")))).unwrap();
        let typed = Job::named("typed").source(JsonLinesSource::<Event>::new(path("in")));
        typed.sink(PostgresSink::table(&database, "typed")).state_in_destination().run().await.unwrap();
        let untyped = Job::named("untyped").source(values()).sink(PostgresSink::table(&database, "untyped"));
        untyped.state_in_destination().run().await.unwrap();
        let lagged =
            Job::named("lagged").source(values()).stateful(State::version(1), |last: &mut Value, event, emit| {
                emit.push(std::mem::replace(last, event));
                Ok(())
            });
        lagged.sink(FileSink::json(path("out"))).state_dir(path("state")).run().await.unwrap();
    }
    let parse = |text: String| Vec::from_iter(text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()));
    for table in ["typed", "untyped"] {
        assert_eq!(parse(server.sql(&format!("SELECT to_jsonb(t) FROM {table} t ORDER BY id"))), events);
    }
    assert_eq!(parse(output(&dir)), [Value::Null, events[0].clone()]);

    let columns =
        [("id", DataType::Int64), ("ratio", DataType::Float64)].map(|(name, kind)| Field::new(name, kind, false));
    let schema = std::sync::Arc::new(Schema::new(columns.to_vec()));
    fs::create_dir(path("lake")).unwrap();
    let sink = ObjectStoreSink::local(path("lake"), "rows".parse().unwrap(), Parquet::batches(schema.clone()));
    let job = Job::named("lake").source(JsonLinesSource::new(path("in")).batches(schema)).sink(sink.build().unwrap());
    job.state_dir(path("lake.state")).run().await.unwrap();
    let rows = python(&dir, "import pyarrow.parquet as pq\nresult = pq.read_table('lake/rows').to_pylist()");
    assert_eq!(rows, json!(events.map(|event| json!({"id": event["id"], "ratio": 0.5}))));
}
