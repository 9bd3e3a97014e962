//! JSON's null and NULL, from change capture through a `serde_json::Value` to a table. Each test needs its own process.

use std::{collections::BTreeMap, fmt::Debug, fs};

use ratified::{Cause, job::Job, sinks::file::FileSink};
use ratified_postgres::{Database, PostgresSink, cdc::Change};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::Value;

use super::{mirror::Mirror, reader::*};

const ROWS: &str = "SELECT string_agg(coalesce(doc::text, 'NULL'), ' ' ORDER BY id) FROM t";

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Row<T> {
    id: i32,
    doc: T,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Flattened<T> {
    #[serde(flatten)]
    row: T,
}

async fn with_documents(values: &str) -> Mirror {
    let mirror = Mirror::new("CREATE TABLE t (id int PRIMARY KEY, doc jsonb); CREATE PUBLICATION p FOR TABLE t").await;
    mirror.server.sql(&format!(
        "INSERT INTO t SELECT n, doc FROM unnest(ARRAY[{values}]::jsonb[]) WITH ORDINALITY AS u (doc, n)"
    ));
    mirror
}

/// Returns the dead letters.
async fn copy<T>(mirror: &Mirror) -> Result<Vec<String>, String>
where
    T: Serialize + DeserializeOwned + Debug + Clone + Send + Sync + 'static,
{
    let target = Database::new(&mirror.server.url().replace("/postgres?", "/target?"));
    let (sink, rejects) = (PostgresSink::table(&target.unwrap(), "t"), tempfile::tempdir().unwrap());
    let job = Job::named("documents").source(source(&mirror.server).until_caught_up(true));
    let row = |change: Change| change.after().map(|row| row.deserialize::<T>()).transpose();
    let job = job.try_flat_map(move |change| Ok(row(change).map_err(Cause::invalid_record)?));
    let job = job.sink(sink).dead_letters(FileSink::json(rejects.path())).coordinator(mirror.coordinator.base_url());
    job.run().await.map_err(|error| error.to_string())?;
    let files = fs::read_dir(rejects.path()).unwrap().map(|entry| entry.unwrap().path());
    let texts = files
        .filter(|path| path.extension().is_some_and(|end| end == "jsonl"))
        .map(|path| fs::read_to_string(path).unwrap());
    Ok(texts.collect::<String>().lines().map(str::to_owned).collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_untyped_row_keeps_null_and_rejects_the_document_null() {
    let mirror = with_documents(r#"NULL, 'null', '"1"', '[null]'"#).await;
    let letters = copy::<Value>(&mirror).await.unwrap();
    assert!(letters.len() == 1 && letters[0].contains("could become a missing value"), "{letters:?}");
    assert_eq!(mirror.target(ROWS), r#"NULL "1" [null]"#);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_column_that_is_not_null_gets_the_document_null() {
    let mirror = with_documents("'null', '1'").await;
    mirror.target("ALTER TABLE t ALTER doc SET NOT NULL");
    assert_eq!(copy::<Value>(&mirror).await, Ok(vec![]));
    assert_eq!(mirror.target(ROWS), "null 1");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_column_that_is_not_null_rejects_null() {
    let mirror = with_documents("NULL, '1'").await;
    mirror.target("ALTER TABLE t ALTER doc SET NOT NULL");
    assert!(copy::<Value>(&mirror).await.unwrap_err().contains("may be a missing value"));
    assert_eq!(mirror.target(ROWS), "");
}

#[tokio::test(flavor = "multi_thread")]
async fn null_in_a_plain_value_stops_the_job_and_the_remedy_is_exact() {
    #[derive(Debug, Clone, Serialize, Deserialize)]
    struct Plain {
        id: i32,
        doc: Value,
    }
    let mirror = with_documents(r#"NULL, 'null', '"1"'"#).await;
    let error = copy::<Plain>(&mirror).await.unwrap_err();
    assert!(error.contains("field \"doc\"") && error.contains("Option<String>"), "{error}");
    assert_eq!(copy::<Row<Option<String>>>(&mirror).await, Ok(vec![]));
    assert_eq!(mirror.target(ROWS), r#"NULL null "1""#);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_document_null_stops_a_sink_that_could_not_announce_its_untyped_fields() {
    #[derive(Debug, Clone, Serialize, Deserialize)]
    struct Hidden {
        #[serde(flatten)]
        fields: Value,
    }
    let mirror = with_documents("'null'").await;
    assert!(copy::<Hidden>(&mirror).await.unwrap_err().contains("Option<String>"));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_option_keeps_both_nulls() {
    let mirror = with_documents("NULL, 'null'").await;
    assert_eq!(copy::<BTreeMap<String, Option<Value>>>(&mirror).await, Ok(vec![]));
    assert_eq!(mirror.target(ROWS), "NULL null");
}

#[tokio::test]
async fn a_flattened_option_gets_the_document_null_and_the_position_records_it() {
    let mirror = with_documents("'null'").await;
    let mut reader = Reader::after_snapshot(&mirror.server).await;
    let row = reader.committed[0].after().unwrap();
    assert_eq!(row.deserialize::<Flattened<Row<Option<Value>>>>().unwrap().row.doc, Some(Value::Null));
    assert_eq!(row.deserialize::<Flattened<Row<Option<Vec<u8>>>>>().unwrap().row.doc, None);
    reader.run(source(&mirror.server)).await.unwrap();
    assert_eq!(serde_json::json!(reader.position)["ambiguous"], 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flattened_string_is_rejected_where_it_would_not_get_the_text() {
    #[derive(Debug, Clone, Serialize, Deserialize)]
    #[serde(untagged)]
    enum Known {
        Row(Row<Option<String>>),
        Other(Value),
    }
    let mirror = with_documents(r#"NULL, 'null', '"1"'"#).await;
    let letters = copy::<Known>(&mirror).await.unwrap();
    assert!(letters.len() == 2 && letters.iter().all(|letter| letter.contains("in a plain struct")), "{letters:?}");
    assert_eq!(mirror.target(ROWS), "NULL");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flattened_value_rejects_a_number_that_it_would_quote() {
    let mirror = with_documents(r#"'[12345678901234567.89]', '"word"', '[1]'"#).await;
    assert_eq!(copy::<Flattened<Row<Option<Value>>>>(&mirror).await.unwrap().len(), 1);
    assert_eq!(mirror.target(ROWS), r#""word" [1]"#);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_enum_of_documents_gets_the_content_of_a_string() {
    #[derive(Debug, Clone, Serialize, Deserialize)]
    #[serde(untagged)]
    enum Content {
        One(String),
        Many(Vec<String>),
    }
    let mirror = with_documents(r#"'"1"', '["a"]'"#).await;
    assert_eq!(copy::<Row<Content>>(&mirror).await, Ok(vec![]));
    assert_eq!(mirror.target(ROWS), r#""1" ["a"]"#);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_boxed_string_is_the_text_of_a_document() {
    let mirror = with_documents(r#"NULL, 'null', '"1"', '[1]'"#).await;
    assert_eq!(copy::<Row<Option<Box<str>>>>(&mirror).await, Ok(vec![]));
    assert_eq!(mirror.target(ROWS), r#"NULL null "1" [1]"#);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_newtype_is_rejected_where_it_would_not_get_the_text() {
    #[derive(Debug, Clone, Serialize, Deserialize)]
    struct Text(String);
    let mirror = with_documents(r#"NULL, '"1"'"#).await;
    let letters = copy::<Row<Option<Text>>>(&mirror).await.unwrap();
    assert!(letters.len() == 1 && letters[0].contains("a newtype would change"), "{letters:?}");
    assert_eq!(mirror.target(ROWS), "NULL");
}
