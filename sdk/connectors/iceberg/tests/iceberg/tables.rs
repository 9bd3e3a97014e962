//! Behaviour that only Iceberg has, against Apache's catalog.

use std::{
    fs::{self, File},
    process::Command,
    sync::Mutex,
};

use ratified_iceberg::{IcebergSink, IcebergTable, arrow::parquet::arrow::arrow_reader::ParquetRecordBatchReader};
use ratified_lake::format::TableFormat;
use ratified_runtime::{Committed, SinkWriter, TwoPhaseSink};
use ratified_servers::{IcebergCatalog, python, table_tool::TableTool};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::suite::{self, Staged, append};

#[derive(Serialize, Deserialize)]
struct Row {
    id: i32,
    city: String,
}

fn row(id: i32) -> Row {
    Row { id, city: "Oslo".to_owned() }
}

async fn prepare(sink: &IcebergSink<Row>, id: i32) -> Staged {
    suite::stage(sink, vec![row(id)]).await.unwrap()
}

async fn commit(sink: &IcebergSink<Row>, staged: Staged) {
    assert_eq!(suite::commit(sink, &staged).await.unwrap(), Committed::Now);
}

/// A table in a nested namespace, accessed without the sink.
#[derive(Clone)]
pub(crate) struct Remote {
    catalog: String,
    name: &'static str,
}

impl Remote {
    pub(crate) fn new(catalog: &IcebergCatalog, name: &'static str) -> Self {
        Self { catalog: catalog.url(), name }
    }

    pub(crate) fn full_name(&self) -> String {
        format!("lake.shop.{}", self.name)
    }

    pub(crate) fn table(&self) -> IcebergTable {
        IcebergTable::rest(&self.catalog, self.full_name())
    }

    pub(crate) fn tool(&self) -> TableTool {
        TableTool::start("iceberg", json!({"uri": self.catalog, "table": self.full_name()}))
    }

    pub(crate) async fn post(&self, suffix: &str, body: Value) -> Value {
        let url = format!("{}/v1/namespaces/lake%1Fshop/tables/{}{suffix}", self.catalog, self.name);
        let client = reqwest::Client::builder().tls_certs_only([]).build().unwrap();
        let response: Value = client.post(url).json(&body).send().await.unwrap().json().await.unwrap();
        assert!(response["error"].is_null(), "{response}");
        response
    }

    pub(crate) async fn update(&self, updates: Value) -> Value {
        self.post("", json!({"requirements": [], "updates": updates})).await["metadata"].take()
    }

    pub(crate) async fn metadata(&self) -> Value {
        self.update(json!([])).await
    }

    /// The data files, as the Java library reads them from the manifests.
    pub(crate) async fn files(&self) -> Vec<Value> {
        let plan = self.post("/plan", json!({})).await;
        plan["file-scan-tasks"].as_array().unwrap().iter().map(|task| task["data-file"].clone()).collect()
    }
}

pub(crate) fn current_snapshot(metadata: &Value) -> Value {
    let mut snapshots = metadata["snapshots"].as_array().unwrap().iter();
    snapshots.find(|snapshot| snapshot["snapshot-id"] == metadata["current-snapshot-id"]).unwrap().clone()
}

fn run_all_types(arguments: &[String]) {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/iceberg/all_types.py");
    assert!(Command::new(python()).arg(script).args(arguments).status().unwrap().success());
}

