//! CHECK constraints, column defaults, nullability and partition paths.

use std::{fs, sync::Arc};

use ratified_delta::{
    DeltaSink,
    arrow::array::{ArrayRef, Int64Array, RecordBatch},
};
use ratified_runtime::{
    Committed, ErrorScope, SinkWriter as _, TwoPhaseSink as _, author::UnknownFields, spi::WriterRecordHooks as _,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{
    Delta,
    features::{action, create, field, run_python},
    suite::{Lake, Row, append, assert_stops, commit, new_txn, row, stage},
};

fn ids(values: Vec<i64>) -> RecordBatch {
    RecordBatch::try_from_iter([("id", Arc::new(Int64Array::from(values)) as ArrayRef)]).unwrap()
}

#[tokio::test]
async fn a_row_that_violates_a_constraint_is_an_invalid_record() {
    let lake = Lake::<Delta>::start(false);
    lake.append(1).await;
    lake.tool
        .call("add_constraint", json!(["valid", "id BETWEEN 1 AND 9 AND (label IS NULL OR label IN ('l0', 'l1'))"]));
    let mut writer = lake.sink().writer().await.unwrap();
    let txn = new_txn();
    let mut handle = writer.begin(&txn).await.unwrap();
    for bad in [row(10), Row { id: 2, label: Some("other".to_owned()) }] {
        let error = writer.try_write(&txn, &mut handle, &mut vec![row(5), bad]).await.unwrap().unwrap_err();
        assert_eq!((error.scope(), error.record_index()), (ErrorScope::Record, Some(1)));
        assert!(error.to_string().contains("delta.constraints.valid"), "{error}");
    }
    writer.write(&txn, &mut handle, vec![row(2)]).await.unwrap();
    writer.pre_commit(&txn, &mut handle).await.unwrap();
    assert_eq!(lake.commit(&(txn, handle)).await.unwrap(), Committed::Now);

    let error = stage(&DeltaSink::batches(lake.table()), vec![ids(vec![3, 4, 0]), ids(vec![5])]).await.unwrap_err();
    assert_eq!(error.record_index(), Some(0), "the index of the batch, not of its row");
    append(&DeltaSink::records(lake.table()).unknown_fields(UnknownFields::Add), vec![json!({"id": 3, "new": 1})])
        .await;
    assert_eq!(lake.ids(), [1, 2, 3]);
    for _ in 0..10 {
        lake.append(4).await;
    }
    // Only the sink's log checkpoint still has the metadata.
    let table = lake.directory().await;
    (0..=9).for_each(|version| fs::remove_file(table.join(format!("_delta_log/{version:020}.json"))).unwrap());
    let kept = "print(t.protocol().min_writer_version, list(t.metadata().configuration))";
    assert_eq!(run_python(&table, kept), "3 ['delta.constraints.valid']");
}

#[tokio::test]
async fn an_omitted_column_gets_a_constant_default_and_any_other_default_needs_a_value() {
    #[derive(Serialize)]
    struct Skipping {
        id: i64,
        #[serde(skip_serializing_if = "Option::is_none")]
        n: Option<i64>,
    }
    let table = tempfile::tempdir().unwrap();
    let table = table.path();
    let default = |name, kind, sql| field(name, kind, json!({"CURRENT_DEFAULT": sql}));
    let fields = [default("id", "long", "rand()"), default("n", "long", "7"), default("price", "decimal(4,2)", "1.5")];
    create(table, &[], &["allowColumnDefaults"], json!({}), &fields, &[]);
    append(&DeltaSink::records(table), vec![json!({"id": 1}), json!({"id": 2, "n": null, "price": "3"})]).await;
    append(&DeltaSink::records(table), vec![Skipping { id: 3, n: None }]).await;
    append(&DeltaSink::batches(table), vec![ids(vec![4])]).await;
    assert_stops(stage(&DeltaSink::records(table), vec![json!({"n": 1})]).await, "omits column \"id\"");
    let read = "print(*sorted(','.join(map(str, r.values())) for r in t.to_pyarrow_table().to_pylist()))";
    assert_eq!(run_python(table, read), "1,7,1.50 2,None,3.00 3,7,1.50 4,7,1.50");
}

#[tokio::test]
async fn only_fields_outside_optional_structs_and_arrays_are_required() {
    #[derive(Serialize, Deserialize)]
    struct Inner {
        x: i32,
    }
    #[derive(Serialize, Deserialize)]
    struct Outer {
        always: Inner,
        maybe: Option<Inner>,
        list: Vec<Inner>,
        map: std::collections::BTreeMap<String, Inner>,
    }
    let table = tempfile::tempdir().unwrap();
    DeltaSink::<Outer>::records(table.path()).create_table().writer().await.unwrap();
    let schema: Value =
        serde_json::from_str(action(table.path(), 0, "metaData")["schemaString"].as_str().unwrap()).unwrap();
    let has_required = |field: &Value| field["type"].to_string().contains("false");
    assert_eq!(
        schema["fields"].as_array().unwrap().iter().map(has_required).collect::<Vec<_>>(),
        [true, false, false, false]
    );
}

#[tokio::test]
async fn a_commit_that_an_earlier_release_staged_keeps_its_path() {
    let lake = Lake::<Delta>::start(false);
    let sink = lake.sink().partition_by(["label"]);
    let city = |id| vec![Row { id, label: Some("New York".to_owned()) }];
    let (txn, handle) = stage(&lake.sink().partition_by(["label"]), city(1)).await.unwrap();
    let path = lake.files("note.json").await.remove(0);
    let note = fs::read_to_string(&path)
        .unwrap()
        .replace("New%20York", "New_York")
        .replace(r#""version":2"#, r#""version":1"#);
    fs::write(path, &note).unwrap();
    let mut handle = json!(handle);
    handle["content"]["note"]["crc32"] = crc32fast::hash(note.as_bytes()).into();
    assert_eq!(commit(&sink, &(txn, serde_json::from_value(handle).unwrap())).await.unwrap(), Committed::Now);
    append(&sink, city(2)).await;
    append(&sink, vec![Row { id: 3, label: Some("東".repeat(100)) }]).await;

    let table = lake.directory().await;
    let paths = [1, 2, 3].map(|version| action(&table, version, "add")["path"].as_str().unwrap().to_owned());
    assert_eq!(
        paths.map(|path| path.split("part-").next().unwrap().to_owned()),
        ["label=New_York/", "label=New%2520York/", ""]
    );
    assert_eq!(
        lake.tool.lines(),
        ["1,New York".to_owned(), "2,New York".to_owned(), format!("3,{}", "東".repeat(100))]
    );
}
