//! JSON's null and NULL, from change capture through a `serde_json::Value` to a table.

use std::{collections::BTreeMap, fmt::Debug, fs};

use ratified::{
    Cause, SinkError, TwoPhaseSink, author::Capabilities, job::Job, sinks::file::FileSink, spi::CapabilitiesExt as _,
    testkit::MemorySink,
};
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
    let sink = PostgresSink::table(&target.unwrap(), "t");
    let rejects = tempfile::tempdir().unwrap();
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
async fn an_untyped_row_merges_both_nulls_into_null() {
    let mirror = with_documents(r#"NULL, 'null', '"1"', '[null]'"#).await;
    assert_eq!(copy::<Value>(&mirror).await, Ok(vec![]));
    assert_eq!(mirror.target(ROWS), r#"NULL NULL "1" [null]"#);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_column_that_is_not_null_gets_the_document_null() {
    let mirror = with_documents("NULL, 'null', '1'").await;
    mirror.target("ALTER TABLE t ALTER doc SET NOT NULL");
    assert_eq!(copy::<Value>(&mirror).await, Ok(vec![]));
    assert_eq!(mirror.target(ROWS), "null null 1");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plain_value_is_its_document_whatever_other_jobs_of_the_process_have_read() {
    for _ in 0..2 {
        let mirror = with_documents(r#"NULL, 'null', '"1"'"#).await;
        assert_eq!(copy::<Row<Value>>(&mirror).await, Ok(vec![]));
        assert_eq!(mirror.target(ROWS), r#"null null "1""#);
        let mirror = with_documents("NULL, 'null'").await;
        assert_eq!(copy::<Value>(&mirror).await, Ok(vec![]));
        assert_eq!(mirror.target(ROWS), "NULL NULL");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flattened_value_is_its_document() {
    let mirror = with_documents("'null'").await;
    assert_eq!(copy::<Flattened<Row<Value>>>(&mirror).await, Ok(vec![]));
    assert_eq!(mirror.target(ROWS), "null");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_audit_log_has_the_document_null_for_a_missing_row() {
    let mirror = with_documents("NULL").await;
    let target = Database::new(&mirror.server.url().replace("/postgres?", "/target?")).unwrap();
    let job = Job::named("audit").source(source(&mirror.server).until_caught_up(true));
    let job = job.map(|change: Change| {
        change.after().unwrap().deserialize::<Value>().unwrap();
        Row { id: 1, doc: change.before().map_or(Value::Null, |row| row.deserialize().unwrap()) }
    });
    job.sink(PostgresSink::table(&target, "t")).coordinator(mirror.coordinator.base_url()).run().await.unwrap();
    assert_eq!(mirror.target(ROWS), "null");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_option_keeps_both_nulls() {
    let mirror = with_documents("NULL, 'null'").await;
    assert_eq!(copy::<BTreeMap<String, Option<Value>>>(&mirror).await, Ok(vec![]));
    assert_eq!(mirror.target(ROWS), "NULL null");
}

#[tokio::test]
async fn a_flattened_option_gets_the_document_null() {
    let mirror = with_documents("'null'").await;
    let reader = Reader::after_snapshot(&mirror.server).await;
    let row = reader.committed[0].after().unwrap();
    assert_eq!(row.deserialize::<Flattened<Row<Option<Value>>>>().unwrap().row.doc, Some(Value::Null));
    assert_eq!(row.deserialize::<Flattened<Row<Option<Vec<u8>>>>>().unwrap().row.doc, None);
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

/// A sink that declares what an Avro sink with a `Json` field does.
struct TakesJsonText<S>(S);

#[async_trait::async_trait]
impl<S: TwoPhaseSink> TwoPhaseSink for TakesJsonText<S> {
    type Record = S::Record;
    type Handle = S::Handle;
    type Writer = S::Writer;
    type Committer = S::Committer;

    fn capabilities(&self) -> Capabilities {
        self.0.capabilities().takes_json_text(|| async { Ok(true) })
    }

    async fn writer(&self) -> Result<S::Writer, SinkError> {
        self.0.writer().await
    }

    async fn committer(&self) -> Result<S::Committer, SinkError> {
        self.0.committer().await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quoted_document_is_an_error_if_the_sink_would_unquote_it() {
    let mirror = with_documents(r#"'"1"', '"word"'"#).await;
    let sink = MemorySink::<Value>::new();
    let job = Job::named("relay").source(source(&mirror.server).until_caught_up(true));
    let job = job.map(|change: Change| {
        let row = change.after().unwrap();
        assert!(row.deserialize::<Row<String>>().is_ok());
        row.deserialize::<Row<Value>>().map_or_else(|error| error.to_string().contains("quotes").into(), |row| row.doc)
    });
    job.sink(TakesJsonText(sink.clone())).coordinator(mirror.coordinator.base_url()).run().await.unwrap();
    assert_eq!(sink.visible(), [Value::from(true), Value::from("word")]);
}
