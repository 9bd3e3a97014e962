//! The sinks, each with the same columns.

use std::path::PathBuf;

use ratified::{
    TwoPhaseSink,
    job::IntoSink,
    object_store::arrow::{schema::DataType, schema_of, schema_with},
    prelude::*,
    sinks::composite::Composite,
    spi::SinkContext,
};
use ratified_servers::{IcebergCatalog, Kafka, Postgres};
use tempfile::TempDir;

use super::{Record, Typed};

pub(crate) const KINDS: [&str; 6] = ["files", "postgres", "parquet", "delta", "iceberg", "kafka"];

pub(crate) struct Servers {
    pub(crate) postgres: Postgres,
    pub(crate) kafka: Kafka,
    catalog: IcebergCatalog,
    dir: TempDir,
}

impl Servers {
    pub(crate) fn start() -> Self {
        let postgres = Postgres::start_with(&[("wal_level", "logical"), ("fsync", "off")]);
        Self { postgres, kafka: Kafka::shared(), catalog: IcebergCatalog::apache(), dir: TempDir::new().unwrap() }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(crate) fn database(&self) -> Database {
        Database::new(&self.postgres.url()).unwrap()
    }

    pub(crate) fn brokers(&self) -> Brokers {
        Brokers::new(&self.kafka.brokers()).unwrap()
    }

    pub(crate) fn topic(&self, name: &str) -> String {
        format!("values-{}-{name}", std::process::id())
    }
}

pub(crate) struct Output {
    pub(crate) kind: &'static str,
    pub(crate) name: String,
}

impl Output {
    /// Without a record type, text could be anything, so the UUID column is declared.
    pub(crate) fn sink(&self, servers: &Servers, is_typed: bool) -> Composite<Record> {
        let name = &self.name;
        let path = servers.path(&self.name);
        let derived = if is_typed {
            schema_of::<Typed>()
        } else {
            schema_with::<Typed>(&[("key", DataType::FixedSizeBinary(16))])
        };
        let schema = derived.unwrap();
        match self.kind {
            "files" => self.only(FileSink::json(path)),
            "postgres" => {
                let columns = "id bigint, amount numeric(38, 18), ratio float8, at timestamptz, key uuid, note text";
                servers.postgres.sql(&format!("CREATE TABLE {name} ({columns})"));
                self.only(PostgresSink::table(&servers.database(), name))
            }
            "parquet" => {
                std::fs::create_dir(&path).unwrap();
                self.only(
                    ObjectStoreSink::local(path, "rows".parse().unwrap(), Parquet::with_schema(schema))
                        .build()
                        .unwrap(),
                )
            }
            "delta" => self.only(DeltaSink::records(DeltaTable::at(path)).create_table_with(schema)),
            "iceberg" => {
                let table = IcebergTable::rest(servers.catalog.url(), format!("shop.{name}"));
                self.only(IcebergSink::records(table).create_table_with(schema))
            }
            _ => {
                servers.kafka.create_topic(&servers.topic(name), 1, &[]);
                self.only(KafkaSink::json(servers.brokers(), &servers.topic(name)))
            }
        }
    }

    fn only<S: IntoSink<Sink: TwoPhaseSink<Record = Record>>>(&self, sink: S) -> Composite<Record> {
        let sink = sink.into_sink(&SinkContext::new(self.name.parse().unwrap(), false)).unwrap();
        Composite::builder().member("only", sink, |record: &Record, out| out.push(record.clone())).build().unwrap()
    }

    /// The arguments of `rows` in `read.py`.
    pub(crate) fn for_reader(&self, servers: &Servers) -> (&str, String) {
        let name = &self.name;
        match self.kind {
            "postgres" => ("json", servers.postgres.sql(&format!("SELECT row_to_json(t) FROM {name} t"))),
            "iceberg" => ("iceberg", format!("{} shop.{name}", servers.catalog.url())),
            "kafka" => {
                let records = servers.kafka.consume_committed(&servers.topic(name));
                ("json", records.into_iter().map(|record| record.value.unwrap() + "\n").collect())
            }
            kind => (kind, servers.path(name).display().to_string()),
        }
    }
}
