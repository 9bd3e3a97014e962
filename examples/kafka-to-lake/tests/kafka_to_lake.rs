//! Runs the example twice, and reads its table with Python.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::{fs, path::Path};

use ratified_servers::{program, table_tool::TableTool};
use serde_json::json;

const CSV: &str = include_str!("../../data/transactions.csv");

/// Returns the dead letters.
fn run_twice(dir: &Path, arguments: &str) -> String {
    for _ in 0..2 {
        let output = program::run(env!("CARGO_BIN_EXE_kafka-to-lake"), dir, &Vec::from_iter(arguments.split(' ')));
        assert!(output.status.success(), "{}", program::text(&output));
    }
    let files = fs::read_dir(dir.join("purchases.rejects")).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|path| path.is_file()).map(|path| fs::read_to_string(path).unwrap()).collect()
}

fn assert_has_every_purchase(table: &TableTool) {
    let key = |line: &str| line.split(',').take(5).collect::<Vec<_>>().join(",");
    let mut found: Vec<_> = table.lines().iter().map(|line| key(line)).collect();
    let mut expected: Vec<_> = CSV.lines().skip(1).map(key).collect();
    found.sort();
    expected.sort();
    assert_eq!(found, expected);
}

#[test]
fn a_csv_file_loads_into_delta_without_a_server() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("in.csv"), format!("{CSV}1,1,1,1,1,0,0,0,0,1,yesterday\nshort\n")).unwrap();
    let letters = run_twice(dir.path(), "--csv in.csv --delta table --partition-by week");
    assert!(letters.lines().count() == 2 && letters.contains("yesterday") && letters.contains("short"), "{letters}");
    assert_has_every_purchase(&TableTool::start("delta", json!({"uri": dir.path().join("table")})));

    let command = |command: &str| {
        let arguments = format!("--csv in.csv --delta table --partition-by week {command}");
        let output =
            program::run(env!("CARGO_BIN_EXE_kafka-to-lake"), dir.path(), &Vec::from_iter(arguments.split(' ')));
        assert!(output.status.success(), "{}", program::text(&output));
        program::text(&output)
    };
    assert!(command("status").contains("last commit"));
    assert!(command("seek --to start --dry-run").contains("nothing was changed"));
}

#[cfg(all(feature = "kafka", feature = "iceberg"))]
mod kafka {
    use ratified_servers::{IcebergCatalog, Kafka, process::WAIT_TIMEOUT, registry::Registry};
    use rdkafka::{
        ClientConfig,
        producer::{BaseProducer, BaseRecord, Producer},
    };
    use serde_json::Value;

    use super::*;

    fn to_json(line: &str) -> String {
        let values = line.split(',').map(|cell| cell.parse().unwrap_or_else(|_| json!(cell)));
        CSV.lines().next().unwrap().split(',').zip(values).collect::<Value>().to_string()
    }

    #[test]
    fn an_avro_topic_loads_into_delta() {
        let kafka = Kafka::shared();
        let registry = Registry::start();
        let dir = tempfile::tempdir().unwrap();
        let brokers = kafka.brokers();
        let topic = "lake-avro";
        kafka.create_topic(topic, 1, &[]);
        let kinds = [&["long"; 5][..], &["double"; 4], &["int", "string"]].concat();
        let fields =
            CSV.lines().next().unwrap().split(',').zip(kinds).map(|(name, kind)| json!({"name": name, "type": kind}));
        let schema = json!({"type": "record", "name": "Row", "fields": Value::from_iter(fields)});
        let rows = CSV.lines().skip(1).chain(["1,1,1,1,1,0,0,0,0,1,yesterday"]);
        let records = Value::from_iter(rows.map(|line| json!({"value": to_json(line).parse::<Value>().unwrap()})));
        registry.confluent(
            "produce",
            &json!({"brokers": brokers, "topic": topic, "value": {"schema": schema}, "records": records}),
        );
        let arguments =
            format!("--brokers {brokers} --topic {topic} --until-end --registry {} --delta table", registry.url());
        assert_eq!(run_twice(dir.path(), &arguments).lines().count(), 1);
        assert_has_every_purchase(&TableTool::start("delta", json!({"uri": dir.path().join("table")})));
    }

    #[test]
    fn a_topic_loads_into_iceberg() {
        let kafka = Kafka::shared();
        let catalog = IcebergCatalog::apache();
        let dir = tempfile::tempdir().unwrap();
        let brokers = kafka.brokers();
        let url = catalog.url();
        let topic = "lake-purchases";
        kafka.create_topic(topic, 2, &[]);
        let mut config = ClientConfig::new();
        let producer: BaseProducer =
            config.set("bootstrap.servers", &brokers).set("enable.idempotence", "true").create().unwrap();
        for line in CSV.lines().skip(1).chain(["1,1,1,1,1,0,0,0,0,1,yesterday", "short"]) {
            producer.send(BaseRecord::to(topic).key(line).payload(&to_json(line))).unwrap();
        }
        producer.flush(WAIT_TIMEOUT).unwrap();
        let arguments = format!(
            "--brokers {brokers} --topic {topic} --until-end --catalog {url} --iceberg shop.purchases \
             --partition-by hour(transaction_timestamp)"
        );
        assert_eq!(run_twice(dir.path(), &arguments).lines().count(), 2);
        assert_has_every_purchase(&TableTool::start("iceberg", json!({"uri": url, "table": "shop.purchases"})));
    }
}
