//! Table features, log checkpoints and statistics.

use std::{fs, path::Path, process::Command};

use ratified_delta::{DeltaSink, arrow::parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder};
use ratified_runtime::{
    Committed, ErrorScope, SinkCommitter as _, SinkWriter as _, TwoPhaseSink as _, author::UnknownFields,
};
use ratified_servers::python;
use serde_json::{Value, json};

use crate::{
    Delta,
    suite::{Lake, Row, append, assert_stops, commit, new_txn, row, stage},
};

pub(crate) fn field(name: &str, data_type: impl Into<Value>, metadata: Value) -> Value {
    json!({"name": name, "type": data_type.into(), "nullable": true, "metadata": metadata})
}

/// Creates a table with features that `deltalake` cannot enable.
pub(crate) fn create(
    table: &Path,
    reader: &[&str],
    writer: &[&str],
    configuration: Value,
    fields: &[Value],
    partitions: &[&str],
) {
    let writer = [reader, writer].concat();
    let actions = [
        json!({"commitInfo": {"inCommitTimestamp": 1}}),
        json!({"protocol": {"minReaderVersion": 3, "minWriterVersion": 7, "readerFeatures": reader,
            "writerFeatures": writer}}),
        json!({"metaData": {
            "id": "id", "format": {"provider": "parquet", "options": {}}, "partitionColumns": partitions,
            "schemaString": json!({"type": "struct", "fields": fields}).to_string(), "configuration": configuration,
        }}),
    ];
    fs::create_dir_all(table.join("_delta_log")).unwrap();
    fs::write(table.join(format!("_delta_log/{:020}.json", 0)), actions.map(|action| action.to_string()).join("\n"))
        .unwrap();
}

pub(crate) fn action(table: &Path, version: u64, kind: &str) -> Value {
    let log = fs::read_to_string(table.join(format!("_delta_log/{version:020}.json"))).unwrap();
    log.lines().find_map(|line| serde_json::from_str::<Value>(line).unwrap().get(kind).cloned()).unwrap()
}

#[tokio::test]
async fn unsupported_features_are_rejected_at_open_by_name() {
    let lake = Lake::<Delta>::start(false);
    for (method, arguments, name) in [
        ("set_property", ["delta.setTransactionRetentionDuration", "interval 1 days"], "setTransactionRetention"),
        ("add_constraint", ["odd", "id % 2 = 1"], "delta.constraints.odd"),
    ] {
        lake.next_table();
        lake.append(1).await;
        lake.tool.call(method, json!(arguments));
        assert_stops(lake.sink().committer().await, name);
    }
    for (reader, writer, metadata, name) in [
        (&[][..], "generatedColumns", json!({"delta.generationExpression": "1"}), "generatedColumns"),
        (&[], "identityColumns", json!({"delta.identity.start": 1}), "identityColumns"),
        (&[], "clustering", json!({}), "feature: clustering"),
        (&[], "invariants", json!({"delta.invariants": "{}"}), "invariants"),
        (&[], "futureWriterFeature", json!({}), "futureWriterFeature"),
        (&["futureFeature"], "appendOnly", json!({}), "futureFeature"),
        (&["catalogManaged"], "inCommitTimestamp", json!({}), "catalogManaged"),
    ] {
        let table = tempfile::tempdir().unwrap();
        let configuration = json!({"delta.enableInCommitTimestamps": "true"});
        create(
            table.path(),
            reader,
            &[writer, "checkConstraints"],
            configuration,
            &[field("id", "long", metadata)],
            &[],
        );
        assert_stops(DeltaSink::<Row>::records(table.path()).committer().await, name);
    }
}

