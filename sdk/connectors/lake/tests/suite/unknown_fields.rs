//! Fields that the table has no column for.

use std::sync::Arc;

use ratified_lake::{
    LakeSink,
    arrow::{
        array::{ArrayRef, Int16Array, Int64Array, RecordBatch},
        schema::{DataType, Field, Schema},
    },
    format::TableFormat as _,
};
use ratified_runtime::{
    Committed, ErrorScope, SinkError, SinkWriter as _, TwoPhaseSink as _, author::UnknownFields,
    spi::WriterRecordHooks as _,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{Fixture, Lake, append, assert_stops, commit, new_txn, stage};

fn sink<X: Fixture>(lake: &Lake<X>, policy: UnknownFields) -> LakeSink<X::Format, Value> {
    let item = Field::new_struct("element", vec![Field::new("sku", DataType::Utf8, true)], true);
    let columns = vec![Field::new("id", DataType::Int64, false), Field::new_list("items", item, true)];
    LakeSink::records(lake.table()).create_table_with(Arc::new(Schema::new(columns))).unknown_fields(policy)
}

fn sorted_lines(lake: &Lake<impl Fixture>) -> Vec<String> {
    // PyIceberg reads a null list of structs as an empty one, so an empty `items` is shown as null.
    let as_null = |line: String| if line[1..].starts_with(",[]") { line.replacen("[]", "None", 1) } else { line };
    let mut lines: Vec<_> = lake.tool.lines().into_iter().map(as_null).collect();
    lines.sort();
    lines
}

pub(crate) async fn stop_reject_or_ignore(lake: &Lake<impl Fixture>) {
    for record in [json!({"id": 1, "coupon": null}), json!({"id": 2, "items": [{"coupon": 5, "sku": "a"}]})] {
        assert_stops(stage(&sink(lake, UnknownFields::default()), vec![record.clone()]).await, "\"coupon\"");
        let rejected = stage(&sink(lake, UnknownFields::Reject), vec![record.clone()]).await.unwrap_err();
        assert_eq!(rejected.scope(), ErrorScope::Record, "{rejected}");
        append(&sink(lake, UnknownFields::Ignore), vec![record]).await;
    }
    assert_eq!(sorted_lines(lake), ["1,None", "2,[{'sku': 'a'}]"]);
}

pub(crate) async fn columns_are_added_within_a_transaction(lake: &Lake<impl Fixture>) {
    let sink = sink(lake, UnknownFields::Add).partition_by(["id"]).column_type("day", DataType::Date32);
    let earlier = stage(&sink, vec![json!({"id": 0})]).await.unwrap();
    let mut writer = sink.writer().await.unwrap();
    let txn = new_txn();
    let mut handle = writer.begin(&txn).await.unwrap();
    for (mut records, is_accepted) in [
        (vec![json!({"id": 1, "never": null})], true),
        (vec![json!({"id": 9, "tags": []})], false),
        (vec![json!({"id": "bad", "price": "x", "items": [{"n": 1}]})], false),
        (vec![json!({"id": 9, "tags": [1, "x"]})], false),
        (vec![json!({"id": 1, "price": 1, "tags": []}), json!({"id": 2, "price": 2.5, "tags": ["a"]})], true),
        (vec![json!({"id": 9, "price": "free"})], false),
        (vec![json!({"id": 3, "day": "2024-01-31", "items": [{"n": {"ok": true}}]})], true),
    ] {
        let tried = writer.try_write(&txn, &mut handle, &mut records).await.unwrap();
        assert_eq!(tried.is_ok(), is_accepted, "{records:?}: {tried:?}");
    }
    writer.pre_commit(&txn, &mut handle).await.unwrap();
    for staged in [(txn, handle), earlier] {
        assert_eq!(commit(&sink, &staged).await.unwrap(), Committed::Now);
    }
    let expected = [
        "0,None,None,None,None",
        "1,None,1.0,[],None",
        "1,None,None,None,None",
        "2,None,2.5,['a'],None",
        "3,[{'sku': None, 'n': {'ok': True}}],None,None,2024-01-31",
    ];
    assert_eq!(sorted_lines(lake), expected);
    assert_stops(stage(&sink, vec![json!({"id": 4, "Price": 1})]).await, "only in case");
}

pub(crate) async fn structs_and_batches_keep_their_types<X: Fixture>(lake: &Lake<X>) {
    #[derive(Serialize, Deserialize)]
    struct Wider {
        id: u64,
        weight: f32,
    }
    lake.append(1).await;
    let wider = LakeSink::<X::Format, _>::records(lake.table()).create_table().unknown_fields(UnknownFields::Add);
    append(&wider, vec![Wider { id: 2, weight: 0.1 }]).await;
    let batch = |name| {
        let columns: [(_, ArrayRef); 2] =
            [("id", Arc::new(Int64Array::from(vec![3]))), (name, Arc::new(Int16Array::from(vec![7])))];
        vec![RecordBatch::try_from_iter(columns).unwrap()]
    };
    let batches = |policy| LakeSink::<X::Format, _>::batches(lake.table()).unknown_fields(policy);
    assert_stops(stage(&batches(UnknownFields::Stop), batch("n")).await, "\"n\"");
    append(&batches(UnknownFields::Add), batch("n")).await;
    append(&batches(UnknownFields::Ignore), batch("other")).await;
    assert_eq!(
        sorted_lines(lake),
        ["1,l1,None,None", "2,None,0.10000000149011612,None", "3,None,None,7", "3,None,None,None"]
    );
}

pub(crate) async fn workers_race_to_add_columns(lake: &Lake<impl Fixture>) {
    let worker = async |id: u64| {
        let sink = sink(lake, UnknownFields::Add).name(format!("w{id}"));
        append(&sink, vec![json!({"id": id, "shared": id, format!("own{id}"): id})]).await
    };
    tokio::join!(worker(1), worker(2), worker(3));
    for (name, expected) in [("shared", 6), ("own1", 1), ("own2", 2), ("own3", 3)] {
        let values = lake.tool.call("column", json!([name]));
        assert_eq!(values.as_array().unwrap().iter().filter_map(Value::as_u64).sum::<u64>(), expected, "{name}");
    }
}

/// The table changes after the transaction has begun. Only an addition lets the transaction continue.
pub(crate) async fn an_open_transaction_follows_an_added_column<X: Fixture>(lake: &Lake<X>) {
    lake.append(1).await;
    let sink = LakeSink::<X::Format, Value>::records(lake.table());
    for (column, is_repartitioned) in [("a", false), ("b", true)] {
        let mut writer = sink.writer().await.unwrap();
        let txn = new_txn();
        let mut handle = writer.begin(&txn).await.unwrap();
        writer.write(&txn, &mut handle, vec![json!({"id": 2, "label": "x"})]).await.unwrap();
        lake.tool.call("add_column", json!([column, false]));
        if is_repartitioned {
            lake.tool.call("repartition", json!(["label"]));
        }
        let written = writer.write(&txn, &mut handle, vec![json!({"id": 3, "label": "x", column: 5})]).await;
        if is_repartitioned {
            assert!(matches!(written, Err(SinkError::Retry { .. })), "{written:?}");
        } else {
            written.and(writer.pre_commit(&txn, &mut handle).await).unwrap();
            assert_eq!(commit(&sink, &(txn, handle)).await.unwrap(), Committed::Now);
        }
    }
    assert_eq!(sorted_lines(lake), ["1,l1,None,None", "2,x,None,None", "3,x,5,None"]);
}

pub(crate) async fn a_rejected_record_adds_no_column<X: Fixture>(lake: &Lake<X>) {
    let fields = |numbers: std::ops::Range<u32>| {
        let names = numbers.map(|number| format!("f{number}")).chain(["id".to_owned()]);
        names.map(|name| (name, 1)).collect::<Value>()
    };
    let columns = async || lake.table().load().await.unwrap().unwrap().layout().unwrap().schema().fields().len();
    let adding = sink(lake, UnknownFields::Add);
    for (record, reason) in [
        (fields(0..900), "more than 500 columns"),
        (fields(0..5000), "more than 500 columns"),
        (json!({"id": 1, "items": [fields(0..900)]}), "more than 500 columns"),
        (json!({"id": 1, "\n".repeat(900_000): 1}), "255 characters"),
    ] {
        let error = stage(&adding, vec![json!({"id": 1, "good": 1}), record]).await.unwrap_err();
        let text = error.to_string();
        assert!(error.scope() == ErrorScope::Record && text.contains(reason) && text.len() < 500, "{text}");
    }
    let without_id: [(_, ArrayRef); 2] =
        [("id", Arc::new(Int64Array::from(vec![None]))), ("n", Arc::new(Int16Array::from(vec![7])))];
    let batches = LakeSink::<X::Format, _>::batches(lake.table()).unknown_fields(UnknownFields::Add);
    let error = stage(&batches, vec![RecordBatch::try_from_iter(without_id).unwrap()]).await.unwrap_err();
    assert_eq!(error.scope(), ErrorScope::Record, "{error}");
    assert_eq!(columns().await, 2);

    // Columns that another writer adds during the transaction do not count.
    let mut writer = adding.writer().await.unwrap();
    let txn = new_txn();
    let mut handle = writer.begin(&txn).await.unwrap();
    stage(&sink(lake, UnknownFields::Add), vec![fields(0..500)]).await.unwrap();
    writer.write(&txn, &mut handle, vec![fields(0..501)]).await.unwrap();
    assert_eq!(columns().await, 503);
}