#[tokio::test]
async fn other_libraries_agree_on_every_type_transform_and_statistic() {
    let catalog = IcebergCatalog::apache();
    let file = tempfile::NamedTempFile::new().unwrap();
    run_all_types(&["generate".to_owned(), file.path().display().to_string()]);
    let rows = ParquetRecordBatchReader::try_new(File::open(&file).unwrap(), 100).unwrap().next().unwrap().unwrap();
    let mut check = vec!["check".to_owned(), catalog.url()];
    for (name, pattern, columns) in [
        ("plain", "", ""),
        ("numbers", "#", "boolean,int,long,float,double,small,large,date,time,local,utc"),
        ("bytes", "#", "string,uuid,binary,2nd price €,shop.city"),
        ("fixed", "#", "fixed"),
        ("bucket", "bucket(997, #)", "int,long,small,large,date,time,local,utc,string,uuid,fixed,binary,shop.city"),
        ("truncate", "truncate(2, #)", "int,long,small,large,string,binary"),
        ("coarse", "#", "year(date),month(local),year(utc),void(string)"),
        ("fine", "#", "month(date),day(local),hour(utc)"),
    ] {
        let remote = Remote::new(&catalog, name);
        let fields = columns.split_terminator(',').map(|column| pattern.replace('#', column));
        let sink = IcebergSink::batches(remote.table()).create_table_with(rows.schema()).partition_by(fields);
        append(&sink, vec![rows.clone()]).await;
        // Java 1.11 writes a fixed partition value as an Avro fixed, but reads it as if it had a length prefix.
        if name != "fixed" {
            let counted: u64 = remote.files().await.iter().map(|file| file["record-count"].as_u64().unwrap()).sum();
            assert_eq!(counted, rows.num_rows() as u64, "{name}");
        }
        check.push(remote.full_name());
    }
    run_all_types(&check);
}

#[tokio::test]
async fn decided_commits_survive_table_evolution() {
    let catalog = IcebergCatalog::apache();
    let remote = Remote::new(&catalog, "evolving");
    let table = remote.table().table_property("format-version", "1");
    let sink = IcebergSink::<Row>::records(table).create_table().partition_by(["bucket(4, id)"]);
    sink.writer().await.unwrap();
    let tool = remote.tool();
    tool.call("append", json!([[row(0)]]));
    remote.update(json!([{"action": "upgrade-format-version", "format-version": 2}])).await;
    let [first, second, third] = [prepare(&sink, 1).await, prepare(&sink, 2).await, prepare(&sink, 3).await];

    // A promoted partition source, a renamed column and a new spec.
    let mut schema = remote.metadata().await["schemas"][0].take();
    schema["fields"][0]["type"] = json!("long");
    schema["fields"][1]["name"] = json!("town");
    let select = json!({"action": "set-current-schema", "schema-id": -1});
    remote.update(json!([{"action": "add-schema", "schema": schema}, select])).await;
    tool.call("repartition", json!(["town"]));
    commit(&sink, first).await;

    tool.call("maintain", json!([]));
    remote.update(json!([{"action": "remove-partition-specs", "spec-ids": [0]}])).await;
    commit(&sink, second).await;

    remote.update(json!([{"action": "upgrade-format-version", "format-version": 3}])).await;
    commit(&sink, third).await;
    let renamed = IcebergSink::records(remote.table());
    append(&renamed, vec![json!({"id": 4, "town": "Oslo"})]).await;

    let mut lines = tool.lines();
    lines.sort();
    assert_eq!(lines, Vec::from_iter((0..5).map(|id| format!("{id},Oslo"))));
    assert_eq!(tool.check_filters(5).1, [""; 0]);
    let metadata = remote.metadata().await;
    assert_eq!([&metadata["default-spec-id"], &metadata["next-row-id"]], [1, 5]);
    assert_eq!(current_snapshot(&metadata)["summary"]["total-records"], "5");
}

#[tokio::test]
async fn a_commit_keeps_branch_settings_and_outlasts_a_race_with_another_branch() {
    let catalog = IcebergCatalog::apache();
    let remote = Remote::new(&catalog, "branches");
    let sink = IcebergSink::records(remote.table()).create_table();
    append(&sink, vec![row(1)]).await;
    let mut snapshot = current_snapshot(&remote.metadata().await);
    let id = snapshot["snapshot-id"].take();
    let branch = |name: &str, id: &Value| {
        json!({
            "action": "set-snapshot-ref", "type": "branch", "ref-name": name, "snapshot-id": id,
            "min-snapshots-to-keep": 7,
        })
    };
    remote.update(json!([branch("main", &id)])).await;

    // The rival takes the sequence number without moving `main`, so all requirements still hold.
    (snapshot["snapshot-id"], snapshot["sequence-number"], snapshot["parent-snapshot-id"]) = (json!(1), json!(2), id);
    let updates = json!([{"action": "add-snapshot", "snapshot": snapshot}, branch("audit", &json!(1))]);
    let rival = Mutex::new(Some((remote.clone(), updates)));
    let sink = sink.on_request(move |request| {
        let Some((remote, updates)) = rival.lock().unwrap().take() else { return request };
        Box::pin(async move {
            remote.update(updates).await;
            request.await
        })
    });
    append(&sink, vec![row(2)]).await;
    let metadata = remote.metadata().await;
    assert_eq!([&metadata["last-sequence-number"], &metadata["refs"]["main"]["min-snapshots-to-keep"]], [3, 7]);
    assert_eq!(remote.files().await.len(), 2);
}

