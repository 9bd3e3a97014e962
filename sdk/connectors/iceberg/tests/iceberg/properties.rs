//! Format versions, manifest merging, metrics modes, defaults and data paths.

use std::collections::BTreeMap;

use ratified_iceberg::IcebergSink;
use ratified_runtime::{Committed, SinkCommitter as _, TwoPhaseSink as _};
use ratified_servers::IcebergCatalog;
use serde_json::{Value, json};

use crate::{
    suite::{Row, append, assert_stops, row, stage},
    tables::{Remote, current_snapshot},
};

#[tokio::test]
async fn merging_bounds_the_manifests_and_changes_no_entry() {
    let catalog = IcebergCatalog::apache();
    for (name, version) in [("merged1", "1"), ("merged2", "2"), ("merged3", "3")] {
        let remote = Remote::new(&catalog, name);
        let table = remote.table().table_property("format-version", version);
        let table = table
            .table_property("commit.manifest-merge.enabled", "true")
            .table_property("commit.manifest.min-count-to-merge", "5");
        let sink = IcebergSink::<Row>::records(table).create_table().partition_by(["label", "truncate(4, id)"]);
        let tool = remote.tool();
        let mut described = BTreeMap::new();
        for id in (0..24).step_by(2) {
            append(&sink, vec![row(id), row(id + 1)]).await;
            // PyIceberg cannot write version 3.
            if version != "3" && id < 6 {
                tool.call("append", json!([[row(100 + id)]]));
            }
            // Java gives each file its row ids, and PyIceberg its sequence numbers.
            let entries = tool.call("entries", json!([]));
            for file in remote.files().await {
                let path = file["file-path"].as_str().unwrap().to_owned();
                let now = (entries[&path].clone(), file);
                assert_eq!(*described.entry(path).or_insert(now.clone()), now);
                assert_eq!(now.1["first-row-id"].is_u64(), version == "3");
            }
            assert_eq!(entries.as_object().unwrap().len(), described.len());
            assert!(tool.call("manifests", json!([])).as_u64().unwrap() <= 6, "version {version} after id {id}");
        }
        assert_eq!(tool.lines().len(), if version == "3" { 24 } else { 27 });
        assert_eq!(tool.check_filters(4).1, [""; 0]);
    }
}

#[tokio::test]
async fn everyday_tables_are_accepted() {
    let catalog = IcebergCatalog::apache();
    Box::pin(version_1_keeps_its_proof_across_an_upgrade(&catalog)).await;
    Box::pin(data_goes_above_the_table(&catalog)).await;
    Box::pin(omitted_columns_get_their_defaults(&catalog)).await;
    Box::pin(each_metrics_mode_is_honoured(&catalog)).await;
}

async fn version_1_keeps_its_proof_across_an_upgrade(catalog: &IcebergCatalog) {
    let remote = Remote::new(catalog, "old");
    let open = || IcebergSink::records(remote.table().table_property("format-version", "1")).create_table();
    let tool = remote.tool();
    let running = open().committer().await.unwrap();
    let (txn, handle) = append(&open(), vec![row(1)]).await;
    running.verify_committed(&txn, Some(&handle)).await.unwrap();
    tool.call("append", json!([[row(2)]]));
    append(&open(), vec![row(3)]).await;
    running.verify_committed(&txn, Some(&handle)).await.unwrap();
    tool.call("save_history", json!([]));
    let pending = stage(&open(), vec![row(4)]).await.unwrap();

    remote.update(json!([{"action": "upgrade-format-version", "format-version": 2}])).await;
    assert_eq!(running.commit(&pending.0, &pending.1).await.unwrap(), Committed::Now);
    assert_eq!(tool.call("column", json!(["id"])), json!([1, 2, 3, 4]));
    assert_eq!(current_snapshot(&remote.metadata().await)["summary"]["total-records"], "4");
    tool.call("lose_history", json!([]));
    assert!(running.verify_committed(&pending.0, Some(&pending.1)).await.unwrap_err().is_lost());
}

