//! The server of a scenario, and how its state is saved in a fixture.

use std::{fs, path::Path};

use ratified_servers::{Etcd, Kafka, MariaDb, Nats, Postgres, Pulsar};
use ratified_tests::process::copy_dir;

use crate::{
    Backend, cdc, etcd,
    iceberg::{Iceberg, WAREHOUSE},
    mariadb, postgres, pulsar,
    s3::S3,
};

pub(crate) enum Server {
    None,
    Postgres(Postgres),
    MariaDb(MariaDb),
    S3(S3),
    Kafka(Kafka),
    Nats(Nats),
    Etcd(Etcd),
    Cdc(Postgres),
    Iceberg(Iceberg),
    Pulsar(Pulsar),
}

impl Server {
    pub(crate) async fn start(backend: Backend) -> Self {
        match backend {
            Backend::Local | Backend::Delta | Backend::Sqlite | Backend::Parquet | Backend::Commands => Self::None,
            Backend::Postgres | Backend::PostgresStore => Self::Postgres(Postgres::start_with(&[("fsync", "off")])),
            Backend::MariaDb => Self::MariaDb(mariadb::start()),
            Backend::S3 => Self::S3(S3::start().await),
            // Retention must not run: the fixture's records only get older.
            Backend::Kafka => Self::Kafka(Kafka::start_with(1, &["log.initial.task.delay.ms=86400000"])),
            Backend::Nats => Self::Nats(Nats::start(1)),
            Backend::Etcd => Self::Etcd(Etcd::start(1)),
            Backend::Cdc => Self::Cdc(cdc::start()),
            Backend::Iceberg => Self::Iceberg(Iceberg::start()),
            Backend::Pulsar => Self::Pulsar(pulsar::start()),
        }
    }

    /// The address that jobs connect to.
    pub(crate) fn address(&self) -> String {
        match self {
            Self::None | Self::Etcd(_) => String::new(),
            Self::Postgres(server) | Self::Cdc(server) => server.url(),
            Self::MariaDb(server) => server.url(mariadb::DATABASE),
            Self::Iceberg(server) => server.catalog.url(),
            Self::S3(server) => server.url.clone(),
            Self::Kafka(server) => server.brokers(),
            Self::Nats(server) => server.urls(),
            Self::Pulsar(server) => format!("{} {}", server.url(), server.admin_url()),
        }
    }

    /// Runs statements on a SQL server, and returns the rows.
    pub(crate) fn sql(&self, statements: &str) -> String {
        match self {
            Self::Postgres(server) | Self::Cdc(server) => server.sql(statements),
            Self::MariaDb(server) => mariadb::sql(server, statements),
            _ => panic!("the server does not run SQL"),
        }
    }

    pub(crate) fn create_letter_table(&self, name: &str) {
        match self {
            Self::Postgres(server) | Self::Cdc(server) => postgres::create_letter_table(server, name),
            Self::MariaDb(server) => mariadb::create_letter_table(server, name),
            _ => panic!("the server has no tables"),
        }
    }

    pub(crate) fn coordinator_settings(&self, backend: Backend) -> Vec<String> {
        match self {
            Self::Etcd(server) => etcd::settings(server),
            Self::Postgres(server) if backend == Backend::PostgresStore => postgres::store_settings(server),
            _ => Vec::new(),
        }
    }

    /// Saves the server's state. Jobs cannot resume on this server afterwards.
    pub(crate) fn save(&mut self, path: &Path) {
        match self {
            Self::None => {}
            Self::Postgres(server) => fs::write(path, postgres::dump(server)).unwrap(),
            Self::MariaDb(server) => fs::write(path, mariadb::dump(server)).unwrap(),
            Self::S3(server) => fs::write(path, server.save()).unwrap(),
            Self::Kafka(server) => {
                server.stop(0);
                copy_dir(&server.data(0), path);
            }
            Self::Nats(server) => {
                server.kill(0);
                copy_dir(&server.data(0), path);
            }
            Self::Etcd(server) => drop(fs::copy(server.snapshot(), path).unwrap()),
            Self::Cdc(server) => cdc::save(server, path),
            Self::Iceberg(_) => copy_dir(Path::new(WAREHOUSE), path),
            Self::Pulsar(server) => pulsar::save(server, path),
        }
    }

    /// Starts a server with the state that [`save`](Self::save) has written.
    pub(crate) async fn restore(backend: Backend, path: &Path) -> Self {
        if backend == Backend::Pulsar {
            return Self::Pulsar(pulsar::load(path));
        }
        let mut server = Self::start(backend).await;
        server.load(path).await;
        server
    }

    async fn load(&mut self, path: &Path) {
        let replace = |data: &Path| {
            fs::remove_dir_all(data).unwrap();
            copy_dir(path, data);
        };
        match self {
            Self::None | Self::Pulsar(_) => {}
            Self::Postgres(server) => drop(server.sql(&fs::read_to_string(path).unwrap())),
            Self::MariaDb(server) => mariadb::load(server, &fs::read_to_string(path).unwrap()),
            Self::S3(server) => server.load(&fs::read_to_string(path).unwrap()).await,
            Self::Kafka(server) => {
                server.kill(0);
                replace(&server.data(0));
                server.start_again(0);
            }
            Self::Nats(server) => {
                server.kill(0);
                replace(&server.data(0));
                server.start_again(0);
            }
            Self::Etcd(server) => server.restore(path),
            Self::Cdc(server) => cdc::load(server, path),
            Self::Iceberg(server) => server.load(path).await,
        }
    }
}
