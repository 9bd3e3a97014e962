//! Real servers for the tests, one module per server. Each starts in a temporary directory, on a free loopback port,
//! and stops when its value is dropped.
//!
//! [`launcher`] runs coordinators, and [`proxy`] has the proxies.
//!
//! Calls block while a server starts or stops, so an asynchronous test needs a multi-threaded runtime.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "test harness: a failure here is a failed test"
)]

pub mod authority;
pub mod clock;
pub mod cutter;
pub mod debezium;
pub mod disk;
pub mod etcd;
pub mod gateway;
pub mod http;
mod iceberg;
pub mod kafka;
pub mod launcher;
mod mariadb;
pub mod memory;
pub mod moto;
pub mod nats;
pub mod postgres;
pub mod process;
pub mod process_wrapper;
pub mod program;
pub mod proxy;
mod pulsar;
pub mod registry;
mod s3;
pub mod seaweedfs;
mod shared;
mod shared_memory;
mod sql_server;
pub mod table_tool;
pub mod tally;

pub use self::{
    authority::Authority,
    cutter::Cutter,
    disk::SmallDisk,
    etcd::Etcd,
    iceberg::IcebergCatalog,
    kafka::Kafka,
    mariadb::MariaDb,
    moto::Moto,
    nats::Nats,
    postgres::Postgres,
    pulsar::Pulsar,
    s3::{old_python, python},
    seaweedfs::SeaweedFs,
    sql_server::SqlServer,
};