async fn data_goes_above_the_table(catalog: &IcebergCatalog) {
    for (name, scheme) in [("url", "file://"), ("path", "")] {
        let remote = Remote::new(catalog, name);
        let dir = tempfile::tempdir().unwrap();
        let root = format!("{scheme}{}", dir.path().display());
        let table = remote.table().location(format!("{root}/_iceberg")).table_property("write.data.path", &root);
        append(&IcebergSink::records(table).create_table().partition_by(["label"]), vec![row(1)]).await;
        let path = remote.files().await[0]["file-path"].as_str().unwrap().to_owned();
        assert!(path.starts_with(&format!("file://{}/label=l1/part-", dir.path().display())), "{path}");
        assert_eq!(remote.tool().lines(), ["1,l1"]);
    }
}

async fn omitted_columns_get_their_defaults(catalog: &IcebergCatalog) {
    let remote = Remote::new(catalog, "defaults");
    IcebergSink::<Row>::records(remote.table().table_property("format-version", "3"))
        .create_table()
        .writer()
        .await
        .unwrap();
    let mut schema = remote.metadata().await["schemas"][0].take();
    let defaults = [
        ("n", "int", json!(7)),
        ("price", "decimal(4,2)", json!("1.50")),
        ("at", "timestamptz", json!("2024-01-31T01:02:03+00:00")),
        ("raw", "binary", json!("00")),
    ];
    for ((name, kind, value), id) in defaults.into_iter().zip(3..) {
        let column = json!({"id": id, "name": name, "type": kind, "required": false, "write-default": value});
        schema["fields"].as_array_mut().unwrap().push(column);
    }
    remote
        .update(json!([{"action": "add-schema", "schema": schema}, {"action": "set-current-schema", "schema-id": -1}]))
        .await;
    let sink = IcebergSink::records(remote.table());
    append(&sink, vec![json!({"id": 1, "raw": null}), json!({"id": 2, "n": 1, "price": null, "at": null, "raw": "a"})])
        .await;
    assert_eq!(remote.tool().lines(), ["1,None,7,1.50,2024-01-31 01:02:03+00:00,None", "2,None,1,None,None,b'a'"]);
    assert_stops(stage(&sink, vec![json!({"id": 3})]).await, "omits column \"raw\"");
}

async fn each_metrics_mode_is_honoured(catalog: &IcebergCatalog) {
    let long = "é".repeat(100);
    let huge = "é".repeat(3000);
    let cut = |length: usize| json!([1, "é".repeat(length), format!("{}ê", "é".repeat(length - 1))]);
    for (name, key, value, label, expected) in [
        ("default", "unrelated", "", &long, cut(16)),
        ("truncate", "column.label", "Truncate(50)", &long, cut(50)),
        ("full", "default", "full", &long, json!([1, long, long])),
        ("too_long", "default", "full", &huge, json!([1, null, null])),
        ("counts", "default", "counts", &long, json!([1, null, null])),
        ("none", "column.label", "none", &long, Value::from(vec![Value::Null; 3])),
        ("limited", "max-inferred-column-defaults", "1", &long, Value::from(vec![Value::Null; 3])),
    ] {
        let remote = Remote::new(catalog, name);
        let sink = IcebergSink::records(remote.table().table_property(format!("write.metadata.metrics.{key}"), value));
        append(&sink.create_table(), vec![Row { id: 1, label: Some(label.clone()) }]).await;
        let plan = remote.post("/plan", json!({"stats-fields": ["label"]})).await;
        let metric = |name: &str| plan["file-scan-tasks"][0]["data-file"][name]["values"][0].clone();
        let text = |name: &str| {
            let hex = metric(name).as_str()?.to_owned();
            let bytes = (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap());
            String::from_utf8(bytes.collect()).ok()
        };
        assert_eq!(json!([metric("value-counts"), text("lower-bounds"), text("upper-bounds")]), expected, "{name}");
    }
}
