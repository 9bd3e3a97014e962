//! Debezium's PostgreSQL connector in a standalone Kafka Connect worker, with default settings.

use std::{
    fs::{self, File},
    process::{Child, Command},
};

use tempfile::TempDir;

use crate::{
    Postgres,
    postgres::SUPERUSER,
    process::{reserved_port, wait_for},
    program::target,
    registry::Registry,
};

const FETCH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/debezium/fetch");
const JSON: &str = "org.apache.kafka.connect.json.JsonConverter";

/// A worker that stops when it is dropped.
#[derive(Debug)]
pub struct Debezium {
    child: Child,
    dir: TempDir,
}

impl Debezium {
    /// Captures a table into the topic `PREFIX.TABLE`, and returns after its snapshot. With a registry, the values
    /// are Avro.
    ///
    /// # Panics
    /// If it cannot be installed or started.
    pub fn start(brokers: &str, database: &Postgres, prefix: &str, table: &str, registry: Option<&Registry>) -> Self {
        let jars = target().join("debezium");
        assert!(Command::new(FETCH).arg(&jars).status().unwrap().success(), "Debezium needs a JDK and Maven");
        let values = registry.map_or(format!("value.converter={JSON}"), |registry| {
            format!("value.converter=RegistryAvro\nvalue.converter.registry={}", registry.url())
        });
        let worker = format!(
            "bootstrap.servers={brokers}\nlisteners=http://127.0.0.1:{}\nrest.advertised.host.name=127.0.0.1\n\
             key.converter={JSON}\n{values}\noffset.storage.file.filename=offsets\nplugin.discovery=service_load\n\
             producer.enable.metrics.push=false\n",
            reserved_port()
        );
        let connector = format!(
            "name={prefix}\nconnector.class=io.debezium.connector.postgresql.PostgresConnector\nplugin.name=pgoutput\n\
             database.hostname=127.0.0.1\ndatabase.port={}\ndatabase.user={SUPERUSER}\ndatabase.password=unused\n\
             database.dbname=postgres\ntopic.prefix={prefix}\nslot.name={prefix}\npublication.name={prefix}\n\
             publication.autocreate.mode=filtered\ntable.include.list={table}\n",
            database.address().port()
        );
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("worker.properties"), worker).unwrap();
        fs::write(dir.path().join("connector.properties"), connector).unwrap();
        let log = dir.path().join("log");
        let mut java = Command::new("java");
        java.args(["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx300m", "-cp"]);
        java.arg(format!("{0}/classes:{0}/*", jars.display())).arg("org.apache.kafka.connect.cli.ConnectStandalone");
        java.args(["worker.properties", "connector.properties"]).current_dir(&dir);
        let mut worker = Self { child: java.stderr(File::create(&log).unwrap()).spawn().unwrap(), dir };
        wait_for("Debezium's snapshot", || {
            let log = fs::read_to_string(&log).unwrap();
            assert!(worker.child.try_wait().unwrap().is_none() && !log.contains("unrecoverable"), "{log}");
            log.contains("Snapshot completed").then_some(())
        });
        worker
    }

    /// The Avro schemas that it has registered, in order.
    ///
    /// # Panics
    /// If there is none.
    pub fn schemas(&self) -> Vec<String> {
        fs::read_to_string(self.dir.path().join("schemas")).unwrap().lines().map(str::to_owned).collect()
    }
}

impl Drop for Debezium {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