#[tokio::test]
async fn column_mapping_row_tracking_and_commit_timestamps_are_written() {
    let mapped = |name, data_type: Value, id: u32| {
        let metadata = json!({"delta.columnMapping.id": id, "delta.columnMapping.physicalName": format!("col-{id}")});
        field(name, data_type, metadata)
    };
    let nested = json!({"type": "struct", "fields": [mapped("x", json!("long"), 3)]});
    let fields = [mapped("label", json!("string"), 1), mapped("nested", nested, 2)];
    let configuration = json!({
        "delta.columnMapping.mode": "name",
        "delta.columnMapping.maxColumnId": "3",
        "delta.enableInCommitTimestamps": "true",
    });
    let table = tempfile::tempdir().unwrap();
    let table = table.path();
    let writer = ["inCommitTimestamp", "rowTracking", "domainMetadata", "appendOnly"];
    create(table, &["columnMapping", "deletionVectors"], &writer, configuration, &fields, &["label"]);
    let records = [json!(5), json!(null), json!(-2)].map(|x| json!({"label": "a", "nested": {"x": x}}));
    append(&DeltaSink::records(table), records.into()).await;

    let add = action(table, 1, "add");
    assert_eq!((&add["partitionValues"], &add["baseRowId"]), (&json!({"col-1": "a"}), &json!(0)));
    let x = |value| json!({"col-2": {"col-3": value}});
    assert_eq!(
        serde_json::from_str::<Value>(add["stats"].as_str().unwrap()).unwrap(),
        json!({"numRecords": 3, "nullCount": x(1), "minValues": x(-2), "maxValues": x(5), "tightBounds": true})
    );
    assert!(action(table, 1, "commitInfo")["inCommitTimestamp"].as_i64().unwrap() > 1);

    let adding = DeltaSink::records(table).unknown_fields(UnknownFields::Add);
    append(&adding, vec![json!({"label": "a", "nested": {"y z": 1}})]).await;
    assert_eq!(action(table, 2, "metaData")["configuration"]["delta.columnMapping.maxColumnId"], "4");
    let file = fs::File::open(table.join(action(table, 3, "add")["path"].as_str().unwrap())).unwrap();
    let file = ParquetRecordBatchReaderBuilder::try_new(file).unwrap();
    let ids = file.parquet_schema().columns().iter().map(|column| column.self_type().get_basic_info().id());
    assert_eq!(ids.collect::<Vec<_>>(), [3, 4]);
}

#[tokio::test]
async fn the_sinks_own_checkpoint_replaces_the_log() {
    let lake = Lake::<Delta>::start(false);
    let sink = lake.sink().partition_by(["label"]);
    let mut all = Vec::new();
    for id in 0..10 {
        all.push(append(&sink, vec![row(id)]).await);
    }
    for version in 0..10 {
        fs::remove_file(lake.directory().await.join(format!("_delta_log/{version:020}.json"))).unwrap();
    }
    assert_eq!(lake.commit(&all[0]).await.unwrap(), Committed::Already);
    append(&sink, vec![row(10)]).await;
    assert_eq!(lake.ids(), (0..=10).collect::<Vec<_>>());
}

#[tokio::test]
async fn a_partition_value_that_would_be_read_as_null_is_an_invalid_record() {
    let table = tempfile::tempdir().unwrap();
    let sink = DeltaSink::records(table.path()).create_table().partition_by(["label"]);
    let error = stage(&sink, vec![Row { id: 1, label: Some(String::new()) }]).await.unwrap_err();
    assert_eq!(error.scope(), ErrorScope::Record, "{error}");
}

#[tokio::test]
async fn invalid_locations_and_damaged_logs_are_permanent_errors() {
    let table = tempfile::tempdir().unwrap();
    let log = table.path().join("_delta_log/00000000000000000000.json");
    fs::create_dir(log.parent().unwrap()).unwrap();
    fs::write(&log, "not JSON").unwrap();
    for (location, text) in [
        (table.path(), "check its _delta_log"),
        (&log, "is a file"),
        (Path::new(""), "invalid table location"),
        (Path::new("other://bucket/table"), "not supported"),
    ] {
        assert_stops(DeltaSink::<Row>::records(location).create_table().committer().await, text);
    }
}

#[tokio::test]
async fn a_restore_during_a_commit_leaves_a_gap_in_the_log_with_two_remedies() {
    let lake = Lake::<Delta>::start(false);
    lake.append(1).await;
    lake.append(2).await;
    let log = lake.directory().await.join("_delta_log");
    let [lost, late] = [2, 3].map(|version| log.join(format!("{version:020}.json")));
    let copy = fs::read(&lost).unwrap();
    let restored = lost.clone();
    let sink = lake.sink().on_request(move |request| {
        fs::remove_file(&restored).unwrap();
        request
    });
    let staged = lake.stage(3).await;
    assert_stops(commit(&sink, &staged).await, "lacks version 2");

    fs::write(&lost, copy).unwrap();
    assert_eq!(lake.commit(&staged).await.unwrap(), Committed::Already);
    assert_eq!(lake.ids(), [1, 2, 3]);

    fs::remove_file(lost).unwrap();
    assert_stops(lake.commit(&staged).await, "remove the files of later versions");
    fs::remove_file(late).unwrap();
    assert!(lake.commit(&staged).await.unwrap_err().is_lost());
    assert_eq!(lake.ids(), [1]);
}

fn write_commit(table: &Path, version: u64, action: &Value) {
    fs::write(table.join(format!("_delta_log/{version:020}.json")), action.to_string()).unwrap();
}

