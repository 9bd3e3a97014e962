//! Spark reads and maintains nested, partitioned tables between the runs of a job. `scripts/campaign` runs these tests.

use std::{collections::BTreeMap, path::Path};

use ratified::{
    delta::{LakeSink, TableFormat},
    prelude::*,
};
use ratified_servers::{IcebergCatalog, table_tool::spark};
use serde::{Deserialize, Serialize};

const CITIES: [&str; 4] = ["New York", "東京", "a/b=50%", "Oslo"];

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Order {
    id: i64,
    city: String,
    weight: f64,
    address: Option<Address>,
    items: Vec<Address>,
    labels: BTreeMap<String, Address>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Address {
    zip: i64,
}

fn order(id: i64) -> Order {
    Order {
        id,
        city: CITIES[id as usize % 4].to_owned(),
        weight: if id == 4 { f64::NAN } else { 1.5 },
        address: (id % 2 == 0).then_some(Address { zip: id }),
        items: vec![Address { zip: 1 }; id as usize % 3],
        labels: [("k".to_owned(), Address { zip: id })].into(),
    }
}

/// Continues the job up to this id, and returns its number of new dead letters.
async fn load<F: TableFormat>(dir: &Path, table: F, end: i64) -> u64 {
    let sink = LakeSink::<F, Order>::records(table).create_table().partition_by(["city"]);
    let job =
        Job::named("orders").source(MemorySource::new((0..end).map(order))).sink(sink).state_dir(dir.join("state"));
    let job = job.dead_letters(FileSink::json(dir.join("rejects")));
    job.batch_records(6).checkpoint_records(6).stop_on_signals(false).run().await.unwrap().dead_letters
}

fn expected(ids: impl Iterator<Item = i64>) -> Vec<String> {
    let line = |order: Order| {
        let zip = order.address.map_or_else(|| "None".to_owned(), |address| address.zip.to_string());
        format!("{},{},{zip},{},{}", order.id, order.city, order.items.len(), order.id)
    };
    ids.map(order).map(line).collect()
}

/// Spark rewrites rows, changes the schema and maintains the table. Then the job continues.
async fn check<F: TableFormat>(
    table: impl Fn() -> F,
    catalog: &str,
    name: &str,
    maintenance: &[String],
    rejected: &[i64],
) {
    let dir = tempfile::tempdir().unwrap();
    let select = format!("SELECT id, city, address.zip, size(items), labels['k'].zip FROM {name} ORDER BY id");
    assert_eq!(load(dir.path(), table(), 36).await, 0);
    let changes = [
        select.clone(),
        format!("SELECT id FROM {name} WHERE weight = double('NaN') AND city = 'New York'"),
        format!("UPDATE {name} SET weight = 2 WHERE id = 1"),
        format!("DELETE FROM {name} WHERE id = 3"),
        format!("MERGE INTO {name} t USING (SELECT 5 id) s ON t.id = s.id WHEN MATCHED THEN UPDATE SET weight = 3"),
        format!("ALTER TABLE {name} ADD COLUMNS (note string, address.floor int)"),
    ];
    assert_eq!(spark(catalog, &[&changes, maintenance].concat()), [expected(0..36), vec!["4".to_owned()]].concat());
    assert_eq!(load(dir.path(), table(), 72).await, rejected.len() as u64);
    let all = expected((0..72).filter(|id| *id != 3 && !rejected.contains(id)));
    assert_eq!(spark(catalog, &[select]), all);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn spark_maintains_a_delta_table() {
    let dir = tempfile::tempdir().unwrap();
    let name = format!("delta.`{}`", dir.path().display());
    let maintenance = [
        format!("OPTIMIZE {name}"),
        format!("VACUUM {name} RETAIN 0 HOURS"),
        format!(
            "ALTER TABLE {name} ADD CONSTRAINT known CHECK (id NOT IN (40, 41) AND length(city) > 1 AND weight >= 0.5)"
        ),
    ];
    check(|| DeltaTable::at(dir.path()), "", &name, &maintenance, &[40, 41]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn spark_maintains_iceberg_tables_of_each_version() {
    let catalog = IcebergCatalog::apache();
    for version in ["1", "2", "3"] {
        let name = format!("shop.v{version}");
        let table = || {
            let properties = [
                ("format-version", version),
                ("commit.manifest-merge.enabled", "true"),
                ("commit.manifest.min-count-to-merge", "3"),
            ];
            properties
                .into_iter()
                .fold(IcebergTable::rest(catalog.url(), &name), |table, (key, value)| table.table_property(key, value))
        };
        let call = |procedure: &str, more: &str| format!("CALL lake.system.{procedure}(table => '{name}'{more})");
        let mut maintenance = vec![
            call("rewrite_data_files", ", where => \"city = 'Oslo'\", options => map('rewrite-all', 'true')"),
            call("rewrite_manifests", ""),
            call("expire_snapshots", ", older_than => TIMESTAMP '2999-01-01 00:00:00'"),
        ];
        if version != "1" {
            // The sink then merges manifests that a delete file applies to.
            maintenance
                .push(format!("ALTER TABLE lake.{name} SET TBLPROPERTIES ('write.update.mode' = 'merge-on-read')"));
            maintenance.push(format!("UPDATE lake.{name} SET weight = 4 WHERE id = 8"));
        }
        check(table, &catalog.url(), &format!("lake.{name}"), &maintenance, &[]).await;
    }
}