#[tokio::test]
async fn table_properties_apply_and_the_stored_format_is_stable() {
    let catalog = IcebergCatalog::apache();
    let dir = tempfile::tempdir().unwrap();
    let remote = Remote::new(&catalog, "a+b c");
    let root = dir.path().join("a %41#b");
    let table = remote
        .table()
        .location(format!("file:{}", root.display()))
        .table_property("write.data.path", format!("file:{}/données/", root.display()))
        .table_property("write.metadata.path", format!("file:{}/elsewhere", dir.path().display()))
        .table_property("write.metadata.metrics.column.city", "counts");
    let sink = IcebergSink::records(table.clone()).create_table().partition_by(["truncate(10, id)"]);
    let prepared = prepare(&sink, 34).await;
    let txn_id = prepared.0.txn_id.to_string();

    let staging = root.join(json!(prepared.1)["staging"].as_str().unwrap());
    let note = fs::read(staging.join(format!("staged/{txn_id}/note.json"))).unwrap();
    let mut note: Value = serde_json::from_slice(&note).unwrap();
    let mut file = note["files"][0].take();
    (0..2).for_each(|column| assert!(file["statistics"][column]["bytes"].take().is_u64()));
    let stored = json!({"layout": note["layout"], "partition": file["partition"], "statistics": file["statistics"]});
    assert_eq!(stored, serde_json::from_str::<Value>(include_str!("note-v1.json")).unwrap());
    let newer = table.load().await.unwrap().unwrap().check(&json!({"version": 3})).unwrap_err();
    assert!(newer.to_string().contains("newer release"), "{newer}");

    append(&sink, vec![row(35)]).await;
    commit(&sink, prepared).await;
    let remote = Remote::new(&catalog, "a%2Bb%20c");
    assert_eq!(remote.metadata().await["properties"]["ratified.default.job"], txn_id);
    let files = remote.files().await;
    assert_eq!(files.len(), 2);
    for file in files {
        let path = file["file-path"].as_str().unwrap().strip_prefix("file:").unwrap();
        assert!(path.contains("/données/id_trunc=30/") && fs::exists(path).unwrap(), "{path}");
    }
    assert!(!root.join("metadata").exists());
}

#[tokio::test]
async fn only_prepared_rows_follow_a_renamed_column_whose_name_is_reused() {
    let catalog = IcebergCatalog::apache();
    let remote = Remote::new(&catalog, "reused");
    let sink = IcebergSink::records(remote.table()).create_table();
    let prepared = prepare(&sink, 1).await;
    let mut writer = sink.writer().await.unwrap();
    let txn = suite::new_txn();
    let mut handle = writer.begin(&txn).await.unwrap();

    let mut schema = remote.metadata().await["schemas"][0].take();
    let optional = |id, name| json!({"id": id, "name": name, "type": "string", "required": false});
    schema["fields"] = json!([schema["fields"][0], optional(2, "old"), optional(3, "city")]);
    let select = json!({"action": "set-current-schema", "schema-id": -1});
    remote.update(json!([{"action": "add-schema", "schema": schema}, select])).await;

    writer.write(&txn, &mut handle, vec![row(2)]).await.unwrap();
    suite::assert_stops(writer.pre_commit(&txn, &mut handle).await, "took the name \"city\"");
    commit(&sink, prepared).await;
    append(&sink, vec![row(2)]).await;
    let mut lines = remote.tool().lines();
    lines.sort();
    assert_eq!(lines, ["1,Oslo,None", "2,None,Oslo"]);
}