/// Runs Python statements on the `deltalake` table `t`, and returns their output.
pub(crate) fn run_python(table: &Path, code: &str) -> String {
    // Arrow's threads sometimes abort a normal exit of the interpreter.
    let exit = "sys.stdout.flush(); os._exit(0)";
    let script = format!("import os, sys, deltalake, pyarrow; t = deltalake.DeltaTable(sys.argv[1]); {code}\n{exit}");
    let output = Command::new(python()).args(["-c", &script]).arg(table).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

#[tokio::test]
async fn dropping_a_constraint_frees_a_decided_commit_and_appends_reach_the_change_feed() {
    let lake = Lake::<Delta>::start(false);
    lake.append(1).await;
    let running = lake.sink().committer().await.unwrap();
    let table = lake.directory().await;
    let (txn, handle) = lake.stage(2).await;
    lake.tool.call("add_constraint", json!(["small", "id < 2"]));
    assert_stops(running.commit(&txn, &handle).await, "delta.constraints.small");
    run_python(&table, "t.alter.drop_constraint('small')");
    assert_eq!(running.commit(&txn, &handle).await.unwrap(), Committed::Now);
    lake.tool.call("set_property", json!(["delta.enableChangeDataFeed", "true"]));
    lake.append(3).await;
    assert_eq!(lake.ids(), [1, 2, 3]);
    let feed = "c = pyarrow.table(t.load_cdf(5).read_all()).to_pydict(); print(c['id'], c['_change_type'])";
    assert_eq!(run_python(&table, feed), "[3] ['insert']");
}

/// Commits the table's first metadata again, with column mapping and these names for `Row`'s columns and a third.
fn map_columns(table: &Path, version: u64, names: [&str; 3]) {
    let fields = [(1, "long"), (2, "string"), (3, "string")].into_iter().zip(names).map(|((id, kind), name)| {
        field(
            name,
            kind,
            json!({"delta.columnMapping.id": id, "delta.columnMapping.physicalName": format!("col-{id}")}),
        )
    });
    let mut metadata = action(table, 0, "metaData");
    metadata["schemaString"] = json!({"type": "struct", "fields": Vec::from_iter(fields)}).to_string().into();
    metadata["configuration"] = json!({"delta.columnMapping.mode": "name", "delta.columnMapping.maxColumnId": "3"});
    write_commit(table, version, &json!({"metaData": metadata}));
}

#[tokio::test]
async fn unused_features_allow_appends_and_log_checkpoints_keep_the_protocol() {
    let listed: &[&str] = &["invariants", "checkConstraints", "generatedColumns", "identityColumns"];
    let protected: &[&str] = &["appendOnly", "checkpointProtection"];
    let protocols = [(1, 4, None), (2, 5, None), (2, 6, None), (1, 7, Some(listed)), (1, 7, Some(protected))];
    for (reader, writer, features) in protocols {
        let table = tempfile::tempdir().unwrap();
        let (table, sink) = (table.path(), DeltaSink::records(table.path()).create_table().partition_by(["label"]));
        sink.writer().await.unwrap();
        let protocol = json!({"minReaderVersion": reader, "minWriterVersion": writer, "writerFeatures": features});
        write_commit(table, 1, &json!({"protocol": protocol}));
        if writer == 5 {
            map_columns(table, 2, ["id", "label", "other"]);
        }
        for id in 0..10 {
            append(&sink, vec![row(id)]).await;
        }
        (0..=9).for_each(|version| fs::remove_file(table.join(format!("_delta_log/{version:020}.json"))).unwrap());
        let read = "p = t.protocol(); q = deltalake.QueryBuilder().register('t', t); \
            r = pyarrow.table(q.execute('select sum(id), max(label) from t').read_all()); \
            print(p.min_writer_version, len(p.writer_features or []), r[0][0], r[1][0])";
        assert_eq!(run_python(table, read), format!("{writer} {} 45 l1", features.map_or(0, |listed| listed.len())));
    }
}

#[tokio::test]
async fn an_open_transaction_fails_when_its_columns_swap_names() {
    let table = tempfile::tempdir().unwrap();
    let table = table.path();
    create(table, &["columnMapping"], &[], json!({}), &[field("id", "long", json!({}))], &[]);
    map_columns(table, 1, ["id", "label", "other"]);
    let mut writer = DeltaSink::records(table).writer().await.unwrap();
    let txn = new_txn();
    let mut handle = writer.begin(&txn).await.unwrap();
    map_columns(table, 2, ["id", "other", "label"]);
    writer.write(&txn, &mut handle, vec![row(1)]).await.unwrap();
    assert_stops(writer.pre_commit(&txn, &mut handle).await, "took the name \"label\"");
}
